"""Client sessions: a repeated command gives its first result again, and is not executed again.

Owns the table of results. It is part of the state and of snapshots, and it forgets by entries of
the log only, so that all members agree on what is a repetition.

Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), section 6.3.
"""

from __future__ import annotations

from typing import Any

from neuro.cluster.kv import command_result as codes
from neuro.cluster.kv.command_result import Outcome, Refusal
from neuro.cluster.kv.limits import (
    RECORD_OVERHEAD_BYTES,
    SESSION_COUNT_MAX,
    SESSION_RESULT_BYTES_MAX,
    SESSION_RESULT_COUNT_MAX,
    SESSION_TTL_MS,
    SESSIONS_BYTES_MAX,
)


class Session:
    """`floor`: results of sequences below it were received and are gone."""

    __slots__ = ("floor", "results", "size_bytes", "used_ms")

    def __init__(self, used_ms: int) -> None:
        self.floor = 1
        self.results: dict[int, Outcome] = {}
        self.size_bytes = 0
        self.used_ms = used_ms


class Sessions:
    """All sessions, least recently used first; the order is part of the state."""

    __slots__ = ("_by_id", "_size_bytes")

    def __init__(self) -> None:
        self._by_id: dict[int, Session] = {}
        self._size_bytes = 0

    def __len__(self) -> int:
        return len(self._by_id)

    def open(self, session: int, time_ms: int) -> None:
        """Adds a session; the least recently used gives way when there are too many."""
        if len(self._by_id) >= SESSION_COUNT_MAX:
            self._forget(next(iter(self._by_id)))
        self._by_id[session] = Session(time_ms)

    def close(self, session: object) -> bool:
        """Forgets a session; whether there was one."""
        if type(session) is not int or session not in self._by_id:
            return False
        self._forget(session)
        return True

    def recall(
        self, session: int, sequence: int, acknowledged: int, time_ms: int
    ) -> Outcome | None:
        """The result if the command was executed before; None when it is new.

        Raises:
            Refusal: the session is gone, or the command can not be judged any more.
        """
        found = self._by_id.pop(session, None)
        if found is None:
            raise Refusal(codes.SESSION_EXPIRED, session=session)
        self._by_id[session] = found
        found.used_ms = time_ms
        if acknowledged > found.floor:
            found.floor = acknowledged
            for done in [number for number in found.results if number < acknowledged]:
                self._count(found, -measure(found.results.pop(done)))
        if sequence < found.floor:
            raise Refusal(codes.SESSION_STALE, sequence=sequence, floor=found.floor)
        known = found.results.get(sequence)
        if known is None and len(found.results) >= SESSION_RESULT_COUNT_MAX:
            raise Refusal(codes.SESSION_FULL, maximum=SESSION_RESULT_COUNT_MAX)
        if known is None and found.size_bytes >= SESSION_RESULT_BYTES_MAX:
            raise Refusal(codes.SESSION_FULL, bytes_max=SESSION_RESULT_BYTES_MAX)
        return known

    def remember(self, session: int, sequence: int, result: Outcome) -> None:
        """Keeps a result until the client says that it has it.

        Where all sessions keep too much, the least recently used give way: never this one, which
        was used just now.
        """
        found = self._by_id.get(session)
        if found is None:
            return
        found.results[sequence] = result
        self._count(found, measure(result))
        while self._size_bytes > SESSIONS_BYTES_MAX and len(self._by_id) > 1:
            self._forget(next(iter(self._by_id)))

    def expire(self, time_ms: int) -> int:
        """Forgets what was not used for SESSION_TTL_MS; how many."""
        expired = []
        for session, found in self._by_id.items():
            if found.used_ms + SESSION_TTL_MS > time_ms:
                break
            expired.append(session)
        for session in expired:
            self._forget(session)
        return len(expired)

    def _forget(self, session: int) -> None:
        self._size_bytes -= self._by_id.pop(session).size_bytes

    def _count(self, session: Session, added_bytes: int) -> None:
        session.size_bytes += added_bytes
        self._size_bytes += added_bytes

    def freeze(self) -> list[list[Any]]:
        """Rows of `[id, floor, used_ms, [[sequence, outcome], ...]]` in their order."""
        return [
            [session, found.floor, found.used_ms, list(found.results.items())]
            for session, found in self._by_id.items()
        ]

    def thaw(self, row: list[Any]) -> None:
        """Adds a session from a row of `freeze`.

        Raises:
            TypeError: it is none.
        """
        session, floor, used_ms, results = row
        numbers = (session, floor, used_ms, *(sequence for sequence, _ in results))
        if any(type(number) is not int for number in numbers):
            raise TypeError("a session's numbers are whole")
        added = self._by_id[session] = Session(used_ms)
        added.floor = floor
        added.results = {sequence: Outcome(*result) for sequence, result in results}
        self._count(added, sum(map(measure, added.results.values())))


def measure(result: Outcome) -> int:
    """Bytes that a result counts for: the values that a transaction has read, and an allowance."""
    size_bytes = RECORD_OVERHEAD_BYTES
    for read in result.facts.get("results", ()):
        size_bytes += RECORD_OVERHEAD_BYTES + len(read.get("value", b""))
    return size_bytes
