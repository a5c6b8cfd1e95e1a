"""End-to-end test of a three-host HTTPS setup: `python -m tests.soak.join`, as root.

Hosts are network namespaces with separate home directories, and the ACME server is pebble. Only the
printed join commands are passed between hosts. The domain resolves to the third host only, which is
the worst case: every ACME order fails until that host has joined. Timed failure drills follow.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shlex
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from neuro.testbed.detached_processes import find_orphans
from tests.support.networks import NamespaceNetwork
from tests.support.node_process import clean_environment, wait_until
from tests.support.pebble import running_pebble
from tests.support.repository import ROOT

GUIDE = ROOT / "docs/getting-started/deploy-a-cluster.md"
NAME = "www.example.org"
HTTPS_S_MAX = 60.0


class Site(BaseHTTPRequestHandler):
    """Origin handler whose responses are all different."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = b"%d" % time.monotonic_ns()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "max-age=600")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Silent."""


class Machines:
    """The hosts, and a client that trusts only the ACME server's root certificate."""

    def __init__(self, place: Path, network: NamespaceNetwork, root: bytes) -> None:
        self._place, self._network = place, network
        self._visitor = ssl.create_default_context(cadata=root.decode())
        self.began_s = time.monotonic()

    def type(self, machine: int, line: str, **variables: str) -> str:
        home = self._place / str(machine)
        home.mkdir(exist_ok=True)
        variables |= {"XDG_CONFIG_HOME": f"{home}/.config", "XDG_DATA_HOME": f"{home}/.local"}
        variables["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        print(f"\n[{time.monotonic() - self.began_s:5.1f} s] machine {machine}$ {line}", flush=True)
        ran = subprocess.run(
            [*self._network.command(machine), *shlex.split(line)],
            cwd=home,
            env=clean_environment() | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        print(ran.stdout[:2_000], end="", flush=True)
        assert ran.returncode == 0, f"exit code {ran.returncode}"
        return ran.stdout

    def visit(self, machine: int, path: str) -> tuple[bytes, str] | None:
        """Return the certificate and the full response, or None without valid HTTPS."""
        try:
            with (
                socket.create_connection((self._network.hosts(machine)[0], 443), 20) as plain,
                self._visitor.wrap_socket(plain, server_hostname=NAME) as tls,
            ):
                certificate = tls.getpeercert(binary_form=True) or b""
                tls.sendall(f"GET {path} HTTP/1.0\r\nHost: {NAME}\r\n\r\n".encode())
                with tls.makefile("rb") as stream:
                    response = stream.read().decode()
        except OSError:
            return None
        return (certificate, response) if " 200 " in response[:15] else None

    def read(self, machine: int, path: str) -> str:
        found = self.visit(machine, path)
        assert found is not None, f"machine {machine} does not serve {path}"
        return found[1].rpartition("\n")[2]

    def kill(self, machine: int | str = "") -> None:
        for process in find_orphans(self._place / str(machine), "serve"):
            process.kill()


def find_lines(said: str) -> list[str]:
    return re.findall(r"^neurocache join \S+(?: --region \S+)?$", said, re.MULTILINE)


def begin(machines: Machines, origin: str, authority: dict[str, str]) -> tuple[str, float]:
    """The commands of the guide; the third machine's, and how long it took to https on all."""
    block = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL)[0]
    up, *joins = (line.partition("#")[0].strip() for line in block.splitlines())
    said = machines.type(1, up.replace("https://origin.example.org", origin), **authority)
    pairs = zip(find_lines(said), joins, strict=True)
    second, third = (printed + shown.partition("...")[2] for printed, shown in pairs)
    machines.type(2, second)
    machines.type(3, third)
    wait_until(lambda: all(machines.visit(machine, "/") for machine in (1, 2, 3)), "https")
    taken_s = time.monotonic() - machines.began_s
    assert len({(machines.visit(machine, "/") or [b""])[0] for machine in (1, 2, 3)}) == 1
    return third, taken_s


def drill(machines: Machines, third: str) -> dict[str, Any]:
    """A machine dies and is replaced; the majority is lost; another machine joins."""
    stats: dict[str, Any] = {}
    pages = [f"/page/{number}" for number in range(200)]
    for page in pages * 4:  # passed on, copied, and then the hits that make it popular
        machines.read(2, page)
    machines.kill(1)
    began_s = time.monotonic()
    (line,) = find_lines(machines.type(2, "neurocache ctl members replace 1 --timeout 30s"))
    machines.type(4, line)
    stats["replaced_s"] = round(time.monotonic() - began_s, 1)
    responses = [machines.visit(4, page) for page in pages]
    stats["first_hits_of_200"] = sum("; hit" in each[1] for each in responses if each)
    assert stats["first_hits_of_200"] > len(pages) // 2

    machines.kill(3)
    machines.kill(4)
    machines.read(2, "/page/1")
    machines.type(3, third)  # The same join command restarts a node.
    machines.type(2, "neurocache ctl members remove 4 --timeout 30s")
    (line,) = find_lines(machines.type(3, "neurocache ctl join-token create"))
    machines.type(5, line)
    before = machines.read(3, "/page/1")
    machines.kill(2)
    began_s = time.monotonic()
    machines.type(3, "sh -c 'neurocache ctl purge --all --timeout 30s; test $? = 9'")
    stats["purged_without_one_node_s"] = round(time.monotonic() - began_s, 1)
    assert machines.read(3, "/page/1") != before
    return stats


def main() -> int:
    with contextlib.ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        network = NamespaceNetwork()
        asyncio.run(network.start((1, 2, 3, 4, 5), is_udp=False))
        stack.callback(lambda: asyncio.run(network.close()))
        outside = network.clients_address
        for machine in range(1, 6):
            route = ["ip", "route", "add", "default", "via", outside]
            subprocess.run([*network.command(machine), *route], check=True)
        site = stack.enter_context(ThreadingHTTPServer((outside, 0), Site))
        Thread(target=site.serve_forever, daemon=True).start()
        stack.callback(site.shutdown)
        (third_host,) = network.hosts(3)
        pebble = stack.enter_context(
            running_pebble(
                place / "pebble", http_port=80, tls_port=443, host=outside, target=third_host
            )
        )
        machines = Machines(place, network, pebble.read_root())
        stack.callback(machines.kill)
        # Set on the first host only. The others get it from the cluster.
        authority = {"NEUROCACHE_HTTPS_ACME_DIRECTORY": pebble.directory_url}
        authority["NEUROCACHE_HTTPS_ACME_CA_FILE"] = str(pebble.ca_file)
        try:
            third, taken_s = begin(machines, f"http://{outside}:{site.server_port}", authority)
            orders = pebble.log_file.read_text().count("Issued certificate")
            stats = {"https_s": round(taken_s, 1), "certificates": orders}
            stats |= drill(machines, third)
        except AssertionError:
            for log in sorted(place.rglob("node.log")):
                print(f"\n{log}:\n{log.read_text()[-4_000:]}")
            raise
    print(f"\n{json.dumps(stats)}")
    return 0 if taken_s <= HTTPS_S_MAX and orders == 1 else 1


if __name__ == "__main__":
    sys.exit(main())
