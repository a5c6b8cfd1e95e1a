"""The dashboard's live stream: one server-sent event per second, shared by all subscribers.

Events are not queued. A slow subscriber skips to the newest event.
"""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any, Final, Protocol

from starlette.responses import JSONResponse, Response, StreamingResponse

from neuro.admin.api.endpoint_declaration import EVENT_STREAM_TYPE, Call, Operation
from neuro.admin.authorization import error_response
from neuro.admin.schemas.stats import History, LiveEvent

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterator

SUBSCRIBERS_MAX: Final = 64
INTERVAL_S: Final = 1.0


class LiveView(Protocol):
    """The node interface that the dashboard's live stream needs."""

    def describe_live(self) -> dict[str, Any]:
        """Return the dashboard's once-per-second update: request rates, alerts and node status."""
        ...

    def describe_history(self) -> dict[str, Any]:
        """Return time series of request rates and latencies for up to the last day."""
        ...


class LiveFeed:
    """Broadcaster that builds one event per second for all subscribers, and none while idle."""

    def __init__(self, view: LiveView) -> None:
        self._view = view
        self._next: asyncio.Future[str] | None = None
        self.subscribers = 0

    async def subscribe(self) -> AsyncGenerator[str, None]:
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
        if future is not None:
            future.set_result(self._format_event())

    def _format_event(self) -> str:
        return f"data: {json.dumps(self._view.describe_live(), separators=(',', ':'))}\n\n"


def list_live_operations(view: LiveView) -> Iterator[Operation]:
    """Yield the admin API operations for the live stream and the metrics history.

    Both expose only aggregate statistics, so they need no authorization.
    """
    feed = LiveFeed(view)

    async def subscribe(_: Call) -> Response:
        if feed.subscribers >= SUBSCRIBERS_MAX:
            return error_response(
                503,
                "live_busy",
                f"too many live streams: the limit is {SUBSCRIBERS_MAX}; close a dashboard tab",
            )
        return StreamingResponse(feed.subscribe(), media_type=EVENT_STREAM_TYPE)

    async def show_history(_: Call) -> Response:
        return JSONResponse(view.describe_history())

    yield Operation(
        path="/api/v1/live",
        text="Stream the node's state as one server-sent event per second, to at most "
        f"{SUBSCRIBERS_MAX} clients",
        run=subscribe,
        response_type=LiveEvent,
        media_type=EVENT_STREAM_TYPE,
        errors={503: "Too many open streams"},
    )
    yield Operation(
        path="/api/v1/history",
        text="Get request rates and latencies of the last 5 minutes, hour and day",
        run=show_history,
        response_type=History,
    )
