"""Tests that HTTPS keeps working while a single node grows into a cluster and back."""

from __future__ import annotations

import asyncio
import shutil
import signal
import socket
import ssl
import threading
from pathlib import Path

import pytest

from neuro.cluster.system.local_table import DIRECTORY_NAME
from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.util.units import Address
from tests.support.certificate_files import write
from tests.support.https import read_requested, resumes, wait_for_certificate, write_config
from tests.support.member_snapshots import read_state
from tests.support.node_process import DEADLINE_S, ServedNode, wait_until
from tests.support.pebble import PROGRAMS, running_pebble
from tests.support.ports import reserve_port, reserve_ports

pytestmark = pytest.mark.needs(*PROGRAMS)
NAME = "a.example.org"


class NodeSetup:
    """A node's directory, ports and command line."""

    def __init__(self, directory: Path, node: int) -> None:
        self.directory = directory / str(node)
        self.directory.mkdir()
        self.node = node
        self.edge = reserve_port()
        self.raft, self.client = reserve_ports(2)
        self.client_host = "127.0.0.1"

    @property
    def peer(self) -> str:
        """For `--peers`."""
        return f"{self.node}=127.0.0.1:{self.raft}/{self.client}"

    def start(self, *words: str) -> ServedNode:
        """Returns before it is ready."""
        ports = {"--edge": self.edge, "--raft-bind": self.raft}
        binds = [word for flag, port in ports.items() for word in (flag, f"127.0.0.1:{port}")]
        binds += ["--client-bind", f"{self.client_host}:{self.client}"]
        return ServedNode(
            self.directory, "--id", str(self.node), "--config", "neurocache.toml", *binds, *words
        )


def change(place: NodeSetup, **change: object) -> None:
    """Members come and go, as by `ctl members`."""

    async def send_change() -> None:
        async with Client([f"127.0.0.1:{place.client}"], timeout_ms=30_000) as client:
            async with asyncio.timeout(DEADLINE_S):
                while True:
                    try:
                        await client.call("member_change", changes=[change])
                    except ClientError as error:  # the one before is unfinished
                        assert error.is_certain, error
                        await asyncio.sleep(0.1)
                    else:
                        return

    asyncio.run(send_change())


def gives_keys(place: NodeSetup) -> bool:
    """Whether a client of the store gets private keys with a snapshot."""
    return b"PRIVATE KEY" in read_state(Address("127.0.0.1", place.client))


def restart(node: ServedNode, place: NodeSetup, *words: str) -> ServedNode:
    node.signal(signal.SIGTERM)
    node.wait()
    again = place.start(*words)
    again.wait_until_ready()
    return again


class Clients:
    """Shake hands with every node all the time, from the moment when it takes connections."""

    def __init__(self, root: Path) -> None:
        self.certificates: dict[int, set[bytes]] = {}
        self.faults: list[str] = []
        self._context = ssl.create_default_context(cafile=str(root))
        self._is_over = threading.Event()
        self._threads: list[threading.Thread] = []

    def follow(self, place: NodeSetup) -> None:
        seen = self.certificates[place.edge] = set()
        thread = threading.Thread(target=self._work, args=(place.edge, seen))
        self._threads.append(thread)
        thread.start()

    def stop(self) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _work(self, edge: int, seen: set[bytes]) -> None:
        while not self._is_over.wait(0.05):
            try:
                plain = socket.create_connection(("127.0.0.1", edge), DEADLINE_S)
            except ConnectionRefusedError:
                continue
            try:
                with plain, self._context.wrap_socket(plain, server_hostname=NAME) as tls:
                    seen.add(tls.getpeercert(binary_form=True) or b"")
            except OSError as error:
                self.faults.append(f"port {edge}: {error}")


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_https_goes_on_while_a_cluster_is_made_and_when_it_ends(tmp_path: Path) -> None:
    setups = [NodeSetup(tmp_path, node) for node in (1, 2, 3)]
    one, *others = setups
    peers = ",".join(place.peer for place in setups)
    nodes: list[ServedNode] = []
    with running_pebble(tmp_path / "pebble", http_port=one.edge, tls_port=one.edge) as pebble:
        root = write(tmp_path / "root.pem", pebble.read_root())
        clients = Clients(root)
        for place in setups:
            write_config(place.directory, pebble, "acme", NAME)
        try:
            nodes.append(first := one.start())
            first.wait_until_ready()
            wait_for_certificate(first, NAME, root)
            clients.follow(one)
            for place in others:
                address = f"127.0.0.1:{place.raft} 127.0.0.1:{place.client}"
                change(one, kind="add_learner", node=place.node, promote=True, address=address)
                nodes.append(joined := place.start("--join", "--peers", peers))
                clients.follow(place)
                joined.wait_until_ready()
                # A session from another node resumes here.
                assert all(resumes(each.edge, joined.edge, NAME, root) for each in nodes)
                assert not read_requested(joined)
            wait_until(lambda: all(clients.certificates.values()), "handshakes with all nodes")
            clients.stop()
            assert not clients.faults
            (certificate,) = set.union(*clients.certificates.values())

            first = restart(first, one)
            nodes.append(first)
            assert find_certificate(first, root) == certificate
            for place in others:
                change(one, kind="remove", node=place.node)
            assert gives_keys(one)
            # Its files are gone, as after `cluster restore`, and its KV store is open to any
            # client.
            first.signal(signal.SIGTERM)
            first.wait()
            shutil.rmtree(one.directory / "data" / DIRECTORY_NAME)
            one.client_host = "0.0.0.0"
            nodes.append(first := one.start("--insecure"))
            first.wait_until_ready()
            assert find_certificate(first, root) == certificate
            wait_until(lambda: not gives_keys(one), "a log without keys")
            assert not read_requested(first)
        finally:
            clients.stop()
            for node in nodes:
                node.process.kill()
                node.process.wait()


def find_certificate(node: ServedNode, root: Path) -> bytes:
    context = ssl.create_default_context(cafile=str(root))
    with (
        socket.create_connection(node.edge, DEADLINE_S) as plain,
        context.wrap_socket(plain, server_hostname=NAME) as tls,
    ):
        return tls.getpeercert(binary_form=True) or b""
