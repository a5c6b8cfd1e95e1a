"""Shares the image worker among sites, and each site's part among its clients.

A conversion takes the lock of its client, and then that of its site. Locks are granted in order of
arrival, so clients and sites are served round-robin, however many conversions each has queued.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakValueDictionary

from neuro.features.images.converter import Result
from neuro.util.deadlines import scale_deadline

JOBS_MAX: Final = 256
"""Limit on queued conversions."""
QUEUE_TIMEOUT_S: Final = scale_deadline(30.0)
"""Bounds the work that remains after a burst of requests."""


@dataclass
class ClientQueue:
    """The conversions that one client has requested from one site."""

    site_lock: asyncio.Lock
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    count: int = 0
    size_bytes: int = 0

    async def run(
        self,
        convert: Callable[[], Awaitable[bytes | Result]],
        size_bytes: int,
        capacity_bytes: int,
        timeout_s: float,
    ) -> bytes | Result:
        """Call `convert` when it is this client's turn.

        Returns:
            Its result, or `BUSY` if the turn does not come within `timeout_s`, or if the client's
            images would take more than half of `JOBS_MAX` or of the node's `capacity_bytes`.
        """
        is_too_large = self.count > 0 and self.size_bytes + size_bytes > capacity_bytes // 2
        if is_too_large or self.count >= JOBS_MAX // 2:
            return Result.BUSY
        self.count += 1
        self.size_bytes += size_bytes
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s) as deadline, self.lock, self.site_lock:
                    deadline.reschedule(None)
                    return await convert()
            return Result.BUSY
        finally:
            self.count -= 1
            self.size_bytes -= size_bytes


class ConversionQueue:
    """The queues of all clients. Each exists only while it is in use."""

    def __init__(self) -> None:
        self._sites = WeakValueDictionary[bytes, asyncio.Lock]()
        self._clients = WeakValueDictionary[tuple[bytes, bytes], ClientQueue]()

    def select(self, site: bytes, client: bytes) -> ClientQueue:
        """Return the queue of a client at a site."""
        site_lock = self._sites.setdefault(site, asyncio.Lock())
        return self._clients.setdefault((site, client), ClientQueue(site_lock))
