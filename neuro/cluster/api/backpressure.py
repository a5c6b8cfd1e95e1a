"""Answers that clients have not read yet: how much may wait, of one client and of all.

Owns the bounds. An answer is made when its client takes it: until then what waits is the question,
which costs nothing, and not the megabytes that it leads to. Never knows what an answer says.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final, Protocol

UNSENT_BYTES_MAX: Final = 64 << 10
"""With more than this unsent, a connection is answered nothing and asked nothing further. All that
there may be have 256 MiB then, and the last answer of each."""
ALL_BYTES_MAX: Final = 256 << 20
"""Of those that have more than that unsent, with what their answers will need. Beyond, who has not
caught up for longest must go."""
TURN_BYTES_MAX: Final = 1 << 20
"""Answers made in one turn of the event loop: others must not wait for many large ones."""
_log = logging.getLogger("neuro.cluster")


class SlowClient(Protocol):
    """A connection, as far as it matters here."""

    @property
    def unsent_bytes(self) -> int:
        """What it has been answered and has not read."""

    def answer_held(self) -> None:
        """Makes the answers that wait, as long as there is room."""

    def cut_off(self) -> None:
        """Ends it without another word."""


class Backlog:
    """One for all connections of a server; belongs to its event loop."""

    def __init__(self) -> None:
        self._slow: dict[SlowClient, None] = {}
        self._waiting: dict[SlowClient, None] = {}
        self._turn_bytes = 0
        self._is_turning = False
        self._pinned: dict[int, int] = {}
        self._pinned_bytes = 0

    @property
    def is_busy(self) -> bool:
        """True when enough was answered in this turn."""
        return self._turn_bytes >= TURN_BYTES_MAX

    def note_answer(self, size_bytes: int) -> None:
        """An answer was made that is not small."""
        self._turn_bytes += size_bytes
        self._turn_soon()

    def wait(self, client: SlowClient) -> None:
        """Has it answer in a later turn."""
        self._waiting.setdefault(client)
        self._turn_soon()

    def pin(self, value: bytes) -> None:
        """An answer that waits keeps a value, which the store itself may have replaced by now."""
        count = self._pinned.get(id(value), 0)
        self._pinned[id(value)] = count + 1
        self._pinned_bytes += 0 if count else len(value)

    def unpin(self, value: bytes) -> None:
        """One such answer less."""
        count = self._pinned.pop(id(value)) - 1
        if count:
            self._pinned[id(value)] = count
        else:
            self._pinned_bytes -= len(value)

    def note_slow(self, client: SlowClient) -> None:
        """It has more unsent than it should; makes room when all together have too much."""
        self._slow.setdefault(client)
        unsent_bytes = sum(slow.unsent_bytes for slow in self._slow)
        while self._slow and unsent_bytes + self._pinned_bytes > ALL_BYTES_MAX:
            longest = next(iter(self._slow))
            unsent_bytes -= longest.unsent_bytes
            del self._slow[longest]
            _log.warning("slow kv client disconnected")
            longest.cut_off()

    def forget(self, client: SlowClient) -> None:
        """It has caught up, or is gone."""
        self._slow.pop(client, None)

    def _turn_soon(self) -> None:
        if not self._is_turning:
            self._is_turning = True
            asyncio.get_running_loop().call_soon(self._turn)

    def _turn(self) -> None:
        self._is_turning = False
        self._turn_bytes = 0
        for client in tuple(self._waiting):
            if self.is_busy:
                self._turn_soon()
                return
            del self._waiting[client]
            client.answer_held()
