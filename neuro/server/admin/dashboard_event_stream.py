"""The dashboard's live stream: one server-sent event per second, shared by all subscribers.

Events are not queued. A slow subscriber skips to the newest event.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, Callable
from typing import Final

from fastapi import Request

from neuro.edge.api.routing import Access, ApiError, EventStream, Router
from neuro.server.reports.schemas import LiveEvent

SUBSCRIBERS_MAX: Final = 64
INTERVAL_S: Final = 1.0

router = Router()


class LiveFeed:
    """Broadcaster that builds one event per second for all subscribers, and none while idle."""

    def __init__(self, describe: Callable[[], object]) -> None:
        self._describe = describe
        self._next: asyncio.Future[str] | None = None
        self.subscribers = 0

    async def subscribe(self) -> AsyncGenerator[str]:
        """Yield server-sent events indefinitely: one immediately, then one per second."""
        self.subscribers += 1
        try:
            yield self._format_event()
            while True:
                yield await asyncio.shield(self._next_event())
        finally:
            self.subscribers -= 1

    def _next_event(self) -> asyncio.Future[str]:
        if self._next is None:
            loop = asyncio.get_running_loop()
            self._next = loop.create_future()
            loop.call_later(INTERVAL_S - loop.time() % INTERVAL_S, self._publish)
        return self._next

    def _publish(self) -> None:
        future, self._next = self._next, None
        if future is not None and self.subscribers:  # Without any, the node may have stopped.
            future.set_result(self._format_event())

    def _format_event(self) -> str:
        return f"data: {json.dumps(self._describe(), separators=(',', ':'))}\n\n"


@router.route("GET", "/api/v1/live", Access.READ, errors={503: "Too many open streams"})
async def stream_state(request: Request) -> EventStream[LiveEvent]:
    """Stream the node's state as one server-sent event per second, to at most 64 clients."""
    feed: LiveFeed = request.app.state.live_feed
    if feed.subscribers >= SUBSCRIBERS_MAX:
        text = f"too many live streams: the limit is {SUBSCRIBERS_MAX}; close a dashboard tab"
        raise ApiError(503, text, "live_busy")
    return EventStream(feed.subscribe())
