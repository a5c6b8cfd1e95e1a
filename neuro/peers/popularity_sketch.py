"""Count-min sketch of recent request counts per key, aged by periodic halving.

It uses constant space and stores no keys. Hash collisions can inflate a count, but within an epoch
a count is never too low.

Source: Cormode and Muthukrishnan, "An improved data stream summary", Journal of Algorithms 55
(2005); aging by halving as in Einziger, Friedman and Manes, "TinyLFU", ACM TOS 13 (2017).
"""

from __future__ import annotations

import hashlib
from typing import Final

_ROWS: Final = 4
_COUNT_MAX: Final = 255
CELLS: Final = 1 << 16
"""Cells per row. The sketch takes 256 KiB and has few collisions within one epoch."""
EPOCH_COUNT: Final = 8 * CELLS
"""Counted requests after which every count is halved, so that the past fades."""

_HALVES: Final = bytes(value >> 1 for value in range(256))


class Popularity:
    """Approximate counts of recent requests by key."""

    def __init__(self, *, cells: int = CELLS, epoch_count: int = EPOCH_COUNT) -> None:
        """Create an empty sketch. `cells` per row must be a power of two, at most 2^32."""
        self._rows = [bytearray(cells) for _ in range(_ROWS)]
        self._mask = cells - 1
        self._epoch_count = epoch_count
        self._counted = 0

    def increment(self, key: bytes) -> int:
        """Count a request for `key`, and return its estimated recent count (at most 255)."""
        indices = self._indices(key)
        least = min(row[index] for row, index in zip(self._rows, indices, strict=True))
        count = min(least + 1, _COUNT_MAX)
        for row, index in zip(self._rows, indices, strict=True):
            # Conservative update: only the lowest cells grow, which reduces overcounting.
            row[index] = max(row[index], count)
        self._counted += 1
        if self._counted >= self._epoch_count:
            self._age()
        return count

    def _indices(self, key: bytes) -> list[int]:
        digest = hashlib.blake2b(key, digest_size=4 * _ROWS).digest()
        return [
            int.from_bytes(digest[4 * row : 4 * row + 4], "little") & self._mask
            for row in range(_ROWS)
        ]

    def _age(self) -> None:
        self._rows = [bytearray(row.translate(_HALVES)) for row in self._rows]
        self._counted >>= 1
