"""Small secrets through the group's log: every node reads its own replica, any may write.

Owns the way from a name and a value to a proposal, and whose turn it is to do what only one node
should. What the values mean is the business of neuro.tls.
"""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING, Final

from neuro.cluster.control_plane.listeners import Signal
from neuro.cluster.control_plane.replicated_log import CommandRefused
from neuro.cluster.kv.command_result import COMPARE_FAILED
from neuro.cluster.metadata import Op, commands
from neuro.cluster.metadata.auxiliary_tables import ANY_REVISION

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.cluster.control_plane.replicated_log import GroupLog

_TURN: Final = "turn"


class GroupSecrets:
    """See `neuro.cluster.secrets.local_store.Vault`; every call that writes may raise a ReplicaError."""

    def __init__(
        self, log: GroupLog, *, propose_ms: int, now_s: Callable[[], float] = time.time
    ) -> None:
        self._log = log
        self._propose_ms = propose_ms
        self._now_s = now_s
        self._on_change: Signal[[]] = Signal()
        self._seen_revision = 0

    def items(self, prefix: str) -> dict[str, bytes]:
        """What this node's replica holds under names that begin so."""
        found = self._log.machine.secrets.items(prefix)
        return {name: value for name, (_, value) in found.items()}

    def find(self, name: str) -> tuple[int, bytes]:
        """The revision of a name and its value; 0 and nothing where there is none."""
        return self._log.machine.secrets.items(name).get(name, (0, b""))

    def find_all(self, prefix: str) -> dict[str, tuple[int, bytes]]:
        """As `items`, each behind its revision."""
        return self._log.machine.secrets.items(prefix)

    async def swap(self, name: str, value: bytes, revision: int) -> bool:
        """Keeps a value unless somebody has changed it since that revision; whether it is kept."""
        try:
            await self._say(name, value, revision)
        except CommandRefused as error:
            if error.reason != COMPARE_FAILED:
                raise
            return False
        return True

    async def put(self, name: str, value: bytes | None) -> None:
        """Keeps a value in the group; None forgets it. In force on a majority on return."""
        await self._say(name, value or b"", ANY_REVISION)

    async def bring(self, name: str, value: bytes, *, is_newest: bool) -> bool:
        """Keeps what a node had by itself; where the group has another value, only the newest.

        Returns:
            False where the group has no room for it.
        """
        try:
            await self._say(name, value, ANY_REVISION if is_newest else 0)
        except CommandRefused as error:
            return error.reason == COMPARE_FAILED
        return True

    async def forget(self, names: Iterable[str]) -> None:
        """Takes values out of the group, and out of what this node's log says of the past."""
        for name in names:
            await self.put(name, None)
        await self._log.forget_past()

    async def take_turn(self, seconds: int) -> bool:
        """Whether this node alone may do for so long what one node at a time should.

        A turn ends with its holder's lease. Else by the wall clocks of the nodes: where they differ
        by minutes, two may do it at once.
        """
        revision, node, until_s = self._find_turn()
        now_s = int(self._now_s())
        if node != self._log.node and now_s < until_s <= now_s + seconds:
            holder = self._log.machine.registry.nodes.get(node)
            # A holder that the group has never heard of may still be on its way to it.
            if holder is None or holder.is_alive:
                return False
        try:
            await self._say(_TURN, b"%d %d" % (self._log.node, now_s + seconds), revision)
        except CommandRefused:
            return False
        return True

    async def end_turn(self) -> None:
        """Another node may do it, if it was this one's turn."""
        revision, node, _ = self._find_turn()
        if node == self._log.node:
            with contextlib.suppress(CommandRefused):
                await self._say(_TURN, b"", revision)

    async def wait_current(self) -> None:
        """Returns when this replica has been, since the start, as new as any kept value."""
        await self._log.wait_current()

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Calls when values have changed; the result ends it."""
        return self._on_change.watch(listener)

    def note_applied(self) -> None:
        """The replica has applied something."""
        revision = self._log.machine.secrets.revision
        if revision != self._seen_revision:
            self._seen_revision = revision
            self._on_change()

    def _find_turn(self) -> tuple[int, int, int]:
        """Revision, node, and until when in wall seconds; zeros while it is nobody's."""
        revision, value = self._log.machine.secrets.items(_TURN).get(_TURN, (0, b"0 0"))
        node, until_s = map(int, value.split())
        return revision, node, until_s

    async def _say(self, name: str, value: bytes, expected: int) -> None:
        body = commands.pack_secret(name, value, expected)
        await self._log.say(Op.SECRET, 0, body, timeout_ms=self._propose_ms)
