"""Bounded tables of the metadata state: recent purges and access patterns.

Their contents are opaque here. Purges are retained in order so that nodes that were down can catch
up.
"""

from __future__ import annotations

from collections import deque
from hashlib import blake2b
from itertools import islice
from typing import Any

from neuro.cluster.metadata.limits import (
    PATTERNS_AGE_S_MAX,
    PATTERNS_BYTES_MAX,
    PATTERNS_COUNT_MAX,
    PURGE_BYTES_MAX,
    PURGE_COUNT_MAX,
)

Batch = tuple[int, bytes | memoryview]
"""The Unix start time of a batch's newest session, and the encoded batch."""


class PurgeTable:
    """Bounded history of purge messages, numbered from 1."""

    __slots__ = ("_messages", "_size_bytes", "last_sequence")

    def __init__(self) -> None:
        self._messages: deque[bytes] = deque()
        self._size_bytes = 0
        self.last_sequence = 0

    def append(self, message: bytes) -> int:
        """Add a purge, evict the oldest ones if over a limit, and return its sequence number."""
        self.last_sequence += 1
        self._messages.append(message)
        self._size_bytes += len(message)
        while len(self._messages) > PURGE_COUNT_MAX or self._size_bytes > PURGE_BYTES_MAX:
            self._size_bytes -= len(self._messages.popleft())
        return self.last_sequence

    def after(
        self, sequence: int, count_max: int = PURGE_COUNT_MAX
    ) -> tuple[list[tuple[int, bytes]], bool]:
        """Return the oldest retained purges numbered above `sequence`, and whether none is missing.

        Each purge is a (sequence number, message) pair. The flag is False if some were evicted.
        """
        first = self.last_sequence - len(self._messages) + 1
        start = max(first, sequence + 1)
        numbers = range(start, self.last_sequence + 1)[:count_max]
        kept = [(number, self._messages[number - first]) for number in numbers]
        return kept, sequence + 1 >= first

    def digest(self, sequence: int) -> bytes | None:
        """Return a hash of the purge with this number, or None if it is not retained."""
        later_count = self.last_sequence - sequence
        if not 0 <= later_count < len(self._messages):
            return None
        return blake2b(self._messages[-1 - later_count], digest_size=16).digest()

    def continues(self, earlier: PurgeTable) -> bool:
        """Whether this history has the last purge of an earlier one, or has evicted it."""
        last = earlier.last_sequence
        return self.last_sequence >= last and self.digest(last) in (None, earlier.digest(last))

    def to_fields(self) -> list[Any]:
        """Serialize the table for a snapshot."""
        return [self.last_sequence, list(self._messages)]

    @classmethod
    def from_fields(cls, fields: list[Any]) -> PurgeTable:
        """Rebuild the table from the output of `to_fields`.

        Raises:
            ValueError, TypeError: The input is malformed.
        """
        record = cls()
        record.last_sequence = int(fields[0])
        record._messages = deque(bytes(message) for message in fields[1])
        record._size_bytes = sum(map(len, record._messages))
        return record


# -- Recent access patterns, stored as opaque batches.


class PatternTable:
    """Bounded history of encoded access pattern batches, in log order."""

    __slots__ = ("_batches", "last_sequence", "size_bytes")

    def __init__(self) -> None:
        self._batches: deque[Batch] = deque()
        self.size_bytes = 0
        self.last_sequence = 0
        """Sequence number of the newest batch, counting from 1."""

    def __len__(self) -> int:
        return len(self._batches)

    def append(self, newest_s: int, data: bytes | memoryview) -> None:
        """Add a batch, and evict the oldest ones that exceed the age, count or size limit."""
        self.last_sequence += 1
        self._batches.append((newest_s, data))
        self.size_bytes += len(data)
        while (
            len(self._batches) > PATTERNS_COUNT_MAX
            or self.size_bytes > PATTERNS_BYTES_MAX
            or self._batches[0][0] < newest_s - PATTERNS_AGE_S_MAX
        ):
            self.size_bytes -= len(self._batches.popleft()[1])

    def after(self, sequence: int) -> list[bytes | memoryview]:
        """Return the retained batches with a sequence number above `sequence`."""
        count = min(self.last_sequence - sequence, len(self._batches))
        return [data for _, data in islice(self._batches, len(self._batches) - count, None)]

    def to_fields(self) -> list[Any]:
        """Serialize the table for a snapshot, without copying the batches."""
        return [self.last_sequence, list(self._batches)]

    @classmethod
    def from_fields(cls, fields: list[Any]) -> PatternTable:
        """Rebuild the table from the output of `to_fields`.

        Raises:
            ValueError, TypeError: The input is malformed.
        """
        last_sequence, batches = fields
        record = cls()
        record.last_sequence = int(last_sequence)
        for newest_s, data in batches:
            record._batches.append((int(newest_s), bytes(data)))
            record.size_bytes += len(data)
        return record
