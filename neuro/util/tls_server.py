"""The server side of a TLS connection, whose handshake is computed outside the event loop.

asyncio computes handshakes on the loop. There, a client could stop it with an expensive key
exchange, or with certificates whose keys are slow to decode. asyncio cannot adopt a finished
handshake, so this module also has the transport for the rest of the connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import ssl
from typing import TYPE_CHECKING, Any, Final, cast

if TYPE_CHECKING:
    import socket

    from neuro.util.handshake_queue import HandshakeQueue

HANDSHAKE_BYTES_MAX: Final = 16 << 10
"""A ClientHello and a chain of three RSA-4096 certificates have about 7 KiB."""
CLOSE_TIMEOUT_S: Final = 30.0
"""How long a closed connection waits for its client to read the remaining data."""
_RECORD_BYTES_MAX: Final = 16 << 10


class _Progress(enum.Enum):
    INCOMPLETE = enum.auto()
    COMPLETE = enum.auto()
    FAILED = enum.auto()


class ServerTls(asyncio.Transport, asyncio.Protocol):
    """One TLS connection: the protocol of its TCP transport, and the transport of `protocol`."""

    _tcp: asyncio.Transport
    _protocol: asyncio.Protocol

    def __init__(self, context: ssl.SSLContext) -> None:
        super().__init__()
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._close_timer: asyncio.TimerHandle | None = None
        self._error: ssl.SSLError | None = None

    async def handshake(self, client: socket.socket, host: str, queue: HandshakeQueue) -> None:
        """Complete the handshake on a nonblocking socket.

        Raises:
            OSError: The handshake has failed or is too long, or the client has disconnected.
        """
        loop = asyncio.get_running_loop()
        left_bytes = HANDSHAKE_BYTES_MAX
        has_sent = False
        while left_bytes and (data := await loop.sock_recv(client, left_bytes)):
            left_bytes -= len(data)
            self._incoming.write(data)
            progress = await queue.run_in_thread(host, self._advance, is_reply=has_sent)
            if self._outgoing.pending:  # After an error, this is the alert.
                await loop.sock_sendall(client, self._outgoing.read())
                has_sent = True
            if progress is _Progress.COMPLETE:
                return
            if progress is _Progress.FAILED:
                raise ConnectionAbortedError("the TLS handshake has failed")
        raise ConnectionAbortedError("the TLS handshake is incomplete or too long")

    def _advance(self) -> _Progress:
        """Process the received part of the handshake.

        The error is not kept, because its traceback would form a reference cycle with `self`.
        """
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return _Progress.INCOMPLETE
        except ssl.SSLError:
            return _Progress.FAILED
        return _Progress.COMPLETE

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = cast("asyncio.Protocol", protocol)

    # -- The protocol of the TCP transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._tcp = cast("asyncio.Transport", transport)
        self._protocol.connection_made(self)
        self.data_received(b"")  # Data may have arrived together with the end of the handshake.

    def data_received(self, data: bytes) -> None:
        if self.is_closing():
            return
        self._incoming.write(data)
        records = []
        try:
            while record := self._tls.read(_RECORD_BYTES_MAX):
                records.append(record)
            has_ended = True
        except ssl.SSLWantReadError:
            has_ended = False
        except ssl.SSLError as error:
            self._fail(error)
            return
        self._flush()  # The reply to a key update.
        if records:
            self._protocol.data_received(b"".join(records))
        if has_ended:
            self.eof_received()

    def eof_received(self) -> None:
        if not self.is_closing():
            self._protocol.eof_received()
            self.close()  # As in asyncio, a TLS connection cannot stay half-open.

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        if self._close_timer is not None:
            self._close_timer.cancel()
        self._protocol.connection_lost(error or self._error)
        del self._protocol  # It refers to this transport.

    # -- The transport of the application's protocol

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self.is_closing():
            return
        try:
            self._tls.write(data)
        except ssl.SSLError as error:
            self._fail(error)
            return
        self._flush()

    def close(self) -> None:
        if self.is_closing():
            return
        with contextlib.suppress(ssl.SSLError):  # The client's close_notify is not awaited.
            self._tls.unwrap()
        self._flush()
        self._tcp.close()
        self._close_timer = asyncio.get_running_loop().call_later(CLOSE_TIMEOUT_S, self.abort)

    def abort(self) -> None:
        self._tcp.abort()

    def is_closing(self) -> bool:
        return self._tcp.is_closing()

    def pause_reading(self) -> None:
        self._tcp.pause_reading()

    def resume_reading(self) -> None:
        self._tcp.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._tcp.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._tcp.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._tls if name == "ssl_object" else self._tcp.get_extra_info(name, default)

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._tcp.write(self._outgoing.read())

    def _fail(self, error: ssl.SSLError) -> None:
        self._error = error
        self.abort()
