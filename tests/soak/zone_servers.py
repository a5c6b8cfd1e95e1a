"""DNS servers for the zone test: root and parent, resolvers and reference servers.

Each runs in a network namespace, with no route beyond the bridge.
"""

from __future__ import annotations

import shutil
import socket
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

from neuro.features.dns.zone import messages
from tests.features.dns.dns_client import WWW, ZONE, pack_query, send_query
from tests.support.node_process import wait_until

if TYPE_CHECKING:
    from contextlib import ExitStack

    from tests.support.networks import NamespaceNetwork

ROOT, UNBOUND, BIND, PEERS = 5, 6, 7, 8
"""Namespaces; those before are machines. Clients run beside the peers."""
PACKAGES = {
    "knotd": "knot",
    "unbound": "unbound",
    "named": "bind9",
    "dig": "bind9-dnsutils",
    "gdnsd": "gdnsd",
    "pdns_server": "pdns-backend-geoip",
    "dnsperf": "dnsperf",
    "zonemaster-cli": "zonemaster-cli",
    "pebble": "pebble",
    "chromium": "chromium",
}
_SOA = "@ 3600 SOA a.root. hostmaster.root. 1 14400 3600 1209600 300\n"
_FILES = {
    "hints": ". 3600 IN NS a.root.\na.root. 3600 IN A {net}.5\n",
    "root.zone": _SOA + "@ NS a.root.\na.root. A {net}.5\ntest. NS ns.test.\nns.test. A {net}.5\n",
    "test.zone": _SOA
    + "@ NS ns\nns A {net}.5\n"
    + "".join(f"cdn NS ns{n}.cdn\nns{n}.cdn A {{net}}.{n}\n" for n in (1, 2, 3)),
    "knot.conf": """
server:
  listen: {net}.5@53
  rundir: {place}
database:
  storage: {place}
zone:
  - domain: .
    file: {place}/root.zone
  - domain: test
    file: {place}/test.zone
""",
    "unbound.conf": """
server:
  interface: {net}.6
  access-control: 0.0.0.0/0 allow
  username: ""
  chroot: ""
  pidfile: ""
  use-syslog: no
  log-servfail: yes
  do-ip6: no
  module-config: "iterator"
  root-hints: {place}/hints
  local-zone: "test." nodefault
  use-caps-for-id: yes
  qname-minimisation-strict: yes
  harden-referral-path: yes
  harden-large-queries: yes
""",
    "named.conf": """
options {{
  directory "{place}"; pid-file none; session-keyfile none; listen-on {{ {net}.7; }};
  allow-recursion {{ any; }}; dnssec-validation no; qname-minimization strict;
  check-names response fail;
}};
controls {{ }};
zone "." {{ type hint; file "hints"; }};
""",
    "gdnsd/config": """
options => {{ listen => {net}.8, run_dir => {place}/gdnsd, state_dir => {place}/gdnsd }}
""",
    f"gdnsd/zones/{ZONE}": "@ SOA ns1 hostmaster 1 14400 3600 1209600 30\n@ NS ns1\nns1 A {net}.8\n"
    "* A {net}.1\n* A {net}.2\n",
    "pdns.conf": """
launch=geoip
geoip-zones-file={place}/geo.yaml
local-address={net}.8:54
socket-dir={place}
edns-subnet-processing=yes
security-poll-suffix=
""",
    "geo.yaml": """
domains:
- domain: cdn.test
  ttl: 30
  records:
    cdn.test:
    - soa: ns1.cdn.test hostmaster.cdn.test 1 14400 3600 1209600 30
    - ns: ns1.cdn.test
    eu.cdn.test: [a: {net}.1, a: {net}.2]
    us.cdn.test: [a: {net}.2, a: {net}.3]
  services:
    www.cdn.test:
      default: [eu.cdn.test]
      9.0.0.0/8: us.cdn.test
""",
    "queries": f"{WWW} A\n",
}


class World:
    """Runs until `stack` is closed."""

    def __init__(self, place: Path, network: NamespaceNetwork, stack: ExitStack) -> None:
        self.place, self._network, self._stack = place, network, stack
        self._sender = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        for name, text in _FILES.items():
            (place / name).parent.mkdir(parents=True, exist_ok=True)
            net = network.clients_address.rpartition(".")[0]
            (place / name).write_text(text.format(net=net, place=place))
        for space in range(1, PEERS + 1):
            self.run(space, "ip", "route", "add", "default", "via", network.clients_address)
            own = Path("/etc/netns", network.command(space)[-1])  # ip-netns(8)
            own.mkdir(parents=True)
            stack.callback(shutil.rmtree, own)
            (own / "resolv.conf").write_text(f"nameserver {self.address(UNBOUND)}\n")
        self._start(ROOT, "knotd", "-c", f"{place}/knot.conf")
        self._wait_for(ROOT)
        self._start(UNBOUND, "unbound", "-d", "-c", f"{place}/unbound.conf")
        self._start(BIND, "named", "-4", "-g", "-n", "1", "-c", f"{place}/named.conf")
        self._start(PEERS, "gdnsd", "-c", f"{place}/gdnsd", "start")
        self.powerdns_pid = self._start(PEERS, "pdns_server", f"--config-dir={place}")
        for space in (UNBOUND, BIND, PEERS):
            self._wait_for(space)

    def address(self, space: int) -> str:
        return self._network.hosts(space)[0]

    def dns(self, space: int) -> tuple[str, int]:
        return self.address(space), 53

    def send(self, space: int, datagram: bytes) -> None:
        self._sender.sendto(datagram, self.dns(space))

    def run(self, space: int, *words: str) -> str:
        """What a program there prints."""
        command = [*self._network.command(space), *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def silence(self, space: int) -> None:
        """Drop all traffic of a namespace, without ICMP errors."""
        chains = (
            f"chain {way} {{ type filter hook {way} priority -1; policy drop; }};"
            for way in ("input", "output")
        )
        command = [*self._network.command(space), "nft", f"table inet off {{ {' '.join(chains)} }}"]
        subprocess.run(command, check=True)

    def _start(self, space: int, *words: str) -> int:
        with (self.place / f"{words[0]}.log").open("wb") as log:
            process = subprocess.Popen(
                [*self._network.command(space), *words], stdout=log, stderr=log
            )
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        return process.pid

    def _wait_for(self, space: int) -> None:
        query = pack_query("test", messages.NS, recurses=True)
        wait_until(lambda: send_query(self.dns(space), query), f"the server in namespace {space}")
