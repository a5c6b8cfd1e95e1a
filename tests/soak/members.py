"""The cluster of the KV soak: members with certificates, on networks and disks that can fail."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

from neuro.kvstore.client_protocol.errors import ClientError
from tests.soak import slow_sync
from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.networks import NamespaceNetwork, Network
from tests.support.node_process import DEADLINE_S
from tests.support.program import SOURCES
from tests.support.raft_members import wait_for_leader

SMALL_DISK_BYTES = 192 << 20
"""Enough for the log segments, a snapshot and the reserve, but quick to fill."""
_BALLAST = "ballast"
_SYNC_CONTROL = Path("sync-control")
"""Relative to a member's working directory."""


@contextlib.asynccontextmanager
async def run_members(
    directory: Path,
    network: Network,
    *,
    count: int = 3,
    transport: str = "tcp",
    control_plane: str = "raft",
    small_disks: bool = False,
    slow_disks: bool = False,
    program: Sequence[str] = SOURCES,
) -> AsyncIterator[Cluster]:
    """Yield a cluster that has a leader. Closes `network` afterwards."""
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(network.close)
        launcher: tuple[str, ...] = ()
        if slow_disks and (library := slow_sync.build_library(directory)):
            variables = slow_sync.make_environment(library, _SYNC_CONTROL)
            launcher = ("env", *map("=".join, variables.items()))
        options: dict[str, Any] = {"memory": "8MiB", "launcher": launcher, "program": program}
        host = network.clients_address if isinstance(network, NamespaceNetwork) else "127.0.0.1"
        syncs = "--unsafe-no-fsync=false"  # One of the faults kills etcd.
        options["etcd"] = enter_etcd(stack, directory, control_plane, syncs, host=host)
        args = ("--insecure",) if options["etcd"] else ()  # This etcd has no certificate.
        cluster = Cluster(
            directory,
            *args,
            count=count,
            network=network,
            transport=transport,
            has_tls=True,
            **options,
        )
        stack.enter_context(cluster)
        for node in cluster.ids:
            (data := get_raft_directory(cluster, node)).mkdir(parents=True)
            if small_disks:
                _mount_small_disk(data)
                stack.callback(subprocess.call, ["umount", "-l", str(data)])
            set_sync_faults(cluster, node, 0)
            cluster.spawn(node)
        await (wait_until_served if cluster.etcd else wait_for_leader)(cluster)
        yield cluster


async def wait_until_served(cluster: Cluster) -> None:
    """Wait for a linearizable write and read through each member."""
    async with asyncio.timeout(DEADLINE_S):
        for node in cluster.ids:
            while True:
                async with cluster.client(node, timeout_ms=2_000) as client:
                    try:
                        await client.call("put", key=f"served/{node}", value=b"1")
                        await client.call("get", key=f"served/{node}")
                        break
                    except ClientError:
                        await asyncio.sleep(0.1)


def _mount_small_disk(directory: Path) -> None:
    command = ["mount", "-t", "tmpfs", "-o", f"size={SMALL_DISK_BYTES}", "soak", str(directory)]
    subprocess.run(command, check=True, capture_output=True)


def get_raft_directory(cluster: Cluster, node: int) -> Path:
    """Return the directory of a member's log and snapshots."""
    return cluster.directory / str(node) / "data" / "raft"


def has_small_disks(cluster: Cluster) -> bool:
    return get_raft_directory(cluster, 1).is_mount()


def has_slow_disks(cluster: Cluster) -> bool:
    return (cluster.directory / "slow_sync.so").exists()


def wipe(cluster: Cluster, node: int) -> None:
    """Simulate a disk replacement: kill the member and delete its files."""
    cluster.kill(node)
    for item in get_raft_directory(cluster, node).iterdir():
        item.unlink()


def fill_disk(cluster: Cluster, node: int, free_bytes: int) -> None:
    """Leave only `free_bytes` free on a small disk."""
    data = get_raft_directory(cluster, node)
    stat = os.statvfs(data)
    size = stat.f_bavail * stat.f_frsize - free_bytes
    if size > 0:
        with (data / _BALLAST).open("ab") as file, contextlib.suppress(OSError):
            os.posix_fallocate(file.fileno(), file.tell(), size)


def free_disk(cluster: Cluster, node: int) -> None:
    """Free the space that `fill_disk` took."""
    (get_raft_directory(cluster, node) / _BALLAST).unlink(missing_ok=True)


def set_sync_faults(cluster: Cluster, node: int, delay_us: int, *, next_errno: int = 0) -> None:
    """Delay each sync of a member, and fail the next one unless `next_errno` is 0."""
    control = cluster.make_directory(node) / _SYNC_CONTROL
    slow_sync.set_faults(control, delay_us, next_errno=next_errno)


def heal(cluster: Cluster) -> None:
    """End all network and disk faults, resume paused members and restart dead ones."""
    cluster.network.heal()
    for node in cluster.ids:
        free_disk(cluster, node)
        set_sync_faults(cluster, node, 0)
        if node in cluster.nodes and cluster.nodes[node].process.poll() is None:
            cluster.nodes[node].signal(signal.SIGCONT)
        else:
            cluster.spawn(node)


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
