"""A cluster of three real `neurocache serve` processes, over either transport.

Members reach each other through relays, so that a test can partition them. All waits poll with a
deadline.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from neuro.cluster.pki import ca
from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context
from neuro.testbed.cluster import LocalCluster
from neuro.testbed.cluster_state import NodeState
from neuro.testbed.http_client import fetch
from neuro.testbed.network_partition_proxy import Relay
from tests.support.balancer import HOST, Page
from tests.support.failure_report import describe_cluster, find_ended
from tests.support.node_process import NodeProcess, clean_environment, wait_until
from tests.support.ports import reserve_port

NODES = (1, 2, 3)
DEADLINE_S = 60.0
"""Three interpreters start within 30 s on two busy cores. An early exit is detected at once."""


class ProcessCluster:
    """The processes of one cluster."""

    def __init__(self, directory: Path, transport: str, *, is_tls: bool) -> None:
        self.directory = directory
        self._transport = transport
        self._tls: dict[int, TlsFiles] = {}
        self.client_tls: TlsFiles | None = None
        if is_tls:
            authority = directory / "ca"
            ca.init_ca(authority)
            self._tls = {node: ca.issue_node(authority, node) for node in (*NODES, 4)}
            self.client_tls = ca.issue_client(authority, "test")
        self.raft_ports = {node: reserve_port() for node in (*NODES, 4)}
        self.client_ports = {node: reserve_port() for node in (*NODES, 4)}
        self.relays: dict[int, Relay] = {}
        self.processes: dict[int, NodeProcess] = {}
        self._killed: set[int] = set()

    async def start(self) -> None:
        """Start the relays, then the three members."""
        for node in (*NODES, 4):
            target = ("127.0.0.1", self.raft_ports[node])
            self.relays[node] = Relay(target, is_udp=self._transport == "quic")
            await self.relays[node].start()
        for node in NODES:
            self.spawn(node)

    def spawn(self, node: int, *, is_joining: bool = False, is_standalone: bool = False) -> None:
        """Start or restart a member, or start a standalone node."""
        directory = self.directory / f"node-{node}"
        directory.mkdir(exist_ok=True)
        initial_members = (node,) if is_standalone else (*NODES, node) if is_joining else NODES
        args = [
            *("--id", str(node), "--data", str(directory / "data"), "--memory", "8MiB"),
            *("--threads", "1", "--edge", "127.0.0.1:0", "--admin", "127.0.0.1:0"),
            *("--set", "log.format=json", "--set", f"cluster.transport={self._transport}"),
            *("--peers", self.peers_text(initial_members)),
            *("--raft-bind", f"127.0.0.1:{self.raft_ports[node]}"),
            *("--client-bind", f"127.0.0.1:{self.client_ports[node]}"),
            *("--content-bind", "127.0.0.1:0"),
        ]
        if is_joining:
            args.append("--join")
        tls = self._tls.get(node)
        if tls is not None:
            args += [
                "--set",
                f"cluster.tls_ca_file={tls.ca}",
                "--set",
                f"cluster.tls_certificate_file={tls.certificate}",
            ]
            args += ["--set", f"cluster.tls_key_file={tls.key}"]
        with (directory / "log.jsonl").open("ab") as log:
            self._killed.discard(node)
            self.processes[node] = NodeProcess(
                [sys.executable, "-m", "neuro.cli.main", "serve", *args],
                cwd=directory,
                env=clean_environment(),
                stdout=subprocess.DEVNULL,
                stderr=log,
            )

    def peers_text(self, nodes: tuple[int, ...]) -> str:
        """Return the value of `--peers`, which lists the relays' addresses."""
        known = sorted(set(nodes))
        return ",".join(f"{n}={self.relays[n].address}/{self.client_ports[n]}" for n in known)

    def address_of(self, node: int) -> str:
        """Return a member's configured address."""
        return f"{self.relays[node].address} {self.endpoint(node)}"

    def endpoint(self, node: int) -> str:
        """Return a member's client endpoint."""
        return f"127.0.0.1:{self.client_ports[node]}"

    def client(self, *nodes: int, timeout_ms: int = 15_000) -> Client:
        """Return a client for these members, or for all three."""
        context = make_client_context(self.client_tls) if self.client_tls else None
        endpoints = [self.endpoint(node) for node in nodes or NODES]
        return Client(endpoints, timeout_ms=timeout_ms, tls=context)

    async def status(self, node: int) -> dict[str, Any] | None:
        """Return a member's status, or None if it does not respond."""
        async with self.client(node, timeout_ms=1_000) as client:
            try:
                return await client.call("status")
            except ClientError:
                return None

    async def wait_for_leader(self, *among: int) -> int:
        """Wait until a member reports that it is the leader, and return its ID.

        Raises:
            AssertionError: A member exited, or the deadline passed.
        """
        deadline_s = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline_s:
            for node in among or NODES:
                status = await self.status(node)
                if status is not None and status["role"] == "leader":
                    return node
            await asyncio.sleep(0.05)
            self._check_alive()
        statuses = {node: await self.status(node) for node in self.processes}
        raise AssertionError(
            f"no leader within {DEADLINE_S:.0f} s\n"
            f"{describe_cluster(self.processes, self._logs(), statuses)}"
        )

    async def wait_until_equal(self, *nodes: int) -> None:
        """Wait until the members have applied the same entries, and assert that their states match.

        Nodes keep writing their own metadata, so they may report the same index at different times.
        """
        hashes_by_index: dict[int, dict[int, str]] = {}
        async with asyncio.timeout(DEADLINE_S):
            while True:
                self._check_alive()
                found = await asyncio.gather(*map(self.status, nodes))
                for node, status in zip(nodes, found, strict=True):
                    if status is None:
                        continue
                    hashes = hashes_by_index.setdefault(status["applied_index"], {})
                    hashes[node] = status["state_hash"]
                    if len(hashes) == len(nodes):
                        assert len(set(hashes.values())) == 1, hashes
                        return
                await asyncio.sleep(0.05)

    async def wait_until_caught_up(self, *nodes: int) -> None:
        """Wait until each member has applied what any had at the start. Writes may continue."""
        goal = 0
        async with asyncio.timeout(DEADLINE_S):
            for node in nodes:
                while (status := await self.status(node)) is None:
                    await asyncio.sleep(0.05)
                goal = max(goal, status["applied_index"])
            for node in nodes:
                while (status := await self.status(node)) is None or status["applied_index"] < goal:
                    self._check_alive()
                    await asyncio.sleep(0.05)

    def signal(self, node: int, number: signal.Signals) -> None:
        """Send a signal to a member."""
        self.processes[node].send_signal(number)

    def kill(self, node: int) -> None:
        """Send SIGKILL to a member and wait for it to exit."""
        self._killed.add(node)
        self.processes[node].kill()
        self.processes[node].wait()

    def log_of(self, node: int) -> str:
        """Return a member's log."""
        return self._logs()[node].read_text()

    def _logs(self) -> dict[int, Path]:
        return {node: self.directory / f"node-{node}" / "log.jsonl" for node in self.processes}

    def _check_alive(self) -> None:
        """Fail with the log of any member that exited, because bootstrap would wait for it forever."""
        ended = set(find_ended(self.processes)) - self._killed
        assert not ended, (
            f"ended by themselves: {sorted(ended)}\n{describe_cluster(self.processes, self._logs())}"
        )

    async def close(self) -> None:
        """Kill all processes."""
        for process in self.processes.values():
            process.kill()
            process.wait()
        for relay in self.relays.values():
            await relay.close()


@contextlib.asynccontextmanager
async def running_cluster(
    directory: Path, transport: str, *, is_tls: bool = True
) -> AsyncIterator[ProcessCluster]:
    """Yield a three-member cluster that has a leader."""
    cluster = ProcessCluster(directory, transport, is_tls=is_tls)
    try:
        await cluster.start()
        await cluster.wait_for_leader()
        yield cluster
    finally:
        await cluster.close()


def purge(cluster: LocalCluster, page: Page, *nodes: NodeState) -> None:
    """Purge a URL through the first node, and wait until all given nodes have applied it."""
    document = json.dumps({"urls": [f"http://{HOST}{page.target}"]}).encode()
    fields = {"Authorization": f"Bearer {cluster.purge_token()}", "X-NeuroCache-Action": "1"}

    def is_applied() -> bool:
        path = "/api/v1/purge"
        response = fetch(nodes[0].admin, path, method="POST", body=document, headers=fields)
        wanted = [node.id for node in nodes]
        return response.status == 200 and sorted(response.json()["nodes"]["applied"]) == wanted

    wait_until(is_applied, f"the purge of {page.path}")
