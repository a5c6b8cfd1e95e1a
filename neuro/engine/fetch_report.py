"""The engine's report of a fetch (zig/src/fetch/learning/staleness_budget.zig)."""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple

from neuro.engine.abi_constants import PackedReader

_STRING_COUNT: Final = 4
"""The fields of `FetchReport` that are bytes. They follow all of its integers."""


class Finding(IntEnum):
    """What a fetch has shown about the response that was cached before it."""

    UNKNOWN = 0
    UNCHANGED = 1
    CHANGED = 2


class FetchReport(NamedTuple):
    """The result of one fetch. The fields from `is_covered` on describe the previous response."""

    finding: int
    ended_us: int
    """The end of the fetch on the monotonic clock. The report may have waited in a batch."""
    weight: int
    """The number of fetches that this one represents."""
    has_waited: int
    first_byte_us: int
    handle: int
    """Slab handle of the stored or revalidated object, or 0."""
    is_from_peer: int
    is_background: int
    is_check: int
    is_covered: int
    """Whether a budget could apply. Only sites with checks report other responses."""
    is_purged: int
    previous_handle: int
    born_s: int
    expires_s: int
    size_bytes: int
    key: bytes
    content_type: bytes
    header_lines: bytes
    body: bytes
    """The header lines and the body are present only for a page whose bytes have changed."""

    @classmethod
    def from_bytes(cls, data: bytes) -> FetchReport:
        """Decode the payload of the engine's notification."""
        reader = PackedReader(data)
        numbers = reader.read_integers(len(cls._fields) - _STRING_COUNT)
        strings = [reader.read_bytes() for _ in range(_STRING_COUNT)]
        return cls._make((*numbers, *strings))
