"""Starts 100 members at once on an etcd with authentication and a tenth of a core, then restarts it.

Both times, all members must log in, hold a lease, have current state and receive a purge. A member
is the control plane of a node with its own sockets. All members run in this process.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import logging
import multiprocessing
import os
import re
import signal
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

import uvloop

from bench.cpu_time import process_clock
from neuro.cluster.lifecycle.etcd_control_plane import EtcdControlPlane
from neuro.config import load_config
from neuro.engine.cache.purge_rule import Purge, Selector, SelectorKind
from neuro.errors import NeuroCacheError
from neuro.util.fd_limits import raise_limit
from neuro.util.tasks import wait_until
from tests.support.etcd_server import PASSWORD, USER, EtcdServer

DEFAULT_ELECTION = ("--heartbeat-interval", "100", "--election-timeout", "1000")
SLICE_S = 0.01
READY_S = 900
STABLE_S = 30
"""How long all members must stay ready: three times the lease."""
LAG_S_MAX = 15
REPORT_S = 10
FILES_PER_MEMBER = 100


def read_cpu_s(pid: int) -> float:
    return time.clock_gettime(process_clock(pid))


def throttle(pid: int, cpu_share: float) -> None:
    """Stop a process after each time slice, until it has used only its share of a core."""
    while True:
        began_s = time.monotonic()
        began_cpu_s = read_cpu_s(pid)
        os.kill(pid, signal.SIGCONT)
        time.sleep(SLICE_S)
        os.kill(pid, signal.SIGSTOP)
        used_s = read_cpu_s(pid) - began_cpu_s
        time.sleep(max(0, began_s + used_s / cpu_share - time.monotonic()))


@contextlib.contextmanager
def limit_cpu(etcd: EtcdServer, cpu_share: float) -> Iterator[None]:
    process = multiprocessing.get_context("spawn").Process(
        target=throttle, args=(etcd.pid, cpu_share)
    )
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()
        etcd.resume()


def count_logins(etcd: EtcdServer) -> int:
    with urllib.request.urlopen(f"http://{etcd.address}/metrics") as response:
        metrics = response.read().decode()
    pattern = r'grpc_server_started_total\{grpc_method="Authenticate".* (\d+)'
    return sum(map(int, re.findall(pattern, metrics)))


def is_ready(member: EtcdControlPlane, member_count: int) -> bool:
    plane = member.plane
    lag_s = asyncio.get_running_loop().time() - plane.purges.synced_at_s
    has_all_leases = len(plane.list_leases()) == member_count
    return has_all_leases and lag_s < LAG_S_MAX and not member.find_faults()


async def wait_until_ready(members: Sequence[EtcdControlPlane]) -> int:
    """Return after how many seconds all members were ready and then stayed so."""
    began_s = time.monotonic()
    unready_at_s = 0
    while (passed_s := round(time.monotonic() - began_s)) < unready_at_s + STABLE_S:
        assert passed_s < READY_S, "the overload does not end"
        ready_count = sum(is_ready(member, len(members)) for member in members)
        if ready_count < len(members):
            unready_at_s = passed_s
        if passed_s % REPORT_S == 0:
            following_count = sum(member.describe()["following"] for member in members)
            lease_count = max(len(member.list_members()) for member in members)
            counts = f"{following_count} watching, {lease_count} leases, {ready_count} ready"
            print(f"{passed_s:4} s: {counts}", flush=True)
        await asyncio.sleep(1)
    return unready_at_s + 1


async def check_purge(members: Sequence[EtcdControlPlane]) -> None:
    purge = Purge(0, 0, False, "soak", (Selector(SelectorKind.TAG, b"tag"),))
    sequence = 0
    async with asyncio.timeout(STABLE_S):
        while not sequence:
            with contextlib.suppress(NeuroCacheError):
                sequence = await members[0].plane.purges.append(purge)
    logs = [member.plane.purges for member in members]
    await wait_until(lambda: all(log.last_sequence >= sequence for log in logs), LAG_S_MAX)
    assert all(log.last_sequence >= sequence for log in logs), "a member has missed a purge"


async def run_phase(
    name: str, etcd: EtcdServer, members: Sequence[EtcdControlPlane], cpu_share: float
) -> None:
    """Let the paused etcd run with the limit, until the members work."""
    with limit_cpu(etcd, cpu_share):
        began_s = time.monotonic()
        began_cpu_s = read_cpu_s(etcd.pid)
        ready_s = await wait_until_ready(members)
        await check_purge(members)
        used_share = (read_cpu_s(etcd.pid) - began_cpu_s) / (time.monotonic() - began_s)
    login_count = count_logins(etcd)
    print(
        f"{name}: {len(members)} members were ready after {ready_s} s and {login_count} logins; "
        f"etcd used {used_share:.1%} of a core",
        flush=True,
    )


async def run(directory: Path, etcd: EtcdServer, member_count: int, cpu_share: float) -> None:
    password_file = directory / "password"
    password_file.touch(0o600)
    password_file.write_text(PASSWORD)
    flags = dict.fromkeys(("--raft-bind", "--client-bind"), "127.0.0.1:0")
    flags["cluster.control_plane"] = etcd.url
    flags["etcd.user"] = USER
    flags["etcd.password_file"] = str(password_file)
    async with contextlib.AsyncExitStack() as stack:
        etcd.pause()  # No member may log in before the limit applies.
        members = []
        for node in range(1, member_count + 1):
            config = load_config(flags | {"--id": str(node)}, {}).config
            members.append(await stack.enter_async_context(EtcdControlPlane(config)))
        await run_phase("start", etcd, members, cpu_share)
        etcd.kill()
        etcd.start()  # This blocks the members too.
        etcd.pause()
        await run_phase("restart of etcd", etcd, members, cpu_share)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--members", type=int, default=100)
    parser.add_argument("--cpu-share", type=float, default=0.1, help="etcd's share of one core")
    arguments = parser.parse_args()
    logging.disable(logging.WARNING)  # Each member logs each of its errors.
    raise_limit(FILES_PER_MEMBER * arguments.members)
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        etcd = EtcdServer(directory / "etcd", *DEFAULT_ELECTION)
        stack.callback(etcd.kill)
        etcd.start()
        etcd.enable_authentication()
        uvloop.run(run(directory, etcd, arguments.members, arguments.cpu_share))


if __name__ == "__main__":
    main()
