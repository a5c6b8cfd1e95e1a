"""What a load asks for: `hits`, `mixed`, `kv`, `zipf` or a trace, as bytes for the generator.

Owns the requests and their order. Never sends them. All nodes are asked for the same host, so what
they share counts as shared.
"""

from __future__ import annotations

import itertools
import random
from array import array
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from neuro.framing import FrameEncoder
from neuro.testbed.errors import Unsupported

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.testbed.load.traces import TraceRequest

HOST_HEADER: Final = "bench.example"
HOT_COUNT: Final = 64
HOT_BYTES: Final = 1_024
TAIL_COUNT: Final = 50_000
ZIPF_SKEW: Final = 0.9
"""Near what is measured on real sites (0.7 to 1.0)."""
ORDER_COUNT: Final = 200_000
MIXED_SHARES: Final = (80, 15, 5)
"""Percent of hot objects, of a long tail, and of what may not be stored."""
KV_KEYS: Final = 1_000
KV_VALUE: Final = b"v" * 256
KV_READ_PERCENT: Final = 75
TRACE_BYTES_MAX: Final = 4 << 20
"""Of one body of a replayed trace: a node here has little memory."""
KV_MARKER: Final = b"\xa2ok\xc3"
"""`ok: true` in msgpack: in every answer that is no refusal."""


@dataclass
class Workload:
    """Requests, the order in which they go out, and what was decided about them."""

    name: str
    description: str
    requests: list[bytes]
    order: array[int]
    warm_paths: list[str] = field(default_factory=list)
    is_looping: bool = True
    is_kv: bool = False


def make_get(path: str, host: str = HOST_HEADER) -> bytes:
    """One request."""
    return f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode("ascii", errors="replace")


def make_hits() -> Workload:
    """A few small objects, all of them in every node before it begins."""
    paths = [f"/hot/{number}?bytes={HOT_BYTES}" for number in range(HOT_COUNT)]
    return Workload(
        "hits",
        f"{HOT_COUNT} objects of {HOT_BYTES} bytes, cached on every node",
        [make_get(path) for path in paths],
        array("I", range(HOT_COUNT)),
        warm_paths=paths,
    )


def make_zipf(seed: int) -> Workload:
    """Many objects whose popularity falls with their rank; nothing is stored before."""
    requests = [make_get(f"/tail/{number}") for number in range(TAIL_COUNT)]
    return Workload(
        "zipf",
        f"{TAIL_COUNT} objects, 256 bytes to 32 KiB, Zipf popularity with exponent {ZIPF_SKEW}",
        requests,
        array("I", _sample_zipf(random.Random(seed), ORDER_COUNT)),
    )


def make_mixed(seed: int) -> Workload:
    """What a site's front sees: mostly hits, a long tail, and some that may not be stored."""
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
    """Reads and durable writes of the store, asked of its leader."""
    encoder, rng = FrameEncoder(), random.Random(seed)
    puts, gets = [], []
    for number in range(KV_KEYS):
        key = f"bench/{number:08d}"
        puts.append(encoder.encode({"id": 1, "op": "put", "key": key, "value": KV_VALUE}))
        gets.append(encoder.encode({"id": 1, "op": "get", "key": key}))
    order = array("I", range(KV_KEYS))  # every key is there before it is read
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


def make_trace(trace: Sequence[TraceRequest], name: str, *, has_demo_origin: bool) -> Workload:
    """A log, once, in its order. The demo origin answers with bodies of the sizes in the log."""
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
    """One of those that need no file.

    Raises:
        Unsupported: it asks for paths that only the demo origin has.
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
