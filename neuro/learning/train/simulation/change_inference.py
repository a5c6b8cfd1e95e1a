"""Infers from the response sizes in an access log when each URL's content changed.

Logs do not record content, so this misses changes that keep the size, and it counts a page that
differs by one byte as changed.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.learning.stale.change_history import PAGE
from neuro.learning.train.simulation.prediction_annotated_trace import guess_kind

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.learning.train.simulation.prediction_annotated_trace import Access

_SAME_CODING: Final = 1.5
"""Sizes within this factor of each other are taken to have the same content coding."""


@dataclass(slots=True)
class _Coding:
    size_bytes: int
    seen_s: float
    unconfirmed: tuple[int, float] | None = None
    """A new size that was seen once, and when."""


def infer_changes(accesses: Iterable[Access]) -> dict[str, list[float]]:
    """Return the sorted times at which each URL changed.

    A size that differs from the last one in the same coding is a change, which is placed halfway
    between the two requests. For anything but a page, the new size must occur twice in a row,
    because downloads get aborted.

    Args:
        accesses: Requests in time order, with the sizes as logged; 0 for a 304.
    """
    codings: dict[str, list[_Coding]] = defaultdict(list)
    changes: dict[str, list[float]] = defaultdict(list)
    for access in accesses:
        at_s, url, size = access.at_s, access.url, access.size_bytes
        if not size:
            continue
        similar = (c for c in codings[url] if 1 / _SAME_CODING < size / c.size_bytes < _SAME_CODING)
        if (coding := next(similar, None)) is None:
            codings[url].append(_Coding(size, at_s))
            continue
        if size != coding.size_bytes:
            is_page = guess_kind(access) == PAGE
            first_size, first_s = (size, at_s) if is_page else coding.unconfirmed or (0, 0.0)
            if first_size != size:
                coding.unconfirmed = size, at_s
                continue
            changes[url].append((coding.seen_s + first_s) / 2)
        coding.size_bytes, coding.seen_s, coding.unconfirmed = size, at_s, None
    return {url: sorted(times) for url, times in changes.items()}
