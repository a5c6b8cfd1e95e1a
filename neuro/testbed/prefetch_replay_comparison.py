"""Replays an access log through two real nodes, to compare prediction on and off.

Each logged client gets its own loopback address, one of several browser profiles and usually
analytics cookies. Time is compressed, and TTLs are scaled to match. The demo origin serves gzip
bodies of the logged sizes and supports revalidation. The first part of the log is warm-up, and only
the rest is measured.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
import zlib
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from neuro.learning.prefetch.predictors.access_log_parser import AccessLogReader
from neuro.testbed.cluster import running_cluster
from neuro.testbed.demo_origin import STATS_PATH
from neuro.testbed.errors import LocalClusterError
from neuro.testbed.http_client import fetch_json

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from neuro.testbed.cluster import LocalCluster

TTL_S_MIN: Final = 30
"""Shortest TTL after time compression, at the default speed.

A node counts TTLs in whole seconds and refreshes an object 1 to 2 s before it expires. At twice
this speed, the hit ratio on a public log was 5 percentage points lower than in real time.
"""
LATE_S_MAX: Final = 1.0
"""Maximum p99 scheduling delay. Above it, the host is too busy for TTLs to be simulated accurately.
"""
CLIENTS_MAX: Final = 250 * 250 * 250
REQUESTS_MAX: Final = 1_000_000
_SUCCESS_STATUSES: Final = frozenset((200, 206, 304))
_TIMEOUT_S: Final = 60.0
_OPEN_MAX: Final = 400
_BROWSERS: Final = (
    ("(X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0", "gzip, deflate, br, zstd"),
    ("(iPhone; CPU iPhone OS 18_5 like Mac OS X) Version/18.5 Safari/604.1", "gzip, deflate, br"),
    ("(Windows NT 10.0; Trident/7.0; rv:11.0) like Gecko", "gzip, deflate"),
)
_ONE_WITHOUT_COOKIES_IN: Final = 5


@dataclass(frozen=True)
class ReplayOptions:
    """Settings for a log replay. `ttl_s` is in log time, before compression."""

    ttl_s: float = 300.0
    latency_ms: int = 100
    speed: float = 0.0
    """Speedup relative to the log; 0 selects the fastest that `TTL_S_MIN` allows."""
    warm_percent: int = 70
    limit: int = REQUESTS_MAX
    memory: str = "64MiB"

    @property
    def pace(self) -> float:
        """The effective replay speedup, rounded to an integer of at least 1."""
        return float(max(1, round(self.speed or self.ttl_s / TTL_S_MIN)))


@dataclass(frozen=True, slots=True)
class ScheduledRequest:
    """One scheduled request. `at_s` is its offset from the start of the replay."""

    at_s: float
    client: str
    target: str
    size_bytes: int


@dataclass
class ReplayResult:
    """Client, origin and prefetch statistics for one of the two nodes in a replay."""

    prediction: str
    requests: int = 0
    hits: int = 0
    bytes: int = 0
    hit_bytes: int = 0
    errors: int = 0
    latencies_ms: list[float] = field(default_factory=list, repr=False)
    origin: dict[str, int] = field(default_factory=dict)
    outcomes: dict[str, int] = field(default_factory=dict)

    def to_document(self) -> dict[str, Any]:
        """Return hit ratios, latency percentiles and prefetch precision as a JSON-serializable
        dict.
        """
        ordered = sorted(self.latencies_ms) or [0.0]
        fetched, wasted = self.outcomes.get("fetched", 0), self.outcomes.get("wasted", 0)
        used = self.outcomes.get("used", 0)
        return {
            "prediction": self.prediction,
            "requests": self.requests,
            "hit_ratio": self.hits / max(1, self.requests),
            "byte_hit_ratio": self.hit_bytes / max(1, self.bytes),
            "origin_requests": self.origin.get("requests", 0),
            "origin_bytes": self.origin.get("body_bytes", 0),
            **{
                f"p{percent}_ms": round(ordered[(len(ordered) - 1) * percent // 100], 2)
                for percent in (50, 90, 99)
            },
            "prefetched": fetched,
            "precision": used / max(1, used + wasted),
            "wasted_bytes_ratio": self.outcomes.get("wasted_bytes", 0) / max(1, self.bytes),
            "errors": self.errors,
        }


def plan_replay(file: Path, options: ReplayOptions) -> list[ScheduledRequest]:
    """Read an access log, and return its requests in time order, scheduled from time 0.

    Raises:
        LocalClusterError: The log is unreadable or has no successful GET requests.
    """
    try:
        with file.open("rb") as stream:
            found = [
                record
                for record in AccessLogReader(stream)
                if record.method == "GET"
                and record.status in _SUCCESS_STATUSES
                and record.url.startswith("/")
            ]
    except OSError as error:
        raise LocalClusterError(f"cannot read `{file}`: {error.strerror}") from error
    if not found:
        raise LocalClusterError(
            f"no requests found in `{file}`", hint="use a Common, Combined or JSON access log"
        )
    found.sort(key=lambda record: record.time_s)
    found = found[: min(options.limit, REQUESTS_MAX)]
    sizes: dict[str, int] = {}
    seconds: dict[float, int] = {}
    for record in found:
        sizes[record.url] = max(sizes.get(record.url, 1), record.size_bytes)
        seconds[record.time_s] = seconds.get(record.time_s, 0) + 1
    ttl_s = max(1, round(options.ttl_s / options.pace))
    clients: dict[str, str] = {}
    begun: dict[float, int] = {}
    planned = []
    for record in found:
        client = clients.setdefault(record.client, _address(len(clients)))
        # Logs have 1 s resolution, so spread each second's requests evenly over that second.
        position = begun.get(record.time_s, 0)
        begun[record.time_s] = position + 1
        at_s = record.time_s - found[0].time_s + position / seconds[record.time_s]
        target = quote(record.url, safe="/?&=%:+,;@!$'()*~.-_", encoding="latin-1")
        target += "&" if "?" in target else "?"
        target += f"bytes={sizes[record.url]}&ttl={ttl_s}&delay={options.latency_ms}&gzip=1"
        planned.append(ScheduledRequest(at_s / options.pace, client, target, sizes[record.url]))
    return planned


def replay(
    planned: list[ScheduledRequest],
    options: ReplayOptions,
    directory: Path,
    on_progress: Callable[[int, int], None] = lambda *_: None,
) -> tuple[list[ReplayResult], float]:
    """Replay the requests against two nodes at once, one without prediction and one with it.

    Returns:
        The results of both nodes in that order, and the p99 scheduling delay in seconds. A delay
        above `LATE_S_MAX` means that the host was too busy for reliable results.

    Raises:
        LocalClusterError: A node or an origin failed to start.
    """
    speed_args = ["--set", f"prediction.time_scale={options.pace:.0f}"]
    cluster_options = {"count": 1, "memory": options.memory}
    with (
        running_cluster(
            directory, "off", extra=["--set", "prediction.enabled=false"], **cluster_options
        ) as off,
        running_cluster(directory, "on", extra=speed_args, **cluster_options) as on,
    ):
        runs = [_Run(off, ReplayResult("off")), _Run(on, ReplayResult("on"))]
        late_s = asyncio.run(_send_all(planned, options, runs, on_progress))
        for run in runs:
            run.finish()
        return [run.result for run in runs], late_s


def make_client_headers(client: str) -> str:
    """Return the browser request headers for a simulated client, derived from its address."""
    number = zlib.crc32(client.encode("ascii"))
    agent, codings = _BROWSERS[number % len(_BROWSERS)]
    lines = f"User-Agent: Mozilla/5.0 {agent}\r\nAccept-Encoding: {codings}\r\n"
    cookies = f"Cookie: _ga=GA1.1.{number}; _fbp=fb.1.{number}; cookieconsent_status=allow\r\n"
    return lines + cookies if number % _ONE_WITHOUT_COOKIES_IN else lines


def _address(number: int) -> str:
    """Return a distinct loopback address for a client, since nodes identify clients by address."""
    number %= CLIENTS_MAX
    return f"127.{1 + number // 62_500}.{number // 250 % 250}.{1 + number % 250}"


class _Run:
    """Sends replayed requests to one node, and collects the node's and its origin's statistics."""

    def __init__(self, cluster: LocalCluster, result: ReplayResult) -> None:
        self.result = result
        self._node = cluster.state.nodes[0]
        self._origin_port = cluster.state.origin_port
        self._before: tuple[dict[str, int], dict[str, int]] = ({}, {})

    def begin(self) -> None:
        """Snapshot the counters at the start of the measured period."""
        self._before = self._read()

    def finish(self) -> None:
        """Store the change in the counters since `begin`."""
        (origin, outcomes), (old_origin, old_outcomes) = self._read(), self._before
        self.result.origin = {name: origin[name] - old_origin.get(name, 0) for name in origin}
        self.result.outcomes = {
            name: outcomes[name] - old_outcomes.get(name, 0) for name in outcomes
        }

    def _read(self) -> tuple[dict[str, int], dict[str, int]]:
        origin = fetch_json(self._origin_port, STATS_PATH) or {}
        state = fetch_json(self._node.admin, "/api/v1/prediction") or {}
        kinds = [state[name] for name in ("refresh", "next") if name in state]
        names = ("fetched", "used", "wasted", "wasted_bytes")
        return origin, {name: sum(kind[name] for kind in kinds) for name in names}

    async def send(self, request: ScheduledRequest, *, is_measured: bool) -> None:
        """Send one request on a new connection, and record the result if `is_measured`."""
        result, writer = self.result, None
        begun_s = time.perf_counter()
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                reader, writer = await asyncio.open_connection(
                    "127.0.0.1", self._node.edge, local_addr=(request.client, 0)
                )
                lines = (
                    f"Host: replay.test\r\n{make_client_headers(request.client)}Connection: "
                    "close\r\n"
                )
                writer.write(f"GET {request.target} HTTP/1.1\r\n{lines}\r\n".encode("latin-1"))
                head = (await reader.readuntil(b"\r\n\r\n")).lower()
                while await reader.read(1 << 18):
                    pass
        except (OSError, TimeoutError, asyncio.IncompleteReadError):
            result.errors += is_measured
            return
        finally:
            if writer is not None:
                writer.close()
        if is_measured:
            is_hit = b"neurocache; hit" in head
            result.requests += 1
            result.hits += is_hit
            result.bytes += request.size_bytes
            result.hit_bytes += request.size_bytes if is_hit else 0
            result.latencies_ms.append(1_000 * (time.perf_counter() - begun_s))


async def _send_all(
    planned: list[ScheduledRequest],
    options: ReplayOptions,
    runs: list[_Run],
    on_progress: Callable[[int, int], None],
) -> float:
    late_s = []
    begun_s, warm = time.monotonic(), len(planned) * options.warm_percent // 100
    open_requests = asyncio.Semaphore(_OPEN_MAX)
    tasks: set[asyncio.Task[None]] = set()

    async def send(run: _Run, request: ScheduledRequest, *, is_measured: bool) -> None:
        async with open_requests:
            await run.send(request, is_measured=is_measured)

    for index, request in enumerate(planned):
        wait_s = begun_s + request.at_s - time.monotonic()
        if wait_s > 0:
            on_progress(index, runs[0].result.errors)
            await asyncio.sleep(wait_s)
        late_s.append(time.monotonic() - begun_s - request.at_s)
        if index == warm:
            for run in runs:
                await asyncio.to_thread(run.begin)
        for run in runs:
            task = asyncio.create_task(send(run, request, is_measured=index >= warm))
            tasks.add(task)
            task.add_done_callback(tasks.discard)
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.gather(*tasks)
    return sorted(late_s)[len(late_s) * 99 // 100]


def to_document(
    results: list[ReplayResult], options: ReplayOptions, late_s: float
) -> dict[str, Any]:
    """Return the replay's options and both nodes' results as a JSON-serializable dict."""
    off, on = results
    extra = on.origin.get("requests", 0) - off.origin.get("requests", 0)
    return {
        "schema_version": 2,
        "options": {**asdict(options), "speed": options.pace},
        "extra_requests_ratio": extra / max(1, on.requests),
        "late_s": round(late_s, 2),
        "runs": [result.to_document() for result in results],
    }
