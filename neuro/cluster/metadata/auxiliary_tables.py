"""What the state keeps beside nodes and objects: purges, access patterns, secrets.

Owns the bounds on what is kept of each, and the one order of purges, for nodes that were down.
Never decides what a purge means, nor which nodes have applied it.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Any

from neuro.cluster.kv import command_result as codes
from neuro.cluster.kv.command_result import Refusal
from neuro.cluster.metadata import limits
from neuro.cluster.metadata.limits import (
    PATTERNS_AGE_S_MAX,
    PATTERNS_BYTES_MAX,
    PATTERNS_COUNT_MAX,
    PURGE_BYTES_MAX,
    PURGE_COUNT_MAX,
)

Batch = tuple[int, bytes]
"""When its newest session began, in wall seconds of its node, and its bytes."""
ANY_REVISION = (1 << 64) - 1


class PurgeRecord:
    """Messages by sequence number; the first is 1."""

    __slots__ = ("_messages", "_size_bytes", "last_sequence")

    def __init__(self) -> None:
        self._messages: deque[bytes] = deque()
        self._size_bytes = 0
        self.last_sequence = 0

    def append(self, message: bytes) -> int:
        """The sequence number of the next purge."""
        self.last_sequence += 1
        self._messages.append(message)
        self._size_bytes += len(message)
        while len(self._messages) > PURGE_COUNT_MAX or self._size_bytes > PURGE_BYTES_MAX:
            self._size_bytes -= len(self._messages.popleft())
        return self.last_sequence

    def after(self, sequence: int) -> tuple[list[tuple[int, bytes]], bool]:
        """Later purges with their numbers, and whether these are all there were."""
        first = self.last_sequence - len(self._messages) + 1
        start = max(first, sequence + 1)
        kept = [
            (number, self._messages[number - first])
            for number in range(start, self.last_sequence + 1)
        ]
        return kept, sequence + 1 >= first

    def to_fields(self) -> list[Any]:
        """For a snapshot."""
        return [self.last_sequence, list(self._messages)]

    @classmethod
    def from_fields(cls, fields: list[Any]) -> PurgeRecord:
        """What `to_fields` gave.

        Raises:
            ValueError, TypeError: it is not that.
        """
        record = cls()
        record.last_sequence = int(fields[0])
        record._messages = deque(bytes(message) for message in fields[1])
        record._size_bytes = sum(map(len, record._messages))
        return record


# -- The newest access patterns of the group, as batches that nobody here reads.


class PatternRecord:
    """Batches in the order of the log."""

    __slots__ = ("_batches", "last_sequence", "size_bytes")

    def __init__(self) -> None:
        self._batches: deque[Batch] = deque()
        self.size_bytes = 0
        self.last_sequence = 0
        """Of the newest batch; the first one is 1."""

    def __len__(self) -> int:
        return len(self._batches)

    def append(self, newest_s: int, data: bytes) -> None:
        """One more; what is too old beside it, or too much, goes."""
        self.last_sequence += 1
        self._batches.append((newest_s, data))
        self.size_bytes += len(data)
        while (
            len(self._batches) > PATTERNS_COUNT_MAX
            or self.size_bytes > PATTERNS_BYTES_MAX
            or self._batches[0][0] < newest_s - PATTERNS_AGE_S_MAX
        ):
            self.size_bytes -= len(self._batches.popleft()[1])

    def after(self, sequence: int) -> list[bytes]:
        """The batches that came later, as far as they are kept."""
        count = min(self.last_sequence - sequence, len(self._batches))
        return [data for _, data in islice(self._batches, len(self._batches) - count, None)]

    def to_fields(self) -> list[Any]:
        """For a snapshot; shares the bytes, so it costs no more than their number."""
        return [self.last_sequence, list(self._batches)]

    @classmethod
    def from_fields(cls, fields: list[Any]) -> PatternRecord:
        """What `to_fields` gave.

        Raises:
            ValueError, TypeError: it is not that.
        """
        last_sequence, batches = fields
        record = cls()
        record.last_sequence = int(last_sequence)
        for newest_s, data in batches:
            record._batches.append((int(newest_s), bytes(data)))
            record.size_bytes += len(data)
        return record


# -- Small secrets that the nodes of a group share: keys of tickets, certificates with theirs. No
# client of the store can ask for them: they stand beside its keys, not among them. Whoever has a
# member's disk or a snapshot has them.


class SecretRecord:
    """Values with the log index of their last change."""

    __slots__ = ("_values", "revision", "size_bytes")

    def __init__(self) -> None:
        self._values: dict[str, tuple[int, bytes]] = {}
        self.size_bytes = 0
        self.revision = 0
        """Of the newest change, forgetting included."""

    def put(self, index: int, name: str, value: bytes, expected: int) -> None:
        """Keeps a value, or forgets the name where it is empty.

        Args:
            expected: the revision that the name must have, 0: there must be none.

        Raises:
            Refusal: it has another one, or there is no room.
        """
        revision, old = self._values.get(name, (0, b""))
        if expected not in (ANY_REVISION, revision):
            raise Refusal(codes.COMPARE_FAILED, revision=revision)
        size_bytes = self.size_bytes + len(value) - len(old)
        is_full = size_bytes > limits.SECRETS_BYTES_MAX
        if value and (is_full or (not revision and len(self) >= limits.SECRETS_COUNT_MAX)):
            raise Refusal(codes.LIMIT_REACHED, limit="secrets")
        self._values.pop(name, None)
        if value:
            self._values[name] = index, value
        self.size_bytes, self.revision = size_bytes, index

    def __len__(self) -> int:
        return len(self._values)

    def items(self, prefix: str) -> dict[str, tuple[int, bytes]]:
        """Revision and value of each name that begins so."""
        return {name: found for name, found in self._values.items() if name.startswith(prefix)}

    def to_fields(self) -> list[Any]:
        """For a snapshot."""
        return [self.revision, [[name, *found] for name, found in self._values.items()]]

    @classmethod
    def from_fields(cls, fields: list[Any]) -> SecretRecord:
        """What `to_fields` gave.

        Raises:
            ValueError, TypeError: it is not that.
        """
        revision, values = fields
        record = cls()
        record.revision = int(revision)
        for name, index, value in values:
            record._values[str(name)] = int(index), bytes(value)
            record.size_bytes += len(value)
        return record
