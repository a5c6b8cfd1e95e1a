"""Cluster under test: real processes with certificates, on networks and disks that can fail.

All waits poll with a deadline.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from neuro.cluster.pki import ca
from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context
from tests.soak import slow_sync
from tests.soak.networks import Network
from tests.support.failure_report import describe_cluster, find_ended
from tests.support.node_process import NodeProcess, clean_environment
from tests.support.program import SOURCES

SMALL_DISK_BYTES = 192 << 20
"""Enough for the log segments, a snapshot and the reserve, but quick to fill."""
SETTLE_S = 60.0
"""How long a healed cluster may take to catch up on a loaded host."""
_BALLAST = "ballast"


class Cluster:
    """Members 1..n of one cluster."""

    def __init__(
        self,
        directory: Path,
        network: Network,
        count: int,
        transport: str,
        *,
        small_disks: bool,
        program: Sequence[str] = SOURCES,
    ) -> None:
        self.network = network
        self.nodes = tuple(range(1, count + 1))
        self.processes: dict[int, NodeProcess] = {}
        self.paused: set[int] = set()
        self.has_small_disks = small_disks
        self._directory = directory
        self._program = program
        self._transport = transport
        self._mounts: list[Path] = []
        authority = directory / "ca"
        ca.init_ca(authority)
        self._tls: dict[int, TlsFiles] = {
            node: ca.issue_node(authority, node, hosts=network.hosts(node)) for node in self.nodes
        }
        self._client_tls = ca.issue_client(authority, "soak")
        self._preload = slow_sync.build_library(directory)

    async def start(self) -> None:
        """Bootstrap the cluster."""
        for node in self.nodes:
            data = self.raft_directory(node)
            data.mkdir(parents=True)
            if self.has_small_disks:
                self._mount(data)
            self.slow_disk(node, 0)
            self.spawn(node)
        await self.wait_for_leader(is_new=True)

    async def close(self) -> None:
        """Kill all members and unmount their disks."""
        for process in self.processes.values():
            process.kill()
            process.wait()
        self._unmount()

    def _unmount(self) -> None:
        for data in self._mounts:
            subprocess.run(["umount", "-l", str(data)], capture_output=True, check=False)
        self._mounts.clear()

    def spawn(self, node: int) -> None:
        """Starts a member, or starts it again."""
        directory = self._home(node)
        tls, (raft, client) = self._tls[node], self.network.binds(node)
        peers = ",".join(
            f"{n}={self.network.address(n)}/{self._client_port(n)}" for n in self.nodes
        )
        words = [
            *("--id", str(node), "--data", str(directory / "data"), "--memory", "8MiB"),
            *("--threads", "1", "--edge", "127.0.0.1:0", "--admin", "127.0.0.1:0"),
            *(
                "--set",
                "log.format=json",
                "--set",
                f"cluster.transport={self._transport}",
                "--peers",
                peers,
            ),
            *(
                "--raft-bind",
                raft,
                "--client-bind",
                client,
                "--set",
                f"cluster.tls_ca_file={tls.ca}",
            ),
            *("--content-bind", raft.rpartition(":")[0] + ":0"),
            *(
                "--set",
                f"cluster.tls_certificate_file={tls.certificate}",
                "--set",
                f"cluster.tls_key_file={tls.key}",
            ),
        ]
        environment = clean_environment()
        if self._preload is not None:
            environment |= slow_sync.make_environment(self._preload, self._sync_control(node))
        with (directory / "log.jsonl").open("ab") as log:
            self.processes[node] = NodeProcess(
                [*self.network.command(node), *self._program, "serve", *words],
                cwd=directory,
                env=environment,
                stdout=subprocess.DEVNULL,
                stderr=log,
            )

    # -- Fault injection

    def is_running(self, node: int) -> bool:
        """Whether the process lives, paused or not."""
        process = self.processes.get(node)
        return process is not None and process.poll() is None

    def kill(self, node: int) -> None:
        """kill -9, and waits for the end."""
        self.paused.discard(node)
        self.processes[node].kill()
        self.processes[node].wait()

    def pause(self, node: int) -> None:
        """Send SIGSTOP: connections stay open but get no responses."""
        self.paused.add(node)
        self.processes[node].send_signal(signal.SIGSTOP)

    def resume(self, node: int) -> None:
        """SIGCONT."""
        self.paused.discard(node)
        self.processes[node].send_signal(signal.SIGCONT)

    def wipe(self, node: int) -> None:
        """Simulate a disk replacement: kill the member and delete its files."""
        self.kill(node)
        for item in self.raft_directory(node).iterdir():
            item.unlink()

    def fill_disk(self, node: int, free_bytes: int) -> None:
        """Leave only `free_bytes` free on a small disk."""
        data = self.raft_directory(node)
        stat = os.statvfs(data)
        size = stat.f_bavail * stat.f_frsize - free_bytes
        if size > 0:
            with (data / _BALLAST).open("ab") as file, contextlib.suppress(OSError):
                os.posix_fallocate(file.fileno(), file.tell(), size)

    def free_disk(self, node: int) -> None:
        """Free the space that `fill_disk` took."""
        (self.raft_directory(node) / _BALLAST).unlink(missing_ok=True)

    def slow_disk(self, node: int, delay_us: int, *, next_errno: int = 0) -> None:
        """Makes each sync take longer; the next one may fail."""
        slow_sync.set_faults(self._sync_control(node), delay_us, next_errno=next_errno)

    @property
    def can_slow_disks(self) -> bool:
        """Whether syncs can be tampered with."""
        return self._preload is not None

    def heal(self) -> None:
        """End all network and disk faults, resume paused members and restart dead ones."""
        self.network.heal()
        for node in self.nodes:
            if self.has_small_disks:
                self.free_disk(node)
            self.slow_disk(node, 0)
            if node in self.paused:
                self.resume(node)
            if not self.is_running(node):
                self.spawn(node)

    # -- Member status

    def client(self, *nodes: int, timeout_ms: int = 5_000) -> Client:
        """A client of these members, or of all."""
        endpoints = [self.network.binds(node)[1] for node in nodes or self.nodes]
        context = make_client_context(self._client_tls)
        return Client(endpoints, timeout_ms=timeout_ms, tls=context)

    async def status(self, node: int) -> dict[str, Any] | None:
        """Return a member's own status, or None if it does not respond."""
        async with self.client(node, timeout_ms=1_000) as client:
            try:
                return await client.call("status")
            except ClientError:
                return None

    async def find_leader(self) -> int:
        """Return the member that claims leadership in the latest term, or 0 if none does."""
        found = [await self.status(node) for node in self.nodes if node not in self.paused]
        leaders = [s for s in found if s is not None and s["role"] == "leader"]
        return max(leaders, key=lambda s: s["term"])["node"] if leaders else 0

    async def wait_for_leader(self, *, is_new: bool = False) -> int:
        """Wait for a leader and return its ID.

        Args:
            is_new: No fault has been injected yet, so no member may have exited.

        Raises:
            AssertionError: A member of a new cluster exited, or the deadline passed.
        """
        deadline_s = time.monotonic() + SETTLE_S
        while time.monotonic() < deadline_s and not (is_new and find_ended(self.processes)):
            if leader := await self.find_leader():
                return leader
            await asyncio.sleep(0.1)
        present = [node for node in self.processes if node not in self.paused]
        statuses = {node: await self.status(node) for node in present}
        logs = {node: self._home(node) / "log.jsonl" for node in self.processes}
        raise AssertionError(f"no leader\n{describe_cluster(self.processes, logs, statuses)}")

    async def wait_until_caught_up(self) -> list[dict[str, Any]]:
        """Wait until all members have applied the same log, check equal states and return statuses."""
        found: list[dict[str, Any] | None] = []
        try:
            async with asyncio.timeout(SETTLE_S):
                while True:
                    found = [await self.status(node) for node in self.nodes]
                    present = [status for status in found if status is not None]
                    is_level = len({status["applied_index"] for status in present}) == 1
                    if len(present) == len(self.nodes) and is_level:
                        return present
                    await asyncio.sleep(0.1)
        except TimeoutError:
            raise AssertionError(f"not level within {SETTLE_S:.0f} s: {found}") from None

    async def wait_until_nearly_caught_up(self) -> None:
        """Wait until all members respond, may vote and are nearly caught up. Writes may continue."""
        async with asyncio.timeout(SETTLE_S):
            while True:
                found = [await self.status(node) for node in self.nodes]
                present = [s for s in found if s is not None and not s["voteless"]]
                applied_indexes = [status["applied_index"] for status in present]
                if (
                    len(applied_indexes) == len(self.nodes)
                    and max(applied_indexes) - min(applied_indexes) < 1_000
                ):
                    return
                await asyncio.sleep(0.1)

    async def wait_until_voting(self, node: int) -> None:
        """Wait until a wiped member has caught up with a leader."""
        found = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SETTLE_S):
                while found is None or found["voteless"]:
                    await asyncio.sleep(0.1)
                    found = await self.status(node)
                return
        raise AssertionError(f"node {node} has no vote {SETTLE_S:.0f} s after its wipe: {found}")

    def log_of(self, node: int) -> str:
        """What a member wrote."""
        return (self._home(node) / "log.jsonl").read_text()

    def raft_directory(self, node: int) -> Path:
        """Where a member keeps its log and snapshots."""
        return self._home(node) / "data" / "raft"

    def _home(self, node: int) -> Path:
        return self._directory / f"node-{node}"

    def _sync_control(self, node: int) -> Path:
        return self._home(node) / "sync-control"

    def _client_port(self, node: int) -> str:
        return self.network.binds(node)[1].rpartition(":")[2]

    def _mount(self, directory: Path) -> None:
        words = ["mount", "-t", "tmpfs", "-o", f"size={SMALL_DISK_BYTES}", "soak", str(directory)]
        subprocess.run(words, check=True, capture_output=True)
        self._mounts.append(directory)


def can_mount(directory: Path) -> str:
    """Empty when small disks can be made here, else why not."""
    probe = directory / "probe"
    probe.mkdir()
    words = ["mount", "-t", "tmpfs", "-o", "size=1m", "probe", str(probe)]
    if os.geteuid() != 0:
        return "mounting needs root"
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode == 0:
        subprocess.run(["umount", str(probe)], check=False)
    return done.stderr.strip()
