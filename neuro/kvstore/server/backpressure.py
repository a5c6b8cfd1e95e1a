"""Limits on unread responses, per client and for the whole KV server.

A response is built only when its client can receive it. Until then the server holds the small
request instead of a response that may be megabytes long.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final, Protocol

UNSENT_BYTES_MAX: Final = 64 << 10
"""Unsent bytes above which a connection is paused in both directions. At the connection limit this
totals 256 MiB, plus the last response of each connection.
"""
ALL_BYTES_MAX: Final = 256 << 20
"""Total memory for slow clients, including values pinned by their deferred responses. Above it, the
client that has been behind the longest is disconnected.
"""
ITERATION_BYTES_MAX: Final = 1 << 20
"""Response bytes built per event loop iteration, so large responses do not starve other work."""
_log = logging.getLogger("neuro.kvstore")


class SlowClient(Protocol):
    """A KV client connection, as seen by the limiter of memory held for unread responses."""

    @property
    def unsent_bytes(self) -> int:
        """Response bytes written but not yet read by the client."""

    def flush_deferred(self) -> None:
        """Build and send the responses postponed by flow control, until the send buffer is full."""

    def disconnect(self) -> None:
        """Close the connection immediately, discarding unsent data."""


class Backpressure:
    """Response memory accounting shared by a server's connections. Not thread-safe."""

    def __init__(self) -> None:
        self._slow: dict[SlowClient, None] = {}
        self._waiting: dict[SlowClient, None] = {}
        self._iteration_bytes = 0
        self._is_scheduled = False
        self._pinned: dict[int, int] = {}
        self._pinned_bytes = 0

    @property
    def is_busy(self) -> bool:
        """Whether this event loop iteration has built `ITERATION_BYTES_MAX` of responses."""
        return self._iteration_bytes >= ITERATION_BYTES_MAX

    def record_response(self, size_bytes: int) -> None:
        """Count a response's size toward the limit on bytes built per event loop iteration."""
        self._iteration_bytes += size_bytes
        self._schedule_iteration()

    def schedule_flush(self, client: SlowClient) -> None:
        """Queue a client to send its postponed responses in a later event loop iteration."""
        self._waiting.setdefault(client)
        self._schedule_iteration()

    def pin(self, value: bytes) -> None:
        """Count a KV value toward the memory limit while an unsent response references it.

        The response keeps the value in memory even if its key is deleted. A value that is pinned
        several times is counted once.
        """
        count = self._pinned.get(id(value), 0)
        self._pinned[id(value)] = count + 1
        self._pinned_bytes += 0 if count else len(value)

    def unpin(self, value: bytes) -> None:
        """Release one reference from `pin`. The last one stops counting the value's memory."""
        count = self._pinned.pop(id(value)) - 1
        if count:
            self._pinned[id(value)] = count
        else:
            self._pinned_bytes -= len(value)

    def mark_slow(self, client: SlowClient) -> None:
        """Record that a client is not reading its responses fast enough, and limit memory use.

        While the unsent bytes of all such clients plus the pinned values exceed `ALL_BYTES_MAX`,
        the client that has been slow the longest is disconnected.
        """
        self._slow.setdefault(client)
        unsent_bytes = sum(slow.unsent_bytes for slow in self._slow)
        while self._slow and unsent_bytes + self._pinned_bytes > ALL_BYTES_MAX:
            longest = next(iter(self._slow))
            unsent_bytes -= longest.unsent_bytes
            del self._slow[longest]
            _log.warning("slow kv client disconnected")
            longest.disconnect()

    def forget(self, client: SlowClient) -> None:
        """Stop tracking a client that has caught up or disconnected."""
        self._slow.pop(client, None)

    def _schedule_iteration(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run_iteration)

    def _run_iteration(self) -> None:
        self._is_scheduled = False
        self._iteration_bytes = 0
        for client in tuple(self._waiting):
            if self.is_busy:
                self._schedule_iteration()
                return
            del self._waiting[client]
            client.flush_deferred()
