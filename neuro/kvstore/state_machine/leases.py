"""Leases: groups of keys that are deleted together unless the lease is renewed in time.

Deadlines use the replicated clock, which is the sum of the elapsed times in `TICK` entries. A lease
that is granted or renewed between two ticks starts its TTL at the second one. A lease can therefore
expire late, for example after an election or a pause, but never early.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import Any, Final

from neuro.kvstore.state_machine import command_result as codes
from neuro.kvstore.state_machine.command_result import CommandRejected
from neuro.kvstore.state_machine.limits import (
    LEASE_COUNT_MAX,
    LEASE_TTL_MS_MAX,
    LEASE_TTL_MS_MIN,
)

LISTED_KEYS_MAX: Final = 5_000
"""Most keys listed when a lease is described, so that the response fits in one frame. The lease
itself may have more.
"""


class Lease:
    """The TTL, deadline and attached keys of one lease.

    `deadline_ms` is on the replicated clock. It is None from a grant or renewal until the next
    tick.
    """

    __slots__ = ("deadline_ms", "keys", "ttl_ms")

    def __init__(self, ttl_ms: int) -> None:
        self.ttl_ms = ttl_ms
        self.deadline_ms: int | None = None
        self.keys: set[str] = set()


class Leases:
    """Table of all leases by ID. An ID derives from the grant's log index, and is never reused."""

    __slots__ = ("_by_id", "_deadlines", "_pending")

    def __init__(self) -> None:
        self._by_id: dict[int, Lease] = {}
        self._deadlines: list[tuple[int, int]] = []
        # Leases that get a deadline at the next tick. This is a dict because the iteration order
        # must not depend on hashes.
        self._pending: dict[int, None] = {}

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[int]:
        return iter(self._by_id)

    def find(self, lease: object) -> Lease:
        """Return the lease with this ID.

        Raises:
            CommandRejected: The lease does not exist.
        """
        found = self._by_id.get(lease) if type(lease) is int else None
        if found is None:
            raise CommandRejected(codes.LEASE_NOT_FOUND, lease=lease if type(lease) is int else 0)
        return found

    def grant(self, lease: int, ttl_ms: object) -> None:
        """Create a lease with the ID `lease`. Its TTL starts at the next tick.

        Raises:
            CommandRejected: The TTL is out of range, or there are too many leases.
        """
        if type(ttl_ms) is not int or not LEASE_TTL_MS_MIN <= ttl_ms <= LEASE_TTL_MS_MAX:
            raise CommandRejected(
                codes.INVALID_REQUEST,
                reason=f"invalid lease TTL: expected {LEASE_TTL_MS_MIN} to {LEASE_TTL_MS_MAX} ms",
            )
        if len(self._by_id) >= LEASE_COUNT_MAX:
            raise CommandRejected(codes.LIMIT_REACHED, limit="leases", maximum=LEASE_COUNT_MAX)
        self._by_id[lease] = Lease(ttl_ms)
        self._pending[lease] = None

    def renew(self, lease: object) -> Lease:
        """Restart a lease's TTL at the next tick, and return the lease.

        Raises:
            CommandRejected: The lease does not exist.
        """
        found = self.find(lease)
        found.deadline_ms = None
        self._pending[int(lease)] = None  # type: ignore[call-overload]
        return found

    def remove(self, lease: int) -> list[str]:
        """Remove a lease and return its keys, sorted. The caller must delete them."""
        keys = sorted(self._by_id.pop(lease).keys)
        self._pending.pop(lease, None)
        return keys

    def attach(self, lease: int, key: str) -> None:
        """Attach a key to a lease, so that it is deleted with the lease. ID 0 does nothing."""
        if lease:
            self._by_id[lease].keys.add(key)

    def detach(self, lease: int, key: str) -> None:
        """Detach a key from a lease. ID 0 or an unknown ID does nothing."""
        found = self._by_id.get(lease)
        if found is not None:
            found.keys.discard(key)

    def pop_expired(self, time_ms: int) -> Iterator[int]:
        """Yield the IDs of the leases that have expired by `time_ms`, earliest first.

        The caller must remove each lease before it requests the next one.
        """
        while self._deadlines and self._deadlines[0][0] <= time_ms:
            deadline_ms, lease = self._deadlines[0]
            found = self._by_id.get(lease)
            if found is not None and found.deadline_ms == deadline_ms:
                yield lease
            heapq.heappop(self._deadlines)

    def assign_deadlines(self, time_ms: int) -> None:
        """Set the deadlines of the leases that were granted or renewed since the last tick."""
        for lease in self._pending:
            found = self._by_id[lease]
            found.deadline_ms = time_ms + found.ttl_ms
            heapq.heappush(self._deadlines, (found.deadline_ms, lease))
        self._pending.clear()
        if len(self._deadlines) > 2 * len(self._by_id) + 64:
            self._deadlines = _build_deadline_heap(self._by_id)

    def describe(self, lease: int, time_ms: int) -> dict[str, Any]:
        """Return a lease's TTL, remaining time and first `LISTED_KEYS_MAX` keys for a response.

        A lease that has no deadline yet reports its full TTL as remaining.

        Raises:
            CommandRejected: The lease does not exist.
        """
        found = self.find(lease)
        deadline_ms = found.deadline_ms
        remaining_ms = found.ttl_ms if deadline_ms is None else max(0, deadline_ms - time_ms)
        return {
            "lease": lease,
            "ttl_ms": found.ttl_ms,
            "left_ms": remaining_ms,
            "keys": heapq.nsmallest(LISTED_KEYS_MAX, found.keys),
            "key_count": len(found.keys),
        }

    def to_rows(self) -> list[list[Any]]:
        """Return snapshot rows `[id, ttl_ms, deadline_ms]`, sorted by ID.

        Attached keys are omitted, because each record stores its lease ID.
        """
        return [[lease, self._by_id[lease].ttl_ms, self._by_id[lease].deadline_ms]
                for lease in sorted(self._by_id)]  # fmt: skip

    def restore_row(self, row: list[Any]) -> None:
        """Add a lease from a snapshot row that `to_rows` produced.

        Raises:
            TypeError: A value in the row is not an integer.
        """
        lease, ttl_ms, deadline_ms = row
        if not type(lease) is type(ttl_ms) is int or type(deadline_ms or 0) is not int:
            raise TypeError("a lease is whole numbers")
        added = self._by_id[lease] = Lease(ttl_ms)
        added.deadline_ms = deadline_ms
        if deadline_ms is None:
            self._pending[lease] = None
        else:
            heapq.heappush(self._deadlines, (deadline_ms, lease))


def _build_deadline_heap(by_id: dict[int, Lease]) -> list[tuple[int, int]]:
    """Rebuild the deadline heap without the stale entries of renewed or removed leases."""
    return sorted(
        (found.deadline_ms, lease)
        for lease, found in by_id.items()
        if found.deadline_ms is not None
    )
