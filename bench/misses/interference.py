"""Measures how misses affect other traffic.

One scenario measures hit latency during a flood of misses. The other measures one site while many
clients wait for another site's slow origin. Each returns its errors and its missed targets. The
target is at most twice the latency without interference.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import resource
import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final, TypeVar

from bench.hits.load import fetch
from bench.hits.servers import START_TIMEOUT_S, Origin
from bench.misses import miss_types
from bench.misses.servers import BODY_BYTES, NeuroCache, Node, start
from neuro.util.fd_limits import ORIGIN_DIVISOR
from neuro.util.linux_process import find_worker_pid

if TYPE_CHECKING:
    import argparse
    from collections.abc import Awaitable, Iterable

    from bench.hits.servers import Server

T = TypeVar("T")
PROBE_CONNECTIONS: Final = 4
PROBES_PER_S: Final = 100
"""Rate per connection: the highest that the timer of h2load supports."""
RATIO_MAX: Final = 2.0
HEARTBEAT_S: Final = 0.1
"""The KV store's heartbeat interval, which is also a bucket bound of the event loop lag histogram.
"""
CONNECTING_MAX: Final = 200  # Concurrent connects, limited to avoid SYN queue overflow.
LATE_S: Final = 120.0
"""A client times out this long after the origin's delay has passed."""
SLOW_HOST: Final = "slow.test"
_LIMITS: Final = (
    "--set=edge.connections_max=65536",
    "--set=edge.requests_in_flight_max=16384",
    "--set=origin.connections_max=16384",
)


def probe(node: Node, path: str, seconds: float) -> list[int]:
    """Request one URL at a fixed rate from the last core, and return latencies in microseconds.

    It uses real-time priority if permitted, so that it does not measure its own scheduling delay.

    Raises:
        RuntimeError: A response was missing or did not have status 200.
    """
    log, count = node.folder / "probe.log", PROBE_CONNECTIONS * int(PROBES_PER_S * seconds)
    log.write_text("")
    command = [
        "taskset", "-c", str(max(os.sched_getaffinity(0))), "h2load", "--h1", f"-n{count}",
        f"-c{PROBE_CONNECTIONS}", f"--rps={PROBES_PER_S}", f"-N{LATE_S:.0f}", f"--log-file={log}",
        f"http://127.0.0.1:{node.port}{path}",
    ]  # fmt: skip
    with (
        subprocess.Popen(command, stdout=subprocess.DEVNULL) as load,
        contextlib.suppress(PermissionError),
    ):
        os.sched_setscheduler(load.pid, os.SCHED_RR, os.sched_param(1))
    rows = [line.split() for line in log.read_text().splitlines()]
    latencies = [int(latency) for _, status, latency in rows if status == "200"]
    if len(latencies) != count:
        raise RuntimeError(f"{len(latencies)} of {count} requests for {path} succeeded")
    return latencies


def compare_latencies(title: str, alone: list[int], beside: list[int]) -> list[str]:
    """Print p50 and p99 with and without interference, and return those that more than doubled."""
    missed = []
    for percent in (50, 99):
        calm, busy = (sorted(each)[len(each) * percent // 100] for each in (alone, beside))
        text = f"{title}: p{percent} {busy:,} us, idle {calm:,} us (x{busy / calm:.2f})"
        print(text)
        if busy > RATIO_MAX * calm:
            missed.append(text)
    return missed


def start_cluster(options: argparse.Namespace, origin: Server, stack: contextlib.ExitStack) -> Node:
    """Start a cluster and return its leader, which has the server cores to itself.

    The other nodes share the load generator's core.
    """
    nodes = [
        NeuroCache(
            origin.folder.parent / f"node-{number}", origin.port, (), options.core,
            binary=options.program, threads=options.threads, number=number,
        )
        for number in range(1, options.nodes + 1)
    ]  # fmt: skip
    peers = ",".join(f"{node.number}=127.0.0.1:{node.raft_port}" for node in nodes)
    for node in nodes:
        node.extra_args = ("--peers", peers) if len(nodes) > 1 else ()
    start(stack, *nodes)
    deadline, leaders = time.monotonic() + START_TIMEOUT_S, list[Node]()
    while not leaders:
        if time.monotonic() > deadline:
            raise RuntimeError("the nodes have elected no leader")
        time.sleep(0.1)
        with contextlib.suppress(ConnectionError):  # The admin port opens after the edge port.
            metrics = [node.read_metrics() for node in nodes]
            if all(each.get("store_ready") for each in metrics):
                leaders = [node for node in nodes if node.number == metrics[0]["store_leader"]]
    for node in nodes:
        if node is not leaders[0]:
            words = ["taskset", "-apc", str(origin.core), str(find_worker_pid(node.pid))]
            subprocess.run(words, capture_output=True, check=False)
    return leaders[0]


def read_stability(node: Node) -> tuple[float, float]:
    """Return the Raft term and the number of event loop delays longer than a heartbeat."""
    metrics = node.read_metrics()
    in_time = metrics[f'event_loop_lag_seconds_bucket{{le="{HEARTBEAT_S}"}}']
    return metrics["store_term"], metrics["event_loop_lag_seconds_count"] - in_time


def flood(
    options: argparse.Namespace, origin: Server, stack: contextlib.ExitStack
) -> tuple[list[str], list[str]]:
    """Measure fixed-rate hits, alternately alone and during a maximum-rate flood of misses."""
    node = start_cluster(options, origin, stack)
    hit, probe_s = "/new/hit", 0.1 if options.tiny else options.seconds
    errors, missed = [], []
    for name in options.columns or ("page", "new"):
        column, alone, beside, runs = miss_types.COLUMNS[name], [], [], []
        miss_types.send_requests(
            node,
            column,
            miss_types.make_path(column),
            miss_types.COUNTED_S,
            miss_types.FEW,
            origin.core,
        )
        before = read_stability(node)
        for _ in range(options.rounds):
            fetch(node.port, hit)
            alone += probe(node, hit, probe_s)
            path = miss_types.make_path(column)
            length = (
                (miss_types.COUNTED_S, miss_types.FEW) if options.tiny else (options.seconds, 0)
            )
            with ThreadPoolExecutor() as pool:
                misses = pool.submit(miss_types.measure, node, origin, column, path, *length)
                beside += probe(node, hit, probe_s)
            runs.append(misses.result())
        term, late = read_stability(node)
        rate = sum(run.load.requests_per_s for run in runs) / len(runs)
        title = f"hits during {rate:,.0f}/s of `{name}`"
        missed += compare_latencies(title, alone, beside)
        text = (
            f"{title}: {term - before[0]:.0f} elections among {options.nodes} nodes, "
            f"{late - before[1]:.0f} times late by a heartbeat"
        )
        print(text)
        missed += [text] * ((term, late) != before)
        errors += [f"{name}: {text}" for run in runs for text in run.list_errors()]
    return errors, missed


class SlowClients:
    """The clients of the slow site, each with its own connection, address and URL."""

    def __init__(self, port: int, delay_s: float) -> None:
        self._port, self._delay_ms = port, int(delay_s * 1_000)
        self._gate = asyncio.Semaphore(CONNECTING_MAX)
        self._writers: list[asyncio.StreamWriter] = []

    async def _request(self, number: int, path: str, delay_ms: int) -> asyncio.StreamReader:
        address = (f"127.1.{number // 250}.{number % 250 + 1}", 0)
        async with self._gate:
            reader, writer = await asyncio.open_connection(
                "127.0.0.1", self._port, local_addr=address
            )
        self._writers.append(writer)
        target = f"{path}?delay={delay_ms}&client={number}"
        writer.write(f"GET {target} HTTP/1.1\r\nHost: {SLOW_HOST}\r\n\r\n".encode())
        return reader

    async def listen(self, number: int) -> asyncio.StreamReader:
        """Open an event stream, and return its reader after the first event."""
        reader = await self._request(number, "/events", self._delay_ms // 2)
        await _read_good_head(reader)
        await read_event_after(reader, 0)
        return reader

    async def wait(self, number: int) -> float:
        """Request a slow page, and return the seconds until it was complete."""
        reader = await self._request(number, f"/{BODY_BYTES}", self._delay_ms)
        started_s = time.monotonic()
        await _read_good_head(reader)
        if await reader.readexactly(BODY_BYTES) != b"x" * BODY_BYTES:
            raise ValueError("wrong bytes")
        return time.monotonic() - started_s

    def close(self) -> None:
        """Close all client connections."""
        for writer in self._writers:
            writer.transport.abort()


async def _read_good_head(reader: asyncio.StreamReader) -> None:
    head = await reader.readuntil(b"\r\n\r\n")
    if not head.startswith(b"HTTP/1.1 200 "):
        raise ValueError(head.partition(b"\r\n")[0])


async def read_event_after(reader: asyncio.StreamReader, after_ns: int) -> None:
    """Read until an event arrives that the origin sent after `after_ns`."""
    while True:
        found = re.search(rb"data: (\d+)", await reader.readuntil(b"\n\n"))
        if found and int(found[1]) > after_ns:
            return


async def _settle(tasks: Iterable[Awaitable[T]], timeout_s: float, failures: list[str]) -> list[T]:
    """Return the results of the tasks that succeed in time, and append the errors of the others."""
    timed = (asyncio.wait_for(task, timeout_s) for task in tasks)
    ends = await asyncio.gather(*timed, return_exceptions=True)
    errors = Counter(repr(end) for end in ends if isinstance(end, BaseException))
    failures += [f"{count} clients: {text}" for text, count in errors.items()]
    return [end for end in ends if not isinstance(end, BaseException)]


async def _run_slow_clients(node: Node, count: int, delay_s: float) -> tuple[list[str], list[str]]:
    errors: list[str] = []
    page, timeout_s = "/page/other", delay_s + LATE_S
    fetch(node.port, page)
    alone = probe(node, page, delay_s / 2)
    with contextlib.closing(SlowClients(node.port, delay_s)) as slow_clients:
        streams = await _settle(map(slow_clients.listen, range(count)), timeout_s, errors)
        waits, beside = await asyncio.gather(
            _settle(map(slow_clients.wait, range(count, 2 * count)), timeout_s, errors),
            # Covers both the clients' arrival and their departure.
            asyncio.to_thread(probe, node, page, delay_s * 1.2),
        )
        now_ns = time.monotonic_ns()
        alive = await _settle(
            (read_event_after(stream, now_ns) for stream in streams), timeout_s, errors
        )
    longest_s = max(waits, default=0)
    text = (
        f"{len(waits):,} of {count:,} clients served, the slowest after {longest_s:.1f} s "
        f"(the origin takes {delay_s:g} s); {len(alive):,} of {count:,} event streams continued"
    )
    print(text)
    # Some clients were queued for an origin connection.
    missed = [text] * (longest_s >= RATIO_MAX * delay_s)
    return errors, missed + compare_latencies("concurrent requests to another site", alone, beside)


def waiting(
    options: argparse.Namespace, origin: Server, stack: contextlib.ExitStack
) -> tuple[list[str], list[str]]:
    """Measure one site while clients and event streams wait on another site's slow origin.

    Raises:
        SystemExit: The open file limit is too low.
    """
    count, delay_s = (20, 0.2) if options.tiny else (options.clients, options.delay)
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files < count * ORIGIN_DIVISOR:
        raise SystemExit(
            f"a node needs {count * ORIGIN_DIVISOR} files for {count} connections to an origin\n"
            f"raise `ulimit -Hn`, or give `--clients {files // ORIGIN_DIVISOR}`"
        )
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    slow = Origin(origin.folder.parent / "slow", 0, (), origin.core)
    node = NeuroCache(
        origin.folder.parent / "node", origin.port, (), options.core,
        binary=options.program, threads=options.threads, extra_args=_LIMITS,
        config=f'[[site]]\nhosts = ["{SLOW_HOST}"]\norigins = ["http://127.0.0.1:{slow.port}"]\n',
    )  # fmt: skip
    start(stack, slow, node)
    return asyncio.run(_run_slow_clients(node, count, delay_s))
