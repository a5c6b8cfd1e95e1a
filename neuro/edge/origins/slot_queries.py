"""Serves the engine's requests for origin connection slots (zig/src/fetch/admission.zig).

Each request has a task that waits for a slot and then holds it. The engine follows every request
with one release message, however the fetch ends, and that message cancels the task.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from neuro.abi import topics
from neuro.abi.records import SlotGrant, SlotRequest
from neuro.edge.origins.fair_queue import SlotHolder
from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS
from neuro.errors import UpstreamBusy
from neuro.util.service import Service, cancel_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.edge.origins.connection_slots import ConnectionSlots
    from neuro.edge.origins.pool import Upstreams
    from neuro.engine.queries import Queries, Query

STARTS_AT_ONCE: Final = 32
"""Requests that enter a queue per loop iteration, outside the time slice of their queries."""


class SlotQueries(Service):
    """The engine's fetches that wait for a slot from a queue, or hold one.

    Args:
        find_site_title: Returns the name of the site that serves an authority.
    """

    def __init__(
        self, queries: Queries, upstreams: Upstreams, find_site_title: Callable[[bytes], str]
    ) -> None:
        self._upstreams = upstreams
        self._find_site_title = find_site_title
        self._tasks: dict[int, asyncio.Task[None]] = {}  # By miss ID.
        self._starts = asyncio.Semaphore(STARTS_AT_ONCE)
        queries.register(topics.SLOT_ACQUIRE, self._acquire)
        queries.register(topics.SLOT_RELEASE, self._release)

    async def _lifespan(self) -> AsyncIterator[None]:
        """Release all slots at the end, which must follow the engine's last message."""
        yield
        tasks = list(self._tasks.values())
        self._tasks.clear()
        await cancel_tasks(*tasks)

    def _acquire(self, query: Query[SlotRequest, SlotGrant]) -> None:
        origin, is_background = query.payload.origin, query.payload.is_background
        request = query.request
        holder = SlotHolder(
            # A background request must not count against the client that triggered it.
            client=ANONYMOUS_ADDRESS if is_background else request.client_address,
            has_body=request.has_body,
            site=self._find_site_title(request.authority),
            is_background=is_background,
        )
        slots = self._upstreams.pools[origin].slots
        self._tasks[query.miss_id] = asyncio.create_task(self._hold(query, slots, holder))

    async def _hold(
        self, query: Query[SlotRequest, SlotGrant], slots: ConnectionSlots, holder: SlotHolder
    ) -> None:
        async with self._starts:
            await asyncio.sleep(0)
        try:
            async with slots.hold(holder):
                query.reply(SlotGrant.GO)
                await asyncio.Future()
        except UpstreamBusy:
            query.reply(SlotGrant.BUSY)

    def _release(self, query: Query[None]) -> None:
        if (task := self._tasks.pop(query.miss_id, None)) is not None:
            task.cancel()
