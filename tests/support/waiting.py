"""Helpers that wait for a condition with a deadline instead of sleeping."""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Callable
from typing import Protocol

DEADLINE_S = 60.0
"""Long enough to expire only on a real failure, even on a busy host."""


class Until(Protocol):
    """The type of the `until` fixture, which polls a condition until it holds."""

    async def __call__(self, condition: Callable[[], object], timeout_s: float = ...) -> None: ...


async def wait_for[FoundT](
    find: Callable[[], FoundT | None], deadline_s: float = DEADLINE_S
) -> FoundT:
    """Poll `find` until its result is truthy, and return that result."""
    async with asyncio.timeout(deadline_s):
        while not (found := find()):
            await asyncio.sleep(0.005)
    return found


def is_readable(link: socket.socket, within_s: float = 0.0) -> bool:
    """Whether a socket has data or a new connection, or was closed, within `within_s`."""
    poller = select.poll()
    poller.register(link, select.POLLIN)
    return bool(poller.poll(within_s * 1_000))
