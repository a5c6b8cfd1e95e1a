"""Collects the confirmations of a purge or an upload directly from the other members.

The node that waits calls each live member, which replies once it has applied the write. Writes are
applied in order, so one call per member is in flight, and it covers all earlier writes. A write for
which no client waits causes no calls.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.util.backoff import Backoff
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import Changes

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection, Iterable

    from neuro.cluster.coordination.member_calls import Calls

REPLY_WAIT_S: Final = 1.0
"""How long a member that is behind holds a call."""
RETRY_S_MIN: Final = 0.1
RETRY_S_MAX: Final = 1.0


class Awaited(NamedTuple):
    """The sequence numbers of the oldest and the newest write that wait for a member."""

    first: int
    last: int


class Applied(NamedTuple):
    """The newest of the awaited writes that a member has applied."""

    sequence: int
    digest: bytes | None


def declare_confirmation(name: str) -> Procedure[Awaited, Applied]:
    """Return the procedure that confirms the writes of one sequence."""
    return Procedure(name, Awaited, Applied, wait_s=REPLY_WAIT_S)


@dataclass(slots=True, eq=False)
class _Wait:
    sequence: int
    skipped: Collection[int]
    applied: set[int] = field(default_factory=set)
    pending: set[int] = field(default_factory=set)
    finished: Changes = field(default_factory=Changes)


class Confirmations(Service):
    """Both sides of the confirmations of one sequence of writes.

    Args:
        list_live: Returns the members that hold a lease.
        get_position: Returns the sequence number of the last write that this node has applied.
        get_digest: Identifies a write by more than its number, which a restored log reuses.
    """

    def __init__(
        self,
        calls: Calls,
        procedure: Procedure[Awaited, Applied],
        *,
        list_live: Callable[[], Iterable[int]],
        get_position: Callable[[], int],
        get_digest: Callable[[int], bytes | None],
    ) -> None:
        self._calls = calls
        self._procedure = procedure
        self._list_live = list_live
        self._get_position = get_position
        self._get_digest = get_digest
        self._waits: set[_Wait] = set()
        self._callers: dict[int, asyncio.Task[None]] = {}
        self._advanced = Changes()

    async def _lifespan(self) -> AsyncIterator[None]:
        with self._calls.offer(self._procedure, self._confirm):
            yield
        await cancel_tasks(*self._callers.values())

    async def collect(
        self, sequence: int, timeout_s: float, skipped: Collection[int] = ()
    ) -> set[int]:
        """Wait until all live nodes except `skipped` have applied a write, or for `timeout_s`.

        Returns:
            The nodes that have applied it.
        """
        wait = _Wait(sequence, skipped)
        self._waits.add(wait)
        try:
            self._record(self._calls.node, self._get_position(), [wait])
            self._update_pending(wait)
            await wait.finished.wait_until(lambda: not wait.pending, timeout_s)
        finally:
            self._waits.remove(wait)
        return wait.applied

    def on_position_changed(self) -> None:
        """Confirm the writes that this node has just applied."""
        self._advanced.notify()
        self._record(self._calls.node, self._get_position(), self._waits)

    def on_members_changed(self) -> None:
        """Stop waiting for the nodes whose lease has ended, and wait for new ones."""
        for wait in self._waits:
            self._update_pending(wait)
            if not wait.pending:
                wait.finished.notify()

    def _update_pending(self, wait: _Wait) -> None:
        """Wait for the live nodes that have not confirmed, and start a caller for each peer."""
        own = self._calls.node
        live = {own, *self._list_live()}
        wait.pending = live.difference(wait.applied, wait.skipped)
        for node in wait.pending - {own}:
            if node not in self._callers:
                self._callers[node] = asyncio.create_task(self._call(node))

    @staticmethod
    def _record(node: int, position: int, waits: Iterable[_Wait]) -> None:
        for wait in waits:
            if wait.sequence <= position:
                wait.applied.add(node)
                wait.pending.discard(node)
                if not wait.pending:
                    wait.finished.notify()

    async def _call(self, node: int) -> None:
        """Request confirmations from a member until no write waits for it."""
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        try:
            while sequences := self._list_unconfirmed(node):
                awaited = Awaited(min(sequences), max(sequences))
                try:
                    reply = await self._calls.call(node, self._procedure, awaited)
                except CallFailed:
                    await backoff.wait()
                    continue
                backoff.reset()
                if reply.sequence >= awaited.first and reply == self._identify(reply.sequence):
                    self._record(node, reply.sequence, self._waits)
                else:
                    await asyncio.sleep(RETRY_S_MIN)
        finally:
            del self._callers[node]

    def _list_unconfirmed(self, node: int) -> list[int]:
        """Return the sequence numbers of the writes that wait for a member."""
        return [wait.sequence for wait in self._waits if node in wait.pending]

    async def _confirm(self, awaited: Awaited) -> Applied:
        await self._advanced.wait_until(lambda: self._get_position() >= awaited.first, REPLY_WAIT_S)
        return self._identify(min(self._get_position(), awaited.last))

    def _identify(self, sequence: int) -> Applied:
        return Applied(sequence, self._get_digest(sequence))
