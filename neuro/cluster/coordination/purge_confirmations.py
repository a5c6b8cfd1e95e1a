"""Collects the confirmations of a purge directly from the other members.

The node that waits calls each live member, which replies once it has applied the purge. Purges are
applied in order, so one call per member is in flight, and it covers all earlier purges. A purge for
which no client waits causes no calls.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import Changes

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable

    from neuro.cluster.backends.replicated_log import ReplicatedLog
    from neuro.cluster.coordination.member_calls import MemberCalls

REPLY_WAIT_S: Final = 1.0
"""How long a member that is behind holds a call."""
RETRY_S_MIN: Final = 0.1
RETRY_S_MAX: Final = 1.0
_PROCEDURE: Final = "purge-applied"


@dataclass(slots=True, eq=False)
class _Wait:
    sequence: int
    applied: set[int] = field(default_factory=set)
    pending: set[int] = field(default_factory=set)
    finished: Changes = field(default_factory=Changes)


class PurgeConfirmations(Service):
    """Both sides of the confirmations. `get_position` returns this node's last applied purge."""

    def __init__(
        self, log: ReplicatedLog, calls: MemberCalls, get_position: Callable[[], int]
    ) -> None:
        self._log = log
        self._calls = calls
        self._get_position = get_position
        self._waits: set[_Wait] = set()
        self._callers: dict[int, asyncio.Task[None]] = {}
        self._advanced = Changes()

    async def _lifespan(self) -> AsyncIterator[None]:
        with self._calls.offer(_PROCEDURE, self._confirm):
            yield
        await cancel_tasks(*self._callers.values())

    async def collect(self, sequence: int, timeout_s: float) -> set[int]:
        """Wait until all live nodes have applied a purge. Return those that did so in time."""
        wait = _Wait(sequence)
        self._waits.add(wait)
        try:
            self._record(self._log.node, self._get_position(), [wait])
            self._update_pending(wait)
            await wait.finished.wait_until(lambda: not wait.pending, timeout_s)
        finally:
            self._waits.remove(wait)
        return wait.applied

    def on_position_changed(self) -> None:
        """Confirm the purges that this node has just applied."""
        self._advanced.notify()
        self._record(self._log.node, self._get_position(), self._waits)

    def on_members_changed(self) -> None:
        """Stop waiting for the nodes whose lease has ended, and wait for new ones."""
        for wait in self._waits:
            self._update_pending(wait)
            if not wait.pending:
                wait.finished.notify()

    def _update_pending(self, wait: _Wait) -> None:
        """Wait for the live nodes that have not confirmed, and start a caller for each peer."""
        own = self._log.node
        live = {own, *self._log.machine.registry.leases}
        wait.pending = live - wait.applied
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
        """Request confirmations from a member until no purge waits for it."""
        retry_s = RETRY_S_MIN
        try:
            while sequences := self._list_unconfirmed(node):
                first, last = min(sequences), max(sequences)
                reply = await self._calls.call(node, _PROCEDURE, first, last, wait_s=REPLY_WAIT_S)
                retry_s = min(2 * retry_s, RETRY_S_MAX) if reply is None else RETRY_S_MIN
                position = self._parse_position(reply)
                if position is not None and position >= first:
                    self._record(node, position, self._waits)
                else:
                    await asyncio.sleep(retry_s)
        finally:
            del self._callers[node]

    def _list_unconfirmed(self, node: int) -> list[int]:
        """Return the sequence numbers of the purges that wait for a member."""
        return [wait.sequence for wait in self._waits if node in wait.pending]

    def _parse_position(self, reply: object) -> int | None:
        """Return the position in a reply, or None unless it names a purge of this node's log."""
        match reply:
            case [int(position), _] if reply == self._identify(position):
                return position
            case _:
                return None

    async def _confirm(self, first: int, last: int) -> object:
        """Wait for the purge `first`, and name the newest applied one up to `last`."""
        await self._advanced.wait_until(lambda: self._get_position() >= first, REPLY_WAIT_S)
        newest = min(self._get_position(), last)
        return self._identify(newest)

    def _identify(self, sequence: int) -> list[object]:
        """Identify a purge by more than its number, which a restored log reuses."""
        return [sequence, self._log.machine.purges.digest(sequence)]
