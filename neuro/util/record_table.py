"""A bounded table of numeric records that needs no Python object per entry.

In an `OrderedDict`, a record of a few numbers takes 200 to 400 bytes. Here it takes 8 bytes per
number and 8 for its key. The table is set-associative, like a CPU cache: a key's hash selects a
bucket, which is a byte string of up to `WAYS` records, most recently written first.
"""

from __future__ import annotations

import dataclasses
import struct
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable


WAYS: Final = 32
"""A full bucket evicts its oldest record. That is rare until the table is 2/3 full."""
_FORMATS: Final = {bool: "?", int: "q", float: "d"}
_KEY_BYTES: Final = 8
_KEY_MASK: Final = (1 << 64) - 1
_GOLDEN_RATIO: Final = 0x9E3779B97F4A7C15  # Spreads consecutive keys over the buckets.


class RecordTable[T]:
    """Maps 64-bit hashes to records. It returns copies, so store a record again after a change."""

    def __init__(self, kind: type[T], count_max: int) -> None:
        """`kind` is `bool`, `int`, `float`, or a dataclass with several defaults of these types."""
        self._make: Callable[..., T] = kind
        self._split: Callable[[T], tuple[Any, ...]] = lambda number: (number,)
        if dataclasses.is_dataclass(kind):
            self._split = attrgetter(*(field.name for field in dataclasses.fields(kind)))
        formats = (_FORMATS[type(default)] for default in self._split(self._make()))
        self._layout = struct.Struct("=" + "".join(formats))
        self._record_bytes = _KEY_BYTES + self._layout.size
        self._buckets = [b""] * -(-count_max // WAYS)
        self._bucket_bytes_max = count_max // len(self._buckets) * self._record_bytes
        self._size_bytes = 0
        self._growth_count_max = count_max

    def __len__(self) -> int:
        return self._size_bytes // self._record_bytes

    def limit_growth(self, count_max: int) -> None:
        """Let a new key replace the oldest one in its bucket once there are this many records.

        The table does not shrink, and an empty bucket still accepts one record.
        """
        self._growth_count_max = count_max

    def get(self, key: int) -> T | None:
        """Return a key's record, or None. This does not delay its eviction."""
        index, _, at = self._find(key)
        if at < 0:
            return None
        return self._make(*self._layout.unpack_from(self._buckets[index], at + _KEY_BYTES))

    def __setitem__(self, key: int, record: T) -> None:
        index, tag, at = self._find(key)
        self._replace(index, at, tag + self._layout.pack(*self._split(record)))

    def __delitem__(self, key: int) -> None:
        index, _, at = self._find(key)
        if at < 0:
            raise KeyError(key)
        self._replace(index, at, b"")

    def _find(self, key: int) -> tuple[int, bytes, int]:
        """Return a key's bucket, its encoding, and its offset in the bucket or -1."""
        mixed = key * _GOLDEN_RATIO & _KEY_MASK
        index, tag = mixed * len(self._buckets) >> 64, mixed.to_bytes(_KEY_BYTES)
        bucket = self._buckets[index]
        at = bucket.find(tag)
        while at > 0 and at % self._record_bytes:  # The numbers of a record look like the key.
            at = bucket.find(tag, at + 1)
        return index, tag, at

    def _replace(self, index: int, at: int, newest: bytes) -> None:
        old = self._buckets[index]
        others = old if at < 0 else old[:at] + old[at + self._record_bytes :]
        bytes_max = self._bucket_bytes_max
        if old and len(self) >= self._growth_count_max:
            bytes_max = len(old)
        self._buckets[index] = new = (newest + others)[:bytes_max]
        self._size_bytes += len(new) - len(old)
