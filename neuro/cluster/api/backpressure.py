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
_log = logging.getLogger("neuro.cluster")


class SlowClient(Protocol):
    """The view of a client connection that backpressure needs."""

    @property
    def unsent_bytes(self) -> int:
        """Response bytes written but not yet read by the client."""

    def flush_deferred(self) -> None:
        """Build and send deferred responses until the connection is full again."""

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
        """Whether this event loop iteration has used up its response budget."""
        return self._iteration_bytes >= ITERATION_BYTES_MAX

    def record_response(self, size_bytes: int) -> None:
        """Charge a large response to the budget of this event loop iteration."""
        self._iteration_bytes += size_bytes
        self._schedule_iteration()

    def wait(self, client: SlowClient) -> None:
        """Schedule the client's deferred responses for a later event loop iteration."""
        self._waiting.setdefault(client)
        self._schedule_iteration()

    def pin(self, value: bytes) -> None:
        """Account for a value held by a deferred response; the KV store may have dropped it."""
        count = self._pinned.get(id(value), 0)
        self._pinned[id(value)] = count + 1
        self._pinned_bytes += 0 if count else len(value)

    def unpin(self, value: bytes) -> None:
        """Release one reference taken by `pin`."""
        count = self._pinned.pop(id(value)) - 1
        if count:
            self._pinned[id(value)] = count
        else:
            self._pinned_bytes -= len(value)

    def mark_slow(self, client: SlowClient) -> None:
        """Mark a client as slow, and disconnect the oldest slow clients if over the limit."""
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
