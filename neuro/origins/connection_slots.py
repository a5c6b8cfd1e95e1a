"""The connection limit of one origin, divided between the engine and the fair queue.

While more than half of the connections are free, the engine takes slots directly. Beyond that, and
while the origin is overloaded, it requests each slot from the queue (zig/src/fetch/admission.zig).
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

from neuro.errors import UpstreamBusy
from neuro.origins.fair_queue import FairQueue

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.engine.settings import OriginSettings
    from neuro.native import Origin, RequestEvent
    from neuro.origins.admission_interfaces import AdmissionControl, AdmissionState
    from neuro.origins.fair_queue import SlotHolder

WAITERS_MAX = 8_192
"""Maximum requests queued for a connection; equal to the engine's limit on requests in flight."""

# The values of `Load` in zig/src/upstream/connection_slots.zig.
_NORMAL: Final = 0
_LIMITED: Final = 1
_FULL: Final = 2


class ConnectionSlots:
    """The connection slots of one origin, with fair queuing and optional overload protection."""

    def __init__(
        self, origin: Origin, settings: OriginSettings, controller: AdmissionControl | None
    ) -> None:
        self._origin = origin
        self._settings = settings
        self._controller = controller
        self.url = settings.url
        self.direct_max = settings.connections_max // 2
        self.queue = FairQueue(settings.connections_max, WAITERS_MAX, controller)
        if controller is not None:
            controller.limiter.add_listener(self.synchronize)
        self.synchronize()

    @contextlib.asynccontextmanager
    async def hold(self, holder: SlotHolder) -> AsyncIterator[None]:
        """Wait for a slot, and hold it until the end of the block.

        Raises:
            UpstreamBusy: The queue is full, or no slot became free in time.
            RequestShed: Overload protection shed the request.
        """
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self.synchronize)
            self.synchronize()
            if not self.queue.try_acquire(holder):
                await self._wait(holder)
            cleanup.callback(self.queue.release, holder)
            self.synchronize()
            yield

    def record_response(
        self, admission: AdmissionState | None, status: int, first_byte_s: float
    ) -> None:
        """Record the response headers of a request that holds a slot from the queue."""
        self.synchronize()
        self.queue.record_response_headers(admission, status, first_byte_s)

    def record_direct(self, request: RequestEvent, elapsed_s: float, count: int) -> None:
        """Record a sampled latency that stands for `count` requests with direct slots."""
        if self._controller is not None:
            self.synchronize()
            self._controller.record_latency(request, elapsed_s, count)

    def synchronize(self) -> None:
        """Give the engine its quota of direct slots, and the queue all that it does not use."""
        queue, controller, limit = self.queue, self._controller, self._settings.connections_max
        quota, load = 0 if queue.is_scarce else max(0, self.direct_max - queue.count), _NORMAL
        if controller is not None and controller.limiter.is_overloaded:
            quota = 0  # Even a dry run must see each request.
            if controller.limiter.is_enforced:
                load = _FULL if controller.is_full else _LIMITED
        direct_count = self._origin.allow(quota, queue.is_scarce, load)
        if controller is not None:
            controller.limiter.engine_in_flight = direct_count
        queue.resize(limit - direct_count)

    def close(self) -> None:
        """Fail the queued requests."""
        self.queue.fail_all(UpstreamBusy("shutting down", origin=self._settings.url))

    async def _wait(self, holder: SlotHolder) -> None:
        settings = self._settings
        if self.queue.waiting_count < self.queue.waiting_max:
            asyncio.get_running_loop().call_soon(self.synchronize)
            with contextlib.suppress(TimeoutError):
                timeout_ms = settings.timeouts.queue_ms or settings.timeouts.connect_ms
                return await self.queue.wait(holder, timeout_ms / 1_000)
        text = f"all {settings.connections_max} connections to {settings.url} are in use"
        raise UpstreamBusy(text, origin=settings.url, limit=settings.connections_max)
