"""Real nodes as the name servers of a zone. Node N is at 127.0.0.N."""

from __future__ import annotations

import contextlib
import re
import signal
import socket
import socketserver
import subprocess
import threading
import time
from functools import partial
from http.client import HTTPException
from typing import TYPE_CHECKING

import pytest

from neuro.cli.main import main
from neuro.features.dns.feature import LEAVE_TIMEOUT_S
from neuro.features.dns.listener import STREAMS_MAX
from neuro.features.dns.zone import messages
from neuro.util.units import parse_address
from tests.features.dns.dns_client import WWW, ZONE, pack_query, read_values, send_query
from tests.support.certificate_files import write
from tests.support.cluster import Cluster
from tests.support.https import get
from tests.support.member_snapshots import read_state
from tests.support.node_process import DEADLINE_S, ServedNode, served, wait_until
from tests.support.pebble import PROGRAMS, running_pebble
from tests.support.ports import reserve_port, reserve_ports
from tests.support.revisions import (
    push_config,
    revision_cluster,
    site_table,
    spawn_with_settings,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

READY = "/.well-known/neurocache-ready"


def wait_for_named(port: int, servers: tuple[int, ...], named: tuple[int, ...]) -> None:
    def find() -> list[list[str]]:
        responses = (send_query((f"127.0.0.{node}", port), pack_query()) for node in servers)
        return [sorted(read_values(response)) if response else [] for response in responses]

    wanted = [[f"127.0.0.{node}" for node in named]] * len(servers)
    wait_until(lambda: find() == wanted, f"that {servers} name {named}")


def wait_for_one_serial(port: int, servers: tuple[int, ...]) -> None:
    def is_one() -> bool:
        soa = pack_query(ZONE, messages.SOA)
        responses = {send_query((f"127.0.0.{node}", port), soa) for node in servers}
        return len(responses) == 1 and None not in responses

    wait_until(is_one, "one serial")


def start_two(cluster: Cluster, port: int) -> tuple[ServedNode, ServedNode]:
    """Start two nodes and wait until each sees the other ready. If neither is, DNS also lists both."""
    for node in (1, 2):
        own = (cluster.directory / "initial.toml").read_text() if node == 1 else ""
        own += f'[dns]\naddresses = "127.0.0.{node}"\nbind = "127.0.0.{node}:{port}"\n'
        spawn_with_settings(
            cluster, node, own + "responses_per_s = 0", "--edge", f"127.0.0.{node}:0"
        )
    nodes = cluster.nodes[1], cluster.nodes[2]
    for running in nodes:
        running.wait_until_ready()
    wait_until(lambda: [read_states(each) for each in nodes] == [["live"] * 2] * 2, "two that live")
    wait_for_one_serial(port, (1, 2))
    wait_for_named(port, (1, 2), (1, 2))
    return nodes


def read_states(node: ServedNode) -> list[str]:
    dns = node.get_json("/api/v1/status")[1]["dns"]
    return [each["state"] for each in dns["nodes"]] if dns else []


@contextlib.contextmanager
def fan_out_resolver(port: int, proofs: list[bytes]) -> Iterator[str]:
    """Run a resolver that queries every node and records their ACME challenge responses."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            query, sock = self.request
            responses = [send_query((f"127.0.0.{node}", port), query, 10) for node in (1, 2, 3)]
            if b"_acme-challenge" in query:
                proofs.extend(response for response in responses if response)
            sock.sendto(next(filter(None, responses)), self.client_address)

    with socketserver.UDPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@pytest.mark.slow
@pytest.mark.needs(*PROGRAMS)
@pytest.mark.real_deadlines
def test_cluster_lists_healthy_nodes_and_serves_wildcard_challenges(tmp_path: Path) -> None:
    port, unused = reserve_ports(2)
    proofs: list[bytes] = []
    with (
        fan_out_resolver(port, proofs) as resolver,
        running_pebble(tmp_path / "ca", http_port=unused, tls_port=unused, resolver=resolver) as ca,
        revision_cluster(tmp_path, 3) as cluster,
    ):

        def spawn(node: int, edge: int) -> ServedNode:
            own = (cluster.directory / "initial.toml").read_text() if node == 1 else ""
            own += f'[dns]\naddresses = "127.0.0.{node}"\nbind = "127.0.0.{node}:{port}"\n'
            return spawn_with_settings(
                cluster, node, own + "responses_per_s = 0", "--edge", f"127.0.0.{edge}:0"
            )

        text = f'[zone]\nname = "{ZONE}"\naddresses = 3\nttl = "1s"\n'
        text += site_table(cluster.origin, host=f"*.{ZONE}")
        write(tmp_path / "initial.toml", text.encode())
        # Node 3 is unreachable at its advertised address.
        nodes = [spawn(1, 1), spawn(2, 2), spawn(3, 9)]
        for node in nodes:
            node.wait_until_ready()
        wait_until(lambda: read_states(nodes[2]) == ["live", "live", "unreached"], "a closed port")
        wait_for_named(port, (1, 2, 3), (1, 2))
        wait_for_one_serial(port, (1, 2, 3))

        text += f'[https]\ncertificates = "acme"\nacme_directory = "{ca.directory_url}"\n'
        text += f'acme_ca_file = "{ca.ca_file}"\n'
        assert push_config(cluster, 1, text, "--canary", "0s") == 0
        pages = partial(map, lambda node: node.get("/api/v1/status", admin=True)[2], nodes)
        wait_until(lambda: all(b'"has_certificate":true' in page for page in pages()), "acme")
        assert (
            get(nodes[1].edge, f"any.{ZONE}", write(tmp_path / "root", ca.read_root()), "/")[0]
            == 200
        )
        assert len(proofs) >= 3 and all(response[7] == 1 for response in proofs)

        assert nodes[1].get(READY)[0] == 200
        admin = (
            "--admin",
            str(nodes[1].admin),
            "--timeout=60s",
            "--token-file",
            str(tmp_path / "2/data/token"),
        )
        assert main(["ctl", "drain", *admin]) == 0
        assert nodes[1].get(READY)[0] == nodes[1].get(f"{READY}?never=stored")[0] == 503
        wait_for_named(port, (1, 2, 3), (1,))

        cluster.kill(2)
        spawn(2, 2).wait_until_ready()
        wait_for_named(port, (1, 2, 3), (1, 2))
        nodes[0].signal(signal.SIGTERM)
        wait_for_named(port, (2, 3), (2,))
        assert nodes[0].wait() == 0
        assert nodes[0].find("leaving dns rotation")

        cluster.kill(3)
        wait_until(
            lambda: (
                "store_no_leader" in cluster.nodes[2].get_json("/readyz")[1].get("warnings", ())
            ),
            "no majority",
        )
        wait_for_named(port, (2,), (2,))


def test_standalone_node_responds_with_its_own_address(tmp_path: Path) -> None:
    server = ("127.0.0.1", reserve_port())
    write(tmp_path / "neurocache.toml", f'[zone]\nname = "{ZONE}"\n'.encode())
    with served(tmp_path, "--no-cluster", "--set", f"dns.bind=127.0.0.1:{server[1]}"):
        wait_for_named(server[1], (1,), (1,))


@pytest.mark.needs("dig")
def test_standalone_node_serves_once_it_has_a_zone_and_its_port(tmp_path: Path) -> None:
    server = ("127.0.0.1", reserve_port())
    file = write(tmp_path / "neurocache.toml", b"")
    # One unavailable address does not affect the other.
    binds = f"192.0.2.7:{server[1]},127.0.0.1:{server[1]}"
    args = ("--no-cluster", "--set", f"dns.bind={binds}", "--set", "dns.responses_per_s=1")
    with served(tmp_path, *args) as node, contextlib.ExitStack() as stack:

        def describe() -> dict[str, object]:
            return node.get_json("/api/v1/status")[1]["dns"] or {}

        with socket.create_server(server):  # Without a zone the port is not bound.
            file.write_text(f'[zone]\nname = "{ZONE}"\n')
            node.signal(signal.SIGHUP)
            wait_until(lambda: "is in use" in str(describe().get("error")), "the fault")
        wait_until(lambda: describe()["is_listening"], "the port")
        assert "192.0.2.7" in str(describe()["error"]) and "in use" not in str(describe()["error"])

        for _ in range(STREAMS_MAX + 1):  # Idle connections do not lock out other clients.
            stack.enter_context(socket.create_connection(server, DEADLINE_S))
        dig = ["dig", "@127.0.0.1", "-p", str(server[1]), "+short", "+tcp", "+keepopen", "+time=60"]
        said = subprocess.check_output([*dig, WWW, "A", ZONE, "NS", ZONE, "SOA"], text=True)
        assert said.split()[:4] == [
            "127.0.0.1",
            f"ns1.{ZONE}.",
            f"ns1.{ZONE}.",
            f"hostmaster.{ZONE}.",
        ]

        def is_sent_to_tcp() -> bool:
            response = send_query(server, pack_query(), 0.05)
            return response is not None and bool(response[2] & 2) and not read_values(response)

        wait_until(is_sent_to_tcp, "the limit")
        file.write_text("")
        node.signal(signal.SIGHUP)
        wait_until(lambda: not describe() and send_query(server, pack_query()) is None, "silence")


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_a_node_that_stops_waits_for_an_election_and_not_for_ever(tmp_path: Path) -> None:
    port = reserve_port()
    write(tmp_path / "initial.toml", f'[zone]\nname = "{ZONE}"\nttl = "1s"\n'.encode())
    with revision_cluster(tmp_path, 2) as cluster:
        node, other = start_two(cluster, port)
        other.signal(signal.SIGSTOP)  # Its port stays open.
        wait_until(
            lambda: "store_no_leader" in node.get_json("/readyz")[1].get("warnings", ()),
            "an election",
        )

        def is_closed() -> bool:
            with contextlib.suppress(OSError, HTTPException):
                return not node.get(READY)
            return True

        began_s = time.monotonic()
        node.signal(signal.SIGTERM)
        wait_until(is_closed, "the end")
        # The other node kept it in rotation throughout.
        assert time.monotonic() - began_s >= LEAVE_TIMEOUT_S
        assert node.find("leaving dns rotation")


@pytest.mark.slow
def test_the_report_of_a_removed_node_leaves_the_store_and_the_serial_grows(tmp_path: Path) -> None:
    port = reserve_port()
    write(tmp_path / "initial.toml", f'[zone]\nname = "{ZONE}"\n'.encode())
    with revision_cluster(tmp_path, 2) as cluster:
        start_two(cluster, port)
        link = ("--endpoints", cluster.get_kv_address(1), "--timeout", "60s")

        def list_reports() -> set[bytes]:
            state = read_state(parse_address(cluster.get_kv_address(1)))
            return set(re.findall(rb"dns/node/(\d)", state))

        def read_serial() -> int:
            response = send_query(("127.0.0.1", port), pack_query(ZONE, messages.SOA), DEADLINE_S)
            assert response is not None
            return int.from_bytes(response[-20:-16])

        wait_until(lambda: list_reports() == {b"1", b"2"}, "both reports")
        before = read_serial()
        assert main(["ctl", "members", "remove", "2", *link]) == 0
        wait_until(lambda: list_reports() == {b"1"}, "one report")
        wait_until(lambda: read_serial() > before, "a later serial")
