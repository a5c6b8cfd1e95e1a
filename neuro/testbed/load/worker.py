"""Load generator worker for HTTP/1.1 and KV store requests, on uvloop and httptools.

It reads a msgpack job from stdin and writes JSON lines to stdout. It runs in its own process, so
that the parent's interpreter and garbage collector do not disturb the measurement.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final, TextIO, cast

import httptools
import msgpack

from neuro.framing import HEADER_BYTES
from neuro.testbed.load.stats import NodeStats

if TYPE_CHECKING:
    from collections.abc import Callable

_PROGRESS_S: Final = 0.25
_RECONNECT_S: Final = 0.1


@dataclass(frozen=True)
class Job:
    """The load that one worker generates."""

    ports: list[int]
    """Loopback ports. Connections are assigned to them in rotation."""
    requests: list[bytes]
    order: list[int]
    """Indices into `requests`."""
    duration_s: float
    connections: int = 1
    is_looping: bool = False
    marker: bytes = b""
    """Bytes that a successful response frame contains. Empty for HTTP."""
    timeout_s: float = 10.0
    rate_per_s: float = 0.0
    """Request k is due at `k / rate_per_s`. With 0, it is due when a connection is free."""
    warm_s: float = 0.0
    """Initial period that is excluded from the results."""


@dataclass(frozen=True)
class JobResult:
    """The measurements of one worker."""

    targets: list[NodeStats]
    """Statistics for each of the job's ports."""
    unsent: int
    """Requests that were due, but for which no connection became free."""
    elapsed_s: float
    utilization: float
    """Share of the time, 0 to 1, in which the worker was running or waiting for a CPU."""


class _Connection(asyncio.Protocol):
    """A connection with at most one request in flight."""

    transport: asyncio.Transport

    def __init__(self, marker: bytes) -> None:
        self._marker = marker
        self._parser = httptools.HttpResponseParser(self)
        self._result: asyncio.Future[str] | None = None
        self._frame = bytearray()
        self._status = 0
        self.is_hit = False
        self.body_bytes = 0
        self.sent_s = 0.0

    def send(self, request: bytes) -> asyncio.Future[str]:
        """Send a request. The future's result is the kind of failure, or empty on success."""
        self.is_hit, self.body_bytes, self._status = False, 0, 0
        self._result = asyncio.get_running_loop().create_future()
        self.sent_s = time.monotonic()
        self.transport.write(request)
        return self._result

    def finish(self, failure: str) -> None:
        """Complete the request in flight, if any. Close the connection if it cannot be reused."""
        if self._result is not None and not self._result.done():
            self._result.set_result(failure)
            if failure not in ("", "status"):
                self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def connection_lost(self, _: Exception | None) -> None:
        self.finish("broken")

    def data_received(self, data: bytes) -> None:
        if self._marker:
            self._read_frame(data)
            return
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError, httptools.HttpParserUpgrade:
            self.finish("invalid")
        if self._status >= 200:  # An interim response, such as 103, does not end the request.
            self.finish("status" if self._status >= 400 else "")

    def _read_frame(self, data: bytes) -> None:
        self._frame += data
        size = int.from_bytes(self._frame[:HEADER_BYTES], "big")
        if len(self._frame) >= HEADER_BYTES + size:
            self.body_bytes = size
            self.finish("" if self._marker in self._frame else "status")
            self._frame.clear()

    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() == b"cache-status":
            self.is_hit = b"; hit" in value.rpartition(b",")[2]

    def on_body(self, data: bytes) -> None:
        self.body_bytes += len(data)

    def on_message_complete(self) -> None:
        self._status = self._parser.get_status_code()
        if not self._parser.should_keep_alive():
            self.transport.close()


class Worker:
    """One run of a job. Its schedule starts when it is created."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self._targets = [NodeStats(0) for _ in job.ports]
        self._connections: dict[int, _Connection] = {}
        self._start_s = time.monotonic()
        self._warm_until_s = self._start_s + job.warm_s
        self._end_s = self._warm_until_s + job.duration_s
        self._requests = itertools.cycle(job.order) if job.is_looping else iter(job.order)
        self._taken = self._sent = 0

    async def run(self, on_progress: Callable[[int, int], None] = lambda *_: None) -> JobResult:
        """Send the requests, and pass the response and failure counts to `on_progress`."""
        job, busy_before_s = self._job, _read_busy_time_s()
        clients = asyncio.gather(*map(self._run_client, range(job.connections)))
        while not clients.done():
            await asyncio.wait([clients], timeout=_PROGRESS_S)
            for connection in self._connections.values():
                if time.monotonic() - connection.sent_s > job.timeout_s:
                    connection.finish("timeout")
            responses = sum(stats.responses for stats in self._targets)
            on_progress(responses, sum(stats.errors for stats in self._targets))
        await clients
        due = int(job.rate_per_s * (job.warm_s + job.duration_s))
        if not job.is_looping:
            due = min(due, len(job.order))
        now_s = time.monotonic()
        return JobResult(
            self._targets,
            unsent=max(0, due - self._sent),
            elapsed_s=max(0.0, now_s - self._warm_until_s),
            utilization=min(1.0, (_read_busy_time_s() - busy_before_s) / (now_s - self._start_s)),
        )

    async def _run_client(self, number: int) -> None:
        job, stats = self._job, self._targets[number % len(self._targets)]
        # At a fixed rate, overdue requests are still sent after the end, for up to one timeout.
        deadline_s = self._end_s + (job.timeout_s if job.rate_per_s else 0.0)
        connection = await self._connect(number)
        while connection and (now_s := time.monotonic()) < deadline_s:
            if (index := next(self._requests, None)) is None:
                break
            due_s = self._start_s + self._taken / job.rate_per_s if job.rate_per_s else now_s
            self._taken += 1
            if due_s >= self._end_s:
                break
            is_measured = due_s >= self._warm_until_s
            if due_s > now_s:
                await asyncio.sleep(due_s - now_s)
                due_s = time.monotonic()  # Timers are up to 1 ms off, which is not server latency.
            if connection.transport.is_closing():
                connection = await self._connect(number)
                if connection is None:
                    break
            self._sent += 1
            failure = await connection.send(job.requests[index])
            if is_measured and failure:
                stats.failed[failure] = stats.failed.get(failure, 0) + 1
            elif is_measured:
                stats.responses += 1
                stats.hits += connection.is_hit
                stats.bytes += connection.body_bytes
                stats.latency.record(int((time.monotonic() - due_s) * 1e9))
        if connection:
            connection.transport.abort()

    async def _connect(self, number: int) -> _Connection | None:
        """Open the connection of client `number`. Return None if that fails until the run ends."""
        job, target = self._job, number % len(self._targets)
        while True:
            with contextlib.suppress(OSError):
                async with asyncio.timeout(job.timeout_s):
                    transport, connection = await asyncio.get_running_loop().create_connection(
                        lambda: _Connection(job.marker), "127.0.0.1", job.ports[target]
                    )
                if not transport.is_closing():
                    self._connections[number] = connection
                    return connection
            self._targets[target].refused_connections += 1
            is_exhausted = not job.is_looping and self._taken == len(job.order)
            if is_exhausted or time.monotonic() >= self._end_s:
                return None
            await asyncio.sleep(_RECONNECT_S)


def _read_busy_time_s() -> float:
    """Return the time that this thread has spent running or, if known, waiting for a CPU."""
    waited_ns = 0
    with contextlib.suppress(OSError):
        waited_ns = int(Path("/proc/thread-self/schedstat").read_text().split()[1])
    return time.thread_time() + waited_ns / 1e9


async def run_job(source: BinaryIO, target: TextIO) -> None:
    """Run the job read from `source`, and write its progress and result to `target`."""

    def emit(**document: object) -> None:
        target.write(json.dumps(document) + "\n")
        target.flush()

    worker = Worker(Job(**msgpack.unpackb(source.read())))
    result = await worker.run(lambda responses, failed: emit(responses=responses, failed=failed))
    emit(stats=asdict(result))
