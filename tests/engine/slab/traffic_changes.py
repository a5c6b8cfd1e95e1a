"""Sudden changes of traffic in a full cache, and the misses of an exact LRU cache during them."""

from __future__ import annotations

import random
from collections import Counter, OrderedDict
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from neuro._core.slab import Slab
from tests.engine.slab.slab_driver import MIB, request_object

CACHE_BYTES = 64 * MIB
PASS_COUNT = 5
LRU_RATIO_MAX = 3
"""The limit on the misses during the passes, relative to those of LRU."""

Request = tuple[bytes, int]
"""A key and a size."""


class Change(NamedTuple):
    before: list[Request]
    after: list[Request]
    """`PASS_COUNT` passes over the objects that are popular from now on."""

    def count_misses(self, misses: list[bool]) -> int:
        """Count the misses of those objects, given whether each request was one."""
        counts = Counter(self.after)
        pairs = zip(self.after, misses[len(self.before) :], strict=True)
        return sum(is_miss for request, is_miss in pairs if counts[request] > 1)


def _list_objects(name: str, size: int, share: float) -> list[Request]:
    """Return objects that fill this share of the cache."""
    return [(f"{name}{n}".encode(), size) for n in range(int(share * CACHE_BYTES / size))]


def _make_passes(rng: random.Random, objects: list[Request], count: int) -> list[Request]:
    return [each for _ in range(count) for each in rng.sample(objects, len(objects))]


def _make_burst(rng: random.Random) -> Change:
    """Many clients make small objects popular, and leave."""
    files = _list_objects("file", 200_000, 0.4)
    burst = [each for each in _list_objects("burst", 32_000, 2) for _ in range(32)]
    return Change(_make_passes(rng, files, 12) + burst, _make_passes(rng, files, PASS_COUNT))


def _make_release(rng: random.Random, *, other_share: float = 0) -> Change:
    """All files of a site get new names, while another site keeps its traffic."""
    other = _list_objects("other", 50_000, other_share)
    old = _list_objects("old", 50_000, 1 - other_share)
    new = _list_objects("new", 300_000 if other else 50_000, 0.6 - other_share)
    return Change(_make_passes(rng, other + old, 20), _make_passes(rng, other + new, PASS_COUNT))


def _make_shift(old_size: int, new_size: int, rng: random.Random) -> Change:
    """Objects with Zipf popularity are followed by objects of another size."""
    old = _list_objects("old", old_size, 2.5)
    before = rng.choices(old, [(rank + 1) ** -0.8 for rank in range(len(old))], k=3 * len(old))
    return Change(before, _make_passes(rng, _list_objects("new", new_size, 0.45), PASS_COUNT))


def _make_burst_with_crawler(rng: random.Random) -> Change:
    """After the burst, three of four requests are for tiny objects that are never requested again."""
    before, after = _make_burst(rng)
    crawled = ([(b"once%d-%d" % (at, n), 500) for n in range(3)] for at in range(len(after)))
    return Change(
        before, [each for file, tiny in zip(after, crawled, strict=True) for each in (file, *tiny)]
    )


CHANGES: dict[str, Callable[[random.Random], Change]] = {
    "hostile burst": _make_burst,
    "hostile burst, then a crawler": _make_burst_with_crawler,
    "release": _make_release,
    "release beside a busy site": partial(_make_release, other_share=0.3),
    "shift from 30 kB to 2 MB": partial(_make_shift, 30_000, 2_000_000),
    "shift from 10 kB to 200 kB": partial(_make_shift, 10_000, 200_000),
    "shift from 1 MB to 30 kB": partial(_make_shift, 1_000_000, 30_000),
}


def count_lru_misses(change: Change) -> int:
    cached: OrderedDict[bytes, int] = OrderedDict()
    used_bytes, misses = 0, []
    for key, size in change.before + change.after:
        misses.append(key not in cached)
        used_bytes += size - cached.pop(key, 0)
        cached[key] = size
        while used_bytes > CACHE_BYTES:
            used_bytes -= cached.popitem(last=False)[1]
    return change.count_misses(misses)


def count_slab_misses(change: Change, weights: bytes | None) -> int:
    """Replay a change in a real slab. Without weights, the formula decides."""
    slab = Slab(CACHE_BYTES, hash_key=(1, 2))
    slab.set_policy("latency", weights)
    misses = [not request_object(slab, *each) for each in change.before + change.after]
    slab.close()
    return change.count_misses(misses)
