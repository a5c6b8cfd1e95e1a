"""Keys of TLS session tickets: a client that was here today needs no full handshake.

Owns their age: whoever gets hold of one can read what was said under TLS 1.2 in its time, so
they are replaced twice a day and forgotten a day later. All threads have the same, all nodes of a
group too, and a restart keeps them: its first minute is busy enough.

Source: RFC 5077 section 5.5; RFC 8446 section 4.6.1.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import struct
import time
from typing import TYPE_CHECKING, Final

from neuro.errors import NeuroCacheError
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.cluster.secrets.local_store import Vault
    from neuro.engine.settings import TlsEngine

KEY_BYTES: Final = 48
ROTATE_S: Final = 12 * 3_600
AGAIN_S: Final = 5.0
KEY_COUNT: Final = 3
"""The newest encrypts; a ticket is good for a day at least."""
_NAME: Final = "tickets"
_RECORD: Final = struct.Struct(f"<Q{KEY_BYTES}s")  # made at, in seconds; the key
_log = logging.getLogger("neuro.server")


class TicketKeys:
    """Gives the engine its keys, and `share` those that are kept; `start`, then `close`."""

    def __init__(
        self,
        vault: Vault,
        engine: TlsEngine,
        share: Callable[[Sequence[bytes]], None] = lambda _keys: None,
    ) -> None:
        self._share = share
        self._vault = vault
        self._engine = engine
        self._records: list[tuple[int, bytes]] = []  # as the vault has them
        self._spare: tuple[int, bytes] | None = None  # made, and not kept yet
        self._given: list[bytes] = []  # as the engine has them
        self._leave: Callable[[], None] | None = None
        self._task: asyncio.Task[None] | None = None

    def give_first(self) -> None:
        """Best before it has certificates: with other keys the engine loads them all again."""
        self._note()
        if not self._records:
            # Until the group is there, this node can at least take up its own sessions.
            self._give([self._find_spare(_now_s())[1]])

    def start(self, vault: Vault | None = None) -> None:
        """Uses the keys that there are, and replaces them in time; in `vault` from now on."""
        self._vault = vault or self._vault
        self._leave = self._vault.watch(self._note)
        self._note()
        self._task = keep_running(self._run, "rotate ticket keys")

    async def close(self) -> None:
        """Replaces them no more."""
        if self._leave is not None:
            self._leave()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def _note(self) -> None:
        stored = self._vault.items(_NAME).get(_NAME, b"")
        records = list(_RECORD.iter_unpack(stored)) if len(stored) % _RECORD.size == 0 else []
        if records and records != self._records:
            self._records = records
            self._give([key for _, key in records])
            self._share([key for _, key in records])

    def _give(self, keys: list[bytes]) -> None:
        if keys != self._given:
            self._engine.set_ticket_keys(keys)
            self._given = keys

    async def _run(self) -> None:
        self.give_first()
        # What the group has is not replaced by a node that has not heard of it yet.
        await self._vault.wait_current()
        while True:
            now_s = _now_s()
            # A clock that was set back makes a key from the future: it is old enough, too.
            age_s = abs(now_s - self._records[0][0]) if self._records else ROTATE_S
            if age_s < ROTATE_S:
                await asyncio.sleep(ROTATE_S - age_s)
            elif not await self._rotate(now_s):
                await asyncio.sleep(AGAIN_S)

    async def _rotate(self, now_s: int) -> bool:
        """Two nodes that do so at once lose one key, and its clients a short cut."""
        records = [self._find_spare(now_s), *self._records][:KEY_COUNT]
        try:
            await self._vault.put(_NAME, b"".join(_RECORD.pack(*each) for each in records))
        except (OSError, NeuroCacheError) as error:
            # A group that has no leader now. Its nodes agree as soon as it has one.
            _log.debug("ticket keys not stored yet", extra={"reason": str(error)})
            return False
        self._spare = None
        self._note()
        return True

    def _find_spare(self, now_s: int) -> tuple[int, bytes]:
        if self._spare is None:
            self._spare = (now_s, secrets.token_bytes(KEY_BYTES))
        return self._spare


def _now_s() -> int:
    return int(time.time())
