"""End-to-end test of the DNS zone: `python -m tests.soak.zone` as root, or `make soak NAME=dns`.

Network namespaces hold three hosts, a root server with the parent zone (Knot), two strict resolvers
(unbound, BIND) and reference name servers. The ACME server is pebble. After `up --zone` and two
joins, external tools check the zone and a browser opens the site. The leader is then cut off under
load and replaced.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import json
import re
import shutil
import socket
import ssl
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from neuro.features.dns.zone import messages
from neuro.testbed.detached_processes import find_orphans
from neuro.util.linux_process import find_worker_pid
from tests.features.dns.dns_client import WWW, ZONE, pack_query, read_values, send_query
from tests.features.dns.sample_zone import break_queries
from tests.soak.join import Machines, Site, find_lines
from tests.soak.zone_servers import BIND, PACKAGES, PEERS, UNBOUND, World
from tests.support.networks import NamespaceNetwork
from tests.support.node_process import wait_until
from tests.support.pebble import running_pebble

NAMED_S_MAX = 10.0
SUCCESS_MIN = 0.99
LOAD_S = 60.0
QUERIES = (  # those of ISC's tests of EDNS (RFC 8906), and some more
    *(f"{words} soa {ZONE}" for words in (
        "+noedns", "+edns=0", "+edns=1 +noednsneg", "+ignore +bufsize=512", "+ednsopt=100",
        "+edns=1 +noednsneg +ednsopt=100", "+dnssec", "+ednsflags=0x80", "+tcp", "+zflag",
        "+subnet=0.0.0.0/0 +expire", "+opcode=15", "+adflag +recurse",
    )),
    f"+subnet=192.0.2.0/24 a {WWW}", f"+subnet=2001:db8::/56 a {WWW.upper()}", f"mx {WWW}",
    f"any {ZONE}", "a example.net", f"-t TYPE666 {ZONE}",
)  # fmt: skip
EXCUSED = re.compile("PRIVATE|ONE_ASN|EMPTY_ASN|ERROR_ASN|ONE_PREFIX")
"""What comes of one private network."""


def begin(machines: Machines, origin: str, authority: dict[str, str]) -> None:
    up = f"neurocache up --zone {ZONE} --region eu --site {WWW},*.shop.{ZONE}={origin}"
    second, third = find_lines(
        machines.type(1, f"{up} --set zone.networks=9.0.0.0/8=us", **authority)
    )
    machines.type(2, f"{second} --region us")
    machines.type(3, f"{third} --region asia --set dns.responses_per_s=0")


def visit(world: World, trusted: ssl.SSLContext, name: str = WWW) -> bytes | None:
    """As a client that tries each address of the name; the certificate that it got."""
    query = pack_query(name, messages.A, recurses=True)
    response = next(
        filter(None, (send_query(world.dns(UNBOUND), query, 2) for _ in range(3))), None
    )
    for address in read_values(response) if response else ():
        with (
            contextlib.suppress(OSError),
            socket.create_connection((address, 443), 2) as plain,
            trusted.wrap_socket(plain, server_hostname=name) as tls,
        ):
            tls.sendall(f"GET / HTTP/1.0\r\nHost: {name}\r\n\r\n".encode())
            if b" 200 " in tls.recv(15):
                return tls.getpeercert(binary_form=True)
    return None


def browse(world: World, certificate: bytes) -> None:
    """Chromium trusts the key that a client with the authority's root was shown."""
    key = x509.load_der_x509_certificate(certificate).public_key()
    digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo))
    words = [
        "--headless",
        "--no-sandbox",
        "--disable-gpu",
        f"--user-data-dir={world.place}/browser",
    ]
    words.append(
        f"--ignore-certificate-errors-spki-list={base64.b64encode(digest.digest()).decode()}"
    )
    page = world.run(
        PEERS, "chromium", *words, "--no-proxy-server", "--dump-dom", f"https://{WWW}/"
    )
    assert re.search(r">\d{9,}<", page), page[:2_000]


def check_zone(world: World) -> dict[str, Any]:
    """Check the zone with external tools."""
    for resolver in (UNBOUND, BIND):
        for name in (WWW, ZONE, f"deep.below.shop.{ZONE}"):
            said = world.run(PEERS, "dig", "+short", f"@{world.address(resolver)}", name)
            assert len(set(said.split()) & {world.address(n) for n in (1, 2, 3)}) == 2, said

    def describe(server: str, dig_arguments: str) -> list[str]:
        said = world.run(PEERS, "dig", "+norec", "+nocookie", f"@{server}", *dig_arguments.split())
        told = r"status: \w+|flags:[ a-z]*;|ANSWER: [01]|version: \d+|MBZ|OPT=|SUBNET: [^/]+/\d+"
        return re.findall(told, said)

    for dig_arguments in QUERIES:
        ours, theirs = (describe(world.address(n), dig_arguments) for n in (3, PEERS))
        assert ours and ours == theirs, (dig_arguments, ours, theirs)
    words = ("--hints", f"{world.place}/hints", "--no-ipv6", "--raw", "--level", "WARNING", ZONE)
    said = world.run(PEERS, "zonemaster-cli", *words)
    print(said)
    assert "PRIVATE" in said
    errors = [x for x in said.splitlines() if re.search("ERROR|CRIT", x) and not EXCUSED.search(x)]
    assert not errors, errors
    for at, query in enumerate(break_queries(40_000)):
        world.send(3, query)
        assert at % 100 or send_query(world.dns(3), pack_query(), 10)
    return {"questions_as_gdnsd": len(QUERIES)}


def measure(world: World, pid: int, server: tuple[str, int]) -> float:
    """Return the CPU microseconds per query with a client subnet."""

    def read_ticks() -> int:
        return sum(
            map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])
        )

    before = read_ticks()
    words = f"-s {server[0]} -p {server[1]} -d {world.place}/queries -l 4 -c 8 -q 100 -e -E 8:00011800097b2d"
    found = re.search(r"NOERROR (\d+)", world.run(PEERS, "dnsperf", *words.split()))
    assert found is not None
    return round((read_ticks() - before) * 10_000 / int(found[1]), 1)


def silence(world: World, trusted: ssl.SSLContext) -> dict[str, Any]:
    """The first machine, which leads, while ten clients a second come by name."""
    visits, named_s = [], 0.0
    with ThreadPoolExecutor(64) as clients:
        world.silence(1)
        began_s = time.monotonic()
        while (now_s := time.monotonic() - began_s) < LOAD_S:
            visits.append(clients.submit(visit, world, trusted))
            responses = [send_query(world.dns(node), pack_query(), 10) for node in (2, 3, 2, 3)]
            if any(world.address(1) in read_values(response) for response in responses):
                named_s = now_s
            time.sleep(0.1)
    success = sum(each.result() is not None for each in visits) / len(visits)
    return {"named_s": round(named_s, 1), "visits": len(visits), "success": round(success, 4)}


def replace(world: World, machines: Machines) -> None:
    said = machines.type(2, "neurocache ctl members replace 1 --timeout 30s")
    assert f"remove the name server ns1.{ZONE}" in said
    said = machines.type(4, *find_lines(said))
    assert f"ns4.{ZONE}. A {world.address(4)}" in said and f"ns1.{ZONE}" not in said
    said = machines.type(2, "sh -c 'neurocache doctor | grep -A1 zone'")
    assert re.search(f"fail +zone +ns1.{ZONE} points to {world.address(1)}", said)
    assert f"add the name server ns4.{ZONE} at {world.address(4)}" in said


def drill(world: World, machines: Machines, trusted: ssl.SSLContext) -> dict[str, Any]:
    wait_until(lambda: visit(world, trusted) and visit(world, trusted, f"a.shop.{ZONE}"), "https")
    stats: dict[str, Any] = {"https_s": round(time.monotonic() - machines.began_s, 1)}
    assert "is delegated to the nodes" in machines.type(3, "neurocache doctor")
    browse(world, visit(world, trusted) or b"")
    stats |= check_zone(world)
    (node,) = find_orphans(world.place / "3", "serve")
    stats["cpu_us"] = measure(world, find_worker_pid(node.pid), world.dns(3))
    stats["powerdns_cpu_us"] = measure(world, world.powerdns_pid, (world.address(PEERS), 54))
    status = json.loads(machines.type(3, "neurocache ctl status -o jsonl"))
    assert not status["failures"], status["failures"]
    stats |= silence(world, trusted)
    replace(world, machines)
    machines.type(4, "neurocache ctl site top --all -o table")
    assert f"the name server ns4.{ZONE}" in machines.type(2, "neurocache ctl members remove 4")
    return stats


def main() -> int:
    if missing := [package for program, package in PACKAGES.items() if not shutil.which(program)]:
        print(f"programs are missing: apt-get install {' '.join(missing)}", file=sys.stderr)
        return 2
    with contextlib.ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        network = NamespaceNetwork()
        asyncio.run(network.start(tuple(range(1, PEERS + 1)), is_udp=False))
        stack.callback(lambda: asyncio.run(network.close()))
        world, outside = World(place, network, stack), network.clients_address
        site = stack.enter_context(ThreadingHTTPServer((outside, 0), Site))
        Thread(target=site.serve_forever, daemon=True).start()
        stack.callback(site.shutdown)
        resolver = f"{world.address(UNBOUND)}:53"
        pebble = stack.enter_context(
            running_pebble(
                place / "ca", http_port=80, tls_port=443, host=outside, resolver=resolver
            )
        )
        machines = Machines(place, network, pebble.read_root())
        stack.callback(machines.kill)
        authority = {"NEUROCACHE_HTTPS_ACME_DIRECTORY": pebble.directory_url}
        authority["NEUROCACHE_HTTPS_ACME_CA_FILE"] = str(pebble.ca_file)
        try:
            begin(machines, f"http://{outside}:{site.server_port}", authority)
            trusted = ssl.create_default_context(cadata=pebble.read_root().decode())
            stats = drill(world, machines, trusted)
        except AssertionError:
            for log in sorted((*place.glob("*.log"), *place.rglob("node.log"))):
                print(f"\n{log}:\n{log.read_text()[-2_000:]}")
            raise
    print(f"\n{json.dumps(stats)}")
    is_quick = stats["named_s"] <= NAMED_S_MAX and stats["cpu_us"] < stats["powerdns_cpu_us"]
    return 0 if is_quick and stats["success"] >= SUCCESS_MIN else 1


if __name__ == "__main__":
    sys.exit(main())
