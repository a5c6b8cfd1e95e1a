"""Outbound link to one peer: connects on demand, with a bounded queue and backoff.

Messages are never resent here; the Raft core does that. States:

    IDLE -> CONNECTING -> OPEN -> WAITING -> (next message) CONNECTING ...

WAITING is the backoff after a failure. Messages are dropped during it, because a backlog for a dead
peer would only delay current messages when it returns.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from enum import StrEnum
from typing import Any, Final

from neuro.errors import FrameError, UnitError
from neuro.framing import FRAME_BYTES_MAX, ITEM_COUNT_MAX
from neuro.kvstore.transport.channel import TransportError
from neuro.kvstore.transport.codec import encode_message, estimate_size
from neuro.kvstore.transport.frames import MESSAGES_PER_FRAME_MAX, ChannelType
from neuro.kvstore.transport.outbound_handshake import Hub, OutboundHandshake
from neuro.raft import Message, NodeId
from neuro.util.backoff import Backoff

_log = logging.getLogger("neuro.kvstore.transport")

BATCH_BYTES_MAX: Final = 2 << 20
"""Target frame size, so that one frame does not occupy the receiver's event loop for long."""
BATCH_ITEMS_MAX: Final = ITEM_COUNT_MAX // 4
FRAME_OVERHEAD_BYTES: Final = 4_096
"""Space reserved for sender tags in a frame of maximum size."""


class DialState(StrEnum):
    """State of the outbound connection to a peer."""

    IDLE = "idle"
    CONNECTING = "connecting"
    OPEN = "open"
    WAITING = "waiting"


class PeerLink:
    """Message queue and outbound connection to one peer."""

    def __init__(self, hub: Hub, peer: NodeId, address: str) -> None:
        self._hub = hub
        self._peer = peer
        self.address = address
        self.state = DialState.IDLE
        self._queue: deque[tuple[Message, int, int]] = deque()
        self._queue_bytes = 0
        self._connection: OutboundHandshake | None = None
        self._task: asyncio.Task[None] | None = None
        self._retry_at_s = 0.0
        limits = hub.limits
        self._backoff = Backoff(
            limits.backoff_ms_min / 1_000, limits.backoff_ms_max / 1_000, hub.rng
        )
        self._last_reason = ""
        self._is_closed = False

    @property
    def queue_count(self) -> int:
        """Number of queued messages."""
        return len(self._queue)

    @property
    def queue_bytes(self) -> int:
        """Estimated encoded size of the queued messages."""
        return self._queue_bytes

    def send(self, messages: list[Message]) -> None:
        """Queue messages and send as many as possible. Dropped ones are reported as lost."""
        if self._is_closed or (self.state is DialState.WAITING and not self._may_retry()):
            self._hub.messages_lost(self._peer, len(messages))
            return
        lost = 0
        for message in messages:
            if not self._try_enqueue(message):
                lost += 1
        if lost:
            self._hub.messages_lost(self._peer, lost)
        if self.state is DialState.OPEN:
            self._flush()
        elif self.state is not DialState.CONNECTING and self._queue:
            self._connect()

    def close(self) -> None:
        """Close the link and discard its queue without reporting a loss."""
        self._is_closed = True
        self._queue.clear()
        self._queue_bytes = 0
        if self._task is not None:
            self._task.cancel()
        if self._connection is not None:
            self._connection.abort()

    async def wait_closed(self) -> None:
        """Wait for a connection attempt canceled by `close` to end."""
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)

    def _may_retry(self) -> bool:
        return asyncio.get_running_loop().time() >= self._retry_at_s

    def _try_enqueue(self, message: Message) -> bool:
        limits = self._hub.limits
        size_bytes, items = estimate_size(message)
        if (
            len(self._queue) >= limits.queue_count_max
            or self._queue_bytes + size_bytes > limits.queue_bytes_max
            or size_bytes > FRAME_BYTES_MAX - FRAME_OVERHEAD_BYTES
            or items > ITEM_COUNT_MAX - MESSAGES_PER_FRAME_MAX
        ):
            return False
        self._queue.append((message, size_bytes, items))
        self._queue_bytes += size_bytes
        return True

    def _flush(self) -> None:
        channel = self._connection.channel if self._connection is not None else None
        while self._queue and channel is not None and not channel.is_full:
            batch: list[Any] = []
            size_bytes = items = 0
            while self._queue and len(batch) < MESSAGES_PER_FRAME_MAX:
                message, more_bytes, more_items = self._queue[0]
                size_bytes, items = size_bytes + more_bytes, items + more_items
                if batch and (size_bytes > BATCH_BYTES_MAX or items > BATCH_ITEMS_MAX):
                    break
                self._queue.popleft()
                self._queue_bytes -= more_bytes
                batch.append(encode_message(message))
            channel.write(self._hub.frame_writer.messages(batch))

    def _connect(self) -> None:
        self.state = DialState.CONNECTING
        self._connection = OutboundHandshake(
            self._hub, self._peer, on_writable=self._on_writable, on_end=self._on_end
        )
        self._task = asyncio.get_running_loop().create_task(self._dial(self._connection))

    async def _dial(self, connection: OutboundHandshake) -> None:
        try:
            await connection.open(self.address, ChannelType.MESSAGES)
        except (OSError, FrameError, TransportError, UnitError) as error:
            # This includes `TimeoutError`, which is an `OSError`.
            connection.abort()
            self._back_off(str(error) or "connection timed out")
            return
        except asyncio.CancelledError:
            connection.abort()
            raise
        self.state = DialState.OPEN
        self._backoff.reset()
        if self._last_reason:
            _log.info("peer reachable again", extra={"peer": self._peer})
            self._last_reason = ""
        self._flush()

    def _on_writable(self) -> None:
        if self.state is DialState.OPEN:
            self._flush()

    def _on_end(self, connection: OutboundHandshake, error: Exception) -> None:
        """Report a broken open connection as message loss. `_dial` handles failed attempts."""
        if connection is self._connection and self.state is DialState.OPEN:
            self._back_off(str(error))

    def _back_off(self, reason: str) -> None:
        """Drop the queue and back off exponentially, with jitter."""
        self._connection = None
        self.state = DialState.WAITING
        lost = len(self._queue)
        self._queue.clear()
        self._queue_bytes = 0
        wait_s = self._backoff.record_failure()
        self._retry_at_s = asyncio.get_running_loop().time() + wait_s
        if self._is_closed:
            return
        if reason != self._last_reason:
            # Log once per reason, so a peer that is down for a day does not flood the log.
            _log.warning(
                "peer unreachable",
                extra={"peer": self._peer, "address": self.address, "reason": reason},
            )
            self._last_reason = reason
        self._hub.messages_lost(self._peer, max(lost, 1))
