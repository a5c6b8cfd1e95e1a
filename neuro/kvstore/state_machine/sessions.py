"""Client sessions, which deduplicate retried commands.

A retried command returns its stored result and is not executed again. The session table is part of
the replicated state and of snapshots. Only log entries remove sessions and results, so all members
agree on which commands are retries.

Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), section 6.3.
"""

from __future__ import annotations

from typing import Any

from neuro.kvstore.state_machine import command_result as codes
from neuro.kvstore.state_machine.command_result import CommandRejected, CommandResult
from neuro.kvstore.state_machine.limits import (
    RECORD_OVERHEAD_BYTES,
    SESSION_COUNT_MAX,
    SESSION_RESULT_BYTES_MAX,
    SESSION_RESULT_COUNT_MAX,
    SESSION_TTL_MS,
    SESSIONS_BYTES_MAX,
)


class Session:
    """The unacknowledged command results of one client, by sequence number.

    Results below the sequence number `floor` were acknowledged and have been discarded.
    """

    __slots__ = ("floor", "results", "size_bytes", "used_ms")

    def __init__(self, used_ms: int) -> None:
        self.floor = 1
        self.results: dict[int, CommandResult] = {}
        self.size_bytes = 0
        self.used_ms = used_ms


class Sessions:
    """Table of client sessions, least recently used first. The order is replicated state."""

    __slots__ = ("_by_id", "_size_bytes")

    def __init__(self) -> None:
        self._by_id: dict[int, Session] = {}
        self._size_bytes = 0

    def __len__(self) -> int:
        return len(self._by_id)

    def open(self, session: int, time_ms: int) -> None:
        """Create a session, evicting the least recently used one if the table is full."""
        if len(self._by_id) >= SESSION_COUNT_MAX:
            self._remove(next(iter(self._by_id)))
        self._by_id[session] = Session(time_ms)

    def close(self, session: object) -> bool:
        """Remove a session, and return whether it existed."""
        if type(session) is not int or session not in self._by_id:
            return False
        self._remove(session)
        return True

    def find_result(
        self, session: int, sequence: int, acknowledged: int, time_ms: int
    ) -> CommandResult | None:
        """Return the stored result if this command is a retry, or None if it is new.

        Also marks the session as used at `time_ms`, and discards its results below `acknowledged`.

        Raises:
            CommandRejected: The session has expired, the sequence number was already acknowledged,
                or the session has too many unacknowledged results.
        """
        found = self._by_id.pop(session, None)
        if found is None:
            raise CommandRejected(codes.SESSION_EXPIRED, session=session)
        self._by_id[session] = found
        found.used_ms = time_ms
        if acknowledged > found.floor:
            found.floor = acknowledged
            for done in [number for number in found.results if number < acknowledged]:
                self._add_size(found, -measure_result(found.results.pop(done)))
        if sequence < found.floor:
            raise CommandRejected(codes.SESSION_STALE, sequence=sequence, floor=found.floor)
        stored = found.results.get(sequence)
        if stored is None and len(found.results) >= SESSION_RESULT_COUNT_MAX:
            raise CommandRejected(codes.SESSION_FULL, maximum=SESSION_RESULT_COUNT_MAX)
        if stored is None and found.size_bytes >= SESSION_RESULT_BYTES_MAX:
            raise CommandRejected(codes.SESSION_FULL, bytes_max=SESSION_RESULT_BYTES_MAX)
        return stored

    def store_result(self, session: int, sequence: int, result: CommandResult) -> None:
        """Store a command's result until the client acknowledges it.

        If all sessions together exceed `SESSIONS_BYTES_MAX`, the least recently used ones are
        evicted. This session is never among them, because it was just used.
        """
        found = self._by_id.get(session)
        if found is None:
            return
        found.results[sequence] = result
        self._add_size(found, measure_result(result))
        while self._size_bytes > SESSIONS_BYTES_MAX and len(self._by_id) > 1:
            self._remove(next(iter(self._by_id)))

    def expire(self, time_ms: int) -> int:
        """Remove the sessions that have been idle for `SESSION_TTL_MS`, and return how many."""
        expired = []
        for session, found in self._by_id.items():
            if found.used_ms + SESSION_TTL_MS > time_ms:
                break
            expired.append(session)
        for session in expired:
            self._remove(session)
        return len(expired)

    def _remove(self, session: int) -> None:
        self._size_bytes -= self._by_id.pop(session).size_bytes

    def _add_size(self, session: Session, added_bytes: int) -> None:
        session.size_bytes += added_bytes
        self._size_bytes += added_bytes

    def to_rows(self) -> list[list[Any]]:
        """Return snapshot rows `[id, floor, used_ms, [[sequence, result], ...]]` in LRU order."""
        return [
            [session, found.floor, found.used_ms, list(found.results.items())]
            for session, found in self._by_id.items()
        ]

    def restore_row(self, row: list[Any]) -> None:
        """Add a session from a snapshot row that `to_rows` produced.

        Raises:
            TypeError: An ID, sequence number or time in the row is not an integer.
        """
        session, floor, used_ms, results = row
        numbers = (session, floor, used_ms, *(sequence for sequence, _ in results))
        if any(type(number) is not int for number in numbers):
            raise TypeError("a session's numbers are whole")
        added = self._by_id[session] = Session(used_ms)
        added.floor = floor
        added.results = {sequence: CommandResult(*result) for sequence, result in results}
        self._add_size(added, sum(map(measure_result, added.results.values())))


def measure_result(result: CommandResult) -> int:
    """Return the bytes that a stored result counts toward the session limits.

    This is a fixed overhead, plus an overhead and any value read for each operation of a
    transaction.
    """
    size_bytes = RECORD_OVERHEAD_BYTES
    for read in result.details.get("results", ()):
        size_bytes += RECORD_OVERHEAD_BYTES + len(read.get("value", b""))
    return size_bytes
