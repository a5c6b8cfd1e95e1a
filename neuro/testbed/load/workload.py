"""Benchmark workloads (`hits`, `mixed`, `kv`, `zipf` and traces) as pre-encoded requests.

Every request uses the same Host header, so that nodes can share cached objects.
"""

from __future__ import annotations

import itertools
import random
from array import array
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, urlsplit

from neuro.features.learning.sessions.access_log_parser import AccessLogReader
from neuro.framing import FrameEncoder
from neuro.testbed.errors import LocalClusterError, Unsupported

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

HOST_HEADER: Final = "bench.example"
HOT_COUNT: Final = 64
HOT_BYTES: Final = 1_024
TAIL_COUNT: Final = 50_000
ZIPF_SKEW: Final = 0.9
"""Zipf exponent, within the range measured on real sites (0.7 to 1.0)."""
ORDER_COUNT: Final = 200_000
MIXED_SHARES: Final = (80, 15, 5)
"""Percentages of requests for hot, long-tail and uncacheable objects."""
KV_KEYS: Final = 1_000
KV_VALUE: Final = b"v" * 256
KV_READ_PERCENT: Final = 75
TRACE_BYTES_MAX: Final = 4 << 20
"""Maximum body size when replaying a trace, because local test nodes have little memory."""
KV_MARKER: Final = b"\xa2ok\xc3"
"""`ok: true` in msgpack, which appears in every successful KV response."""


@dataclass
class Workload:
    """A set of encoded requests, and the sequence of indexes (`order`) in which to send them."""

    name: str
    description: str
    requests: list[bytes]
    order: array[int]
    warm_paths: list[str] = field(default_factory=list)
    is_looping: bool = True
    is_kv: bool = False


def make_get(path: str, host: str = HOST_HEADER) -> bytes:
    """Encode an HTTP/1.1 GET request for `path`."""
    return f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode("ascii", errors="replace")


def make_hits() -> Workload:
    """Build the `hits` workload: a few small objects that are cached on every node beforehand."""
    paths = [f"/hot/{number}?bytes={HOT_BYTES}" for number in range(HOT_COUNT)]
    return Workload(
        "hits",
        f"{HOT_COUNT} objects of {HOT_BYTES} bytes, cached on every node",
        [make_get(path) for path in paths],
        array("I", range(HOT_COUNT)),
        warm_paths=paths,
    )


def make_zipf(seed: int) -> Workload:
    """Build the `zipf` workload: many objects with Zipf popularity, starting with a cold cache."""
    requests = [make_get(f"/tail/{number}") for number in range(TAIL_COUNT)]
    return Workload(
        "zipf",
        f"{TAIL_COUNT} objects, 256 bytes to 32 KiB, Zipf popularity with exponent {ZIPF_SKEW}",
        requests,
        array("I", _sample_zipf(random.Random(seed), ORDER_COUNT)),
    )


def make_mixed(seed: int) -> Workload:
    """Build the `mixed` workload: mostly hot objects, a long tail and some uncacheable requests."""
    hot, rng = make_hits(), random.Random(seed)
    tail = [make_get(f"/tail/{number}") for number in range(TAIL_COUNT)]
    requests = [*hot.requests, *tail, make_get("/personal?ttl=0&bytes=2048")]
    order = array("I")
    kinds = rng.choices(range(3), MIXED_SHARES, k=ORDER_COUNT)
    ranks = iter(_sample_zipf(rng, ORDER_COUNT))
    for kind in kinds:
        if kind == 0:
            order.append(rng.randrange(HOT_COUNT))
        elif kind == 1:
            order.append(HOT_COUNT + next(ranks))
        else:
            order.append(len(requests) - 1)
    shares = "{}% hot objects, {}% long tail, {}% uncacheable".format(*MIXED_SHARES)
    return Workload("mixed", shares, requests, order, warm_paths=hot.warm_paths)


def make_kv(seed: int) -> Workload:
    """Build the `kv` workload: linearizable reads and durable writes for the KV store's leader."""
    encoder, rng = FrameEncoder(), random.Random(seed)
    puts, gets = [], []
    for number in range(KV_KEYS):
        key = f"bench/{number:08d}"
        puts.append(encoder.encode({"id": 1, "op": "put", "key": key, "value": KV_VALUE}))
        gets.append(encoder.encode({"id": 1, "op": "get", "key": key}))
    order = array("I", range(KV_KEYS))  # Write every key before it is read.
    for _ in range(ORDER_COUNT):
        is_read = rng.randrange(100) < KV_READ_PERCENT
        order.append(rng.randrange(KV_KEYS) + (KV_KEYS if is_read else 0))
    return Workload(
        "kv",
        f"{KV_READ_PERCENT}% linearizable reads, the rest durable writes of {len(KV_VALUE)} "
        f"bytes, {KV_KEYS} keys, sent to the leader",
        [*puts, *gets],
        order,
        is_kv=True,
    )


@dataclass(frozen=True)
class TraceRequest:
    """One request in a trace: its path and the logged response body size (0 if unknown)."""

    path: str
    size_bytes: int


def read_trace(file: Path) -> list[TraceRequest]:
    """Read the GET requests with status 200, 206 or 304 from an access log, in order.

    Raises:
        LocalClusterError: The file is unreadable or contains no such request.
    """
    try:
        with file.open("rb") as stream:
            reader = AccessLogReader(stream)
            trace = [
                TraceRequest(_escape_url(record.url), record.size_bytes)
                for record in reader
                if record.method == "GET" and record.status in (200, 206, 304)
            ]
    except OSError as error:
        raise LocalClusterError(f"cannot read trace `{file}`: {error.strerror}") from error
    if reader.damage:
        raise LocalClusterError(f"cannot read trace `{file}`: {reader.damage}")
    if not trace:
        raise LocalClusterError(
            f"no requests found in `{file}`", hint="use a Common, Combined or JSON access log"
        )
    return trace


def _escape_url(url: str) -> str:
    try:
        raw = url.encode("latin-1")
    except UnicodeEncodeError:  # Only JSON logs can contain characters that are not bytes.
        raw = url.encode(errors="replace")
    return quote(raw, safe="/%:@!$&'()*+,;=?")


def make_trace(trace: Sequence[TraceRequest], name: str, *, has_demo_origin: bool) -> Workload:
    """Build a workload that replays `trace` once, in order.

    With the demo origin, URLs are rewritten so that bodies have the sizes recorded in the trace.
    """
    numbers: dict[str, int] = {}
    sizes: dict[str, int] = {}
    for each in trace:
        sizes[each.path] = max(sizes.get(each.path, 0), each.size_bytes)
    requests: list[bytes] = []
    order, capped = array("I"), 0
    for each in trace:
        number = numbers.setdefault(each.path, len(numbers))
        if number == len(requests):
            path = each.path
            if has_demo_origin:
                path = urlsplit(path).path
                size = min(sizes[each.path], TRACE_BYTES_MAX)
                capped += sizes[each.path] > TRACE_BYTES_MAX
                query = [f"n={number}"] if "?" in each.path else []
                query += [f"bytes={size}"] if size else []
                path += f"?{'&'.join(query)}" if query else ""
            requests.append(make_get(path))
        order.append(number)
    description = (
        f"{len(order)} requests for {len(requests)} URLs from `{name}`, replayed once in order"
    )
    if capped:
        description += f"; {capped} bodies truncated to {TRACE_BYTES_MAX >> 20} MiB"
    return Workload("trace", description, requests, order, is_looping=False)


def make_workload(name: str, *, seed: int, has_demo_origin: bool) -> Workload:
    """Build the synthetic workload called `name`: `hits`, `zipf`, `mixed` or `kv`.

    Raises:
        Unsupported: The workload requires the demo origin, and the cluster uses another one.
    """
    if name == "kv":
        return make_kv(seed)
    if not has_demo_origin:
        raise Unsupported(
            f"workload `{name}` requests paths that exist only on the demo origin",
            hint="use `--workload trace FILE` with an access log of your site, or `--workload kv`",
        )
    if name == "hits":
        return make_hits()
    return make_zipf(seed) if name == "zipf" else make_mixed(seed)


def _sample_zipf(rng: random.Random, count: int) -> list[int]:
    weights = list(itertools.accumulate(1 / (rank + 1) ** ZIPF_SKEW for rank in range(TAIL_COUNT)))
    return rng.choices(range(TAIL_COUNT), cum_weights=weights, k=count)
