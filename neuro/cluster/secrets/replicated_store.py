"""The vault of a node that is, or may become, one of several: files, and the group's log.

Owns which of the two holds. A node alone keeps its secrets in files, where nobody can copy them who
speaks to the store. With the first other member they are carried up into the group's log, and from
then on all nodes read and write them there. The files stay, as a copy: clients come with the start
of a node, and its replica knows nothing before there is a quorum. So whoever loses its group, or
the log, still has them, and brings them along. What a group, or a backup of one, has left in the
log of a node alone goes back into its files, and out of the log.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from neuro.cluster.control_plane.listeners import Signal
from neuro.cluster.control_plane.replicated_log import CommandRefused
from neuro.errors import NeuroCacheError
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from neuro.cluster.control_plane.secret_store import GroupSecrets
    from neuro.cluster.secrets.local_store import FileVault

KEPT: Final = ("account/", "certificate/", "failure/", "tickets")
"""What stays in files; nobody ever forgets any of it. Proofs are good for a minute."""
_OF_OTHERS: Final = ("config/", "count/", "dns/")
"""Changes all the time, and is none of our business."""
_WAIT_S: Final = 5.0
"""For a group to be there, before whoever writes is told that it is not."""
_CARRY_S: Final = 60
"""Nobody else asks for certificates that are on their way; thousands take seconds."""
_FOUNDING_S: Final = 2.0
"""In a group that has nothing yet, another founder may be about to bring what it had alone."""
_AGAIN_S: Final = 1.0
_log = logging.getLogger("neuro.server")


class CommonVault:
    """See `Vault`; `start`, then `close`."""

    def __init__(self, own: FileVault, group: GroupSecrets, company: asyncio.Event | None) -> None:
        """`company` is set once there are other nodes; None: there may always be some."""
        self._own = own
        self._group = group
        self._company = company or asyncio.Event()
        if company is None:
            self._company.set()
        self._is_newest = self._is_alone  # what others bring along is from an earlier group
        self._turn_s = 0  # for how long this node has taken its turn while it was alone
        self._known: dict[str, bytes] = {}
        self._left_out: set[str] = set()  # the group has no room for them
        self._is_settled = asyncio.Event()  # alone, and its files have all that there is
        self._is_joined = asyncio.Event()
        self._has_changed = asyncio.Event()
        self._on_change: Signal[[]] = Signal()
        self._leave = [own.watch(self._note_own), group.watch(self._note_group)]
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Goes to the group as soon as there is one."""
        self._task = keep_running(self._run, "secret replication")

    async def close(self) -> None:
        """What there is can still be read."""
        for leave in self._leave:
            leave()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def items(self, prefix: str) -> dict[str, bytes]:
        """See `Vault`."""
        own = self._own.items(prefix)
        if not self._is_joined.is_set():
            return own
        kept = {name: value for name, value in own.items() if name.startswith(KEPT)}
        return kept | self._group.items(prefix)

    async def put(self, name: str, value: bytes | None) -> None:
        """See `Vault`."""
        if value is None:
            await self._own.put(name, None)
        keeper = await self._find_keeper()
        try:
            await keeper.put(name, value)
        except CommandRefused:
            # No room. An older value there would hide this one.
            if not name.startswith(KEPT) or self._group.items(name).get(name):
                raise
            self._leave_out(name)
            await self._own.put(name, value)
            self._on_change()

    async def take_turn(self, seconds: int) -> bool:
        """See `Vault`."""
        keeper = await self._find_keeper()
        self._turn_s = seconds
        return await keeper.take_turn(seconds)

    async def end_turn(self) -> None:
        """See `Vault`."""
        self._turn_s = 0
        await (await self._find_keeper()).end_turn()

    async def wait_current(self) -> None:
        """See `Vault`."""
        await (self._is_settled if self._is_alone else self._is_joined).wait()

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """See `Vault`."""
        return self._on_change.watch(listener)

    @property
    def _is_alone(self) -> bool:
        return not self._company.is_set()

    async def _find_keeper(self) -> FileVault | GroupSecrets:
        """Where to write now.

        Raises:
            TimeoutError: the log cannot be read yet; of several nodes, it has no quorum.
        """
        keeper = self._own if self._is_alone else self._group
        async with asyncio.timeout(_WAIT_S):
            await self.wait_current()
        return keeper

    def _note_own(self) -> None:
        if self._is_settled.is_set() and not self._is_joined.is_set():
            self._on_change()

    def _note_group(self) -> None:
        """Before this node has joined, its replica still goes through what has long changed."""
        known = self._read_ours()
        is_new, self._known = known != self._known, known
        if is_new and self._is_joined.is_set():
            self._has_changed.set()
            self._on_change()

    def _read_ours(self) -> dict[str, bytes]:
        found = self._group.items("")
        return {name: value for name, value in found.items() if not name.startswith(_OF_OTHERS)}

    async def _run(self) -> None:
        await self._group.wait_current()
        if self._is_newest:
            await _insist(self._settle)
            await self._company.wait()
            await self._group.wait_current()
        while True:
            self._has_changed.clear()
            await _insist(self._carry_up)
            if not self._is_joined.is_set():
                if not self._read_ours():
                    await asyncio.sleep(_FOUNDING_S)
                self._is_joined.set()
                self._on_change()
            await self._copy_down(self._group.items(""))
            await self._has_changed.wait()

    async def _settle(self) -> None:
        """Takes what is left in the log back into the files: one day, others might read it there.

        Where both have a value, the file's stays: this node may have been alone since the group.
        """
        own, left = self._own.items(""), self._group.items("")
        missing = {name: value for name, value in left.items() if name not in own}
        is_whole = await self._copy_down(missing)
        self._is_settled.set()
        self._on_change()
        kept = [name for name in left if name.startswith(KEPT)]
        if is_whole and kept:
            await self._group.forget(kept)

    async def _carry_up(self) -> None:
        """Gives the group what only this node has: it was alone, or the group has lost its log."""
        known, own = self._group.items(""), self._own.items("")
        if self._is_newest:
            missing = [name for name, value in own.items() if known.get(name) != value]
        else:
            missing = [name for name in own if name.startswith(KEPT) and name not in known]
        missing = [name for name in missing if name not in self._left_out]
        takes_turn = not self._is_joined.is_set() and bool(missing or self._turn_s)
        if takes_turn:
            await self._group.take_turn(self._turn_s or _CARRY_S)
        for name in missing:
            if not await self._group.bring(name, own[name], is_newest=self._is_newest):
                self._leave_out(name)
        if takes_turn and not self._turn_s:
            await self._group.end_turn()
        self._is_newest = False

    def _leave_out(self, name: str) -> None:
        """Not offered again: each time would be an entry of the log, from every node."""
        if not self._left_out:
            _log.warning(
                "cluster secret store full",
                extra={"effect": "each node stores further secrets locally"},
            )
        self._left_out.add(name)

    async def _copy_down(self, values: Mapping[str, bytes]) -> bool:
        """Whether the files have all of them now."""
        own = self._own.items("")
        for name, value in values.items():
            if name.startswith(KEPT) and own.get(name) != value:
                try:
                    await self._own.put(name, value)
                except OSError as error:
                    reason = error.strerror
                    _log.warning("saving cluster secret to disk failed", extra={"reason": reason})
                    return False
                await asyncio.sleep(0)  # each is written to the disk: others have their turn
        return True


async def _insist(work: Callable[[], Awaitable[None]]) -> None:
    """Again and again, until the group has taken it."""
    while True:
        try:
            return await work()
        except NeuroCacheError as error:
            _log.debug("secret not replicated yet", extra={"reason": error.message})
            await asyncio.sleep(_AGAIN_S)
