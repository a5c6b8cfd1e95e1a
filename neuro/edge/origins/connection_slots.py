"""The connection limit of one origin, divided between the engine and the fair queue.

While more than half of the connections are free, the engine takes slots directly. Beyond that, it
requests each slot from the queue (zig/src/fetch/admission.zig).
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

from neuro.edge.origins.fair_queue import FairQueue
from neuro.errors import UpstreamBusy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.edge.origins.fair_queue import SlotHolder
    from neuro.engine.settings import OriginSettings
    from neuro.native import Origin

WAITERS_MAX = 8_192
"""Maximum requests queued for a connection; equal to the engine's limit on requests in flight."""


class ConnectionSlots:
    """The connection slots of one origin, and the queue for them."""

    def __init__(self, origin: Origin, settings: OriginSettings) -> None:
        self._origin = origin
        self._settings = settings
        self.queue = FairQueue(settings.connections_max)
        self.synchronize()

    @contextlib.asynccontextmanager
    async def hold(self, holder: SlotHolder) -> AsyncIterator[None]:
        """Wait for a slot, and hold it until the end of the block.

        Raises:
            UpstreamBusy: The queue is full, or no slot became free in time.
        """
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self.synchronize)
            self.synchronize()
            if not self.queue.try_acquire(holder):
                await self._wait(holder)
            cleanup.callback(self.queue.release, holder)
            self.synchronize()
            yield

    def synchronize(self) -> None:
        """Give the engine its quota of direct slots, and the queue all that it does not use."""
        queue, limit = self.queue, self._settings.connections_max
        quota = 0 if queue.is_scarce else max(0, limit // 2 - queue.count)
        direct_count = self._origin.allow(quota, queue.is_scarce)
        queue.resize(limit - direct_count)

    def set_limit(self, settings: OriginSettings) -> None:
        """Apply a new limit, also to the queued requests. Those keep their queue timeout."""
        self._settings = settings
        self._origin.set_limit(settings.connections_max, settings.has_configured_limit)
        self.synchronize()

    def close(self) -> None:
        """Fail the queued requests."""
        self.queue.fail_all(UpstreamBusy("shutting down", origin=self._settings.url))

    async def _wait(self, holder: SlotHolder) -> None:
        settings = self._settings
        if self.queue.waiting_count < WAITERS_MAX:
            asyncio.get_running_loop().call_soon(self.synchronize)
            with contextlib.suppress(TimeoutError):
                timeout_ms = settings.timeouts.queue_ms or settings.timeouts.connect_ms
                return await self.queue.wait(holder, timeout_ms / 1_000)
        text = f"all {settings.connections_max} connections to {settings.url} are in use"
        raise UpstreamBusy(text, origin=settings.url, limit=settings.connections_max)
