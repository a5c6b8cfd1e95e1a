"""Infers from the response sizes in an access log when each URL's content changed.

A change is a new size that differs by more than `NOISE_BYTES`, and after which the previous size
never returns. That leaves out random tokens, but also small edits. Sizes say nothing about a page
with rotating content, so it changes only when an editor saves something.

Changes are placed at random between the two requests that reveal them, so that a background check
gets no hint from the log.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from itertools import pairwise
from math import expm1, log1p, sqrt
from random import Random
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from bench.simulation.prediction_annotated_trace import Access

NOISE_BYTES: Final = 16
_SAME_CODING: Final = 1.5
"""Sizes within this factor of each other are taken to have the same content coding."""
_RECENT_SIZES: Final = 50
_RECENT_VERSIONS: Final = 256
_RETURNS_MIN: Final = 2
_STEPS_MIN: Final = 4

_Sizes = list[tuple[float, int]]
"""The time and the size of each response."""


@dataclass(slots=True)
class _Version:
    size_bytes: int
    first_s: float
    last_s: float
    is_replaced: bool = False


def infer_changes(
    accesses: Iterable[Access], edits_s: Sequence[float] = ()
) -> dict[str, list[float]]:
    """Return the sorted times at which each URL changed. The result is deterministic.

    Args:
        accesses: Requests in time order, with the sizes as logged; 0 for a 304.
        edits_s: The sorted times of editors' write requests.
    """
    pages, others = dict[str, _Sizes](), dict[str, _Sizes]()
    for access in accesses:
        sizes = (pages if access.is_page else others).setdefault(access.url, [])
        if access.size_bytes:
            sizes.append((access.at_s, access.size_bytes))
    random, changes = Random(0), {}
    for url, sizes in pages.items():
        changes[url] = [*edits_s] if _is_rotating(sizes) else _draw_changes(sizes, random)
    for url, sizes in others.items():
        # Downloads get aborted, so a new size must occur twice in a row.
        repeated = [each for each, following in pairwise(sizes) if each[1] == following[1]]
        changes[url] = _draw_changes(sizes[:1] + repeated, random)
    return {url: times for url, times in changes.items() if times}


def _has_same_coding(first_bytes: int, second_bytes: int) -> bool:
    return 1 / _SAME_CODING < first_bytes / second_bytes < _SAME_CODING


def _is_rotating(sizes: _Sizes) -> bool:
    """Whether earlier sizes keep returning, or most requests get a new size."""
    recent, steps, returns, count = deque[int](maxlen=_RECENT_SIZES), 0, 0, 0
    for _, size in sizes:
        similar = [each for each in recent if _has_same_coding(each, size)]
        count += bool(similar)
        if similar and abs(similar[-1] - size) > NOISE_BYTES:
            steps += 1
            returns += any(abs(each - size) <= NOISE_BYTES for each in similar)
        if returns >= _RETURNS_MIN:
            return True
        recent.append(size)
    return steps >= max(_STEPS_MIN, count / 2)


def _find_changed_intervals(sizes: _Sizes) -> list[tuple[float, float]]:
    """Return the pairs of request times between which the content changed."""
    versions: list[_Version] = []
    for at_s, size in sizes:
        for version in versions[-_RECENT_VERSIONS:]:
            if abs(version.size_bytes - size) <= NOISE_BYTES:
                version.last_s = at_s
                break
        else:
            versions.append(_Version(size, at_s, at_s))
    intervals = []
    for index, new in enumerate(versions):
        ended = [
            old
            for old in versions[max(0, index - _RECENT_VERSIONS) : index]
            if old.last_s < new.first_s
            and not old.is_replaced
            and _has_same_coding(old.size_bytes, new.size_bytes)
        ]
        if ended:
            replaced = max(ended, key=lambda old: old.last_s)
            replaced.is_replaced = True
            intervals.append((replaced.last_s, new.first_s))
    return intervals


def _draw_changes(sizes: _Sizes, random: Random) -> list[float]:
    """Return the times of a Poisson process that has a change in each changed interval."""
    if not (intervals := _find_changed_intervals(sizes)):
        return []
    gaps = [end - start for start, end in intervals]
    unchanged_s = max(0, sizes[-1][0] - sizes[0][0] - sum(gaps)) + sum(gaps) / len(gaps) / 2
    low, rate, high = 1e-9, 0.0, 1.0
    for _ in range(30):  # Bisection for the rate with the maximum likelihood.
        rate = sqrt(low * high)
        is_low = sum(gap / expm1(min(50, rate * gap)) for gap in gaps) > unchanged_s
        low, high = (rate, high) if is_low else (low, rate)
    times = []
    for start, end in intervals:
        at_s = start - log1p(random.random() * expm1(-rate * (end - start))) / rate
        while at_s < end:
            times.append(at_s)
            at_s += random.expovariate(rate)
    return sorted(times)
