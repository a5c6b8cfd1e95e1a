"""The cache status of a response."""

from __future__ import annotations

from enum import IntEnum
from typing import Final


class Outcome(IntEnum):
    """How a response was produced; the values of NC_OUTCOME_* in neurocache.h."""

    HIT = 0
    MISS = 1
    REVALIDATED = 2
    STALE = 3
    COLLAPSED = 4
    BYPASS = 5
    ERROR = 6
    OBJECT_API = 7
    PREFETCHED = 8


WORDS: Final = (
    *(b"HIT", b"MISS", b"REVALIDATED", b"STALE", b"COLLAPSED", b"BYPASS", b"ERROR", b"OBJECT"),
    b"PREFETCHED",
)
"""The name of each `Outcome` in X-Cache and the access log."""
