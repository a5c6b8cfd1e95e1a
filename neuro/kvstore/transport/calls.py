"""Requests with replies between members, for the application's state that needs no consensus.

All calls to one peer share a channel, which opens on demand and closes when it is idle. Requests
and replies are any values that MessagePack can encode. Nothing is retried here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any, Final

from neuro.errors import FrameError, UnitError
from neuro.kvstore.transport.channel import MessageMalformed, TransportError
from neuro.kvstore.transport.frames import ChannelType, Frame, Member, decode_call
from neuro.kvstore.transport.outbound_handshake import Hub, OutboundHandshake
from neuro.raft import NodeId

CallHandler = Callable[[NodeId, Any], Awaitable[object]]
"""Returns the reply to a peer's request. It must not raise."""
CALLS_MAX: Final = 2_048
"""Concurrent calls that a member accepts from one peer."""
IDLE_S: Final = 60.0


class CallChannel:
    """One connection for the calls to a peer. After any failure it stays closed."""

    def __init__(self, hub: Hub, peer: NodeId, address: str) -> None:
        self._hub = hub
        self.address = address
        self.is_closed = False
        self._loop = asyncio.get_running_loop()
        self._used_at_s = self._loop.time()
        self._peer: Member | None = None
        self._numbers = count()
        self._unsent: list[bytes] = []
        self._replies: dict[int, asyncio.Future[Any]] = {}
        self._connection = OutboundHandshake(
            hub,
            peer,
            on_writable=lambda: None,
            on_end=lambda _, error: self.close(str(error)),
            on_frame=self._on_frame,
        )
        self.task = self._loop.create_task(self._run(), name=f"calls to node {peer}")

    async def call(self, request: object, timeout_s: float) -> Any:
        """Send a request and return the reply. Canceling this cancels the peer's handler.

        Raises:
            TransportError: The connection has failed, or the reply has not arrived in time.
        """
        number, self._used_at_s = next(self._numbers), self._loop.time()
        self._unsent.append(self._hub.frame_writer.call(number, request))
        reply = self._replies[number] = self._loop.create_future()
        # A timeout closes the connection, because it may be dead.
        timer = self._loop.call_later(timeout_s, self.close, "no reply in time")
        self._flush()
        try:
            return await reply
        except asyncio.CancelledError:
            self._unsent.append(self._hub.frame_writer.cancel(number))
            self._flush()
            raise
        finally:
            timer.cancel()
            del self._replies[number]

    def close(self, reason: str) -> None:
        """Close the connection and fail the calls in progress."""
        if self.is_closed:
            return
        self.is_closed = True
        self.task.cancel()
        for reply in self._replies.values():
            if not reply.done():
                reply.set_exception(TransportError(reason))

    async def _run(self) -> None:
        try:
            self._peer = await self._connection.open(self.address, ChannelType.CALLS)
            self._flush()
            while self._replies or self._loop.time() < self._used_at_s + IDLE_S:
                await asyncio.sleep(IDLE_S)
            self.close("idle")
        except (OSError, FrameError, TransportError, UnitError) as error:
            self.close(str(error) or "connection timed out")
        finally:
            self._connection.abort()

    def _flush(self) -> None:
        if self._peer is not None and self._connection.channel is not None:
            self._connection.channel.write(b"".join(self._unsent))
            self._unsent.clear()

    def _on_frame(self, frame: Frame) -> None:
        if (rejection := self._connection.parse_rejection(frame)) is not None:
            raise rejection
        if self._peer is None:
            raise MessageMalformed("received a reply before any request", reason="call")
        number, body = decode_call(frame, self._peer)
        if (reply := self._replies.get(number)) is not None and not reply.done():
            reply.set_result(body)
