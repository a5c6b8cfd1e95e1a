"""News of fills for readers in Python, beside the engine's own threads.

Owns who waits for which fill. A waiter looks for itself what has arrived: a notice says only that
something did, or that the fill is over.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


class FillNotifier:
    """Passes each notice on to the engine, then to whoever waits here."""

    def __init__(self, notify_engine: Callable[[int], None]) -> None:
        self._notify_engine = notify_engine
        self._waiters: dict[int, list[asyncio.Future[None]]] = {}

    def notify(self, handle: int) -> None:
        """Bytes were added to a fill, or it is over."""
        self._notify_engine(handle)
        for waiter in self._waiters.pop(handle, ()):
            if not waiter.done():
                waiter.set_result(None)

    async def wait(self, handle: int) -> None:
        """Until the next notice; to be called in the turn in which nothing new was found."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.setdefault(handle, []).append(waiter)
        try:
            await waiter
        finally:
            waiters = self._waiters.get(handle)
            if waiters is not None and waiter in waiters:
                waiters.remove(waiter)
                if not waiters:
                    del self._waiters[handle]
