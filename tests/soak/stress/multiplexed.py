"""HTTP/2 and HTTP/3 clients that send concurrent requests, cancel them and disconnect."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.settings
from aioquic.h3.connection import ErrorCode, H3Connection
from aioquic.h3.events import DataReceived, HeadersReceived
from aioquic.quic import events as quic_events
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection

from tests.soak.stress.exchanges import Exchange
from tests.soak.stress.http1 import connect
from tests.soak.stress.site import HOST
from tests.soak.stress.state import STALL_S, Run

Headers = list[tuple[bytes, bytes]]
_POLL_S = 0.01


class Session(ABC):
    """One connection. Subclasses provide the frames."""

    protocol: str

    def __init__(self, run: Run) -> None:
        self.run = run
        self.streams: dict[int, Exchange] = {}
        self.unsent: dict[int, bytes] = {}
        self.progress_s = time.monotonic()

    @abstractmethod
    def send_head(self, headers: Headers, *, is_last: bool) -> int:
        """Open a stream and return its ID."""

    @abstractmethod
    def send_body(self, stream: int, data: bytes) -> int:
        """Send a part of `data` and return its length. The last part ends the stream."""

    @abstractmethod
    def cancel(self, stream: int) -> None: ...

    @abstractmethod
    async def poll(self) -> None:
        """Send the queued frames, and process input. Raises ConnectionError after a close."""

    async def send_requests(self) -> None:
        run, remaining = self.run, self.run.choice((1, 4, 12))
        cancel_probability = run.choice((0, 0, 0.02, 0.2))
        try:
            while (remaining or self.streams) and not run.chance(cancel_probability / 10):
                while remaining and run.chance(0.6):
                    remaining -= 1
                    self._begin(Exchange(run, self.protocol))
                for stream, data in self.unsent.items():
                    self.unsent[stream] = data and data[self.send_body(stream, data) :]
                if self.streams and run.chance(cancel_probability):
                    stream = run.choice(list(self.streams))
                    self.cancel(stream)
                    self.end(stream, is_complete=False)
                await self.poll()
                if time.monotonic() > self.progress_s + STALL_S:
                    for exchange in self.streams.values():
                        exchange.fail("no progress")
                    return
        finally:
            for stream in list(self.streams):
                self.end(stream, is_complete=False)

    def _begin(self, exchange: Exchange) -> None:
        fields = {":method": exchange.method, ":scheme": "https", ":authority": HOST}
        if exchange.is_tunnel:
            fields |= {":method": "CONNECT", ":protocol": "websocket"}
        fields |= {":path": exchange.path, **exchange.headers}
        headers = [(name.encode(), value.encode("latin-1")) for name, value in fields.items()]
        stream = self.send_head(headers, is_last=not exchange.request_body)
        self.streams[stream], self.unsent[stream] = exchange, exchange.request_body

    def receive_head(self, stream: int, headers: Sequence[tuple[bytes, bytes]]) -> None:
        if exchange := self.streams.get(stream):
            exchange.receive_head(int(dict(headers)[b":status"]), headers)

    def receive_body(self, stream: int, data: bytes) -> None:
        self.progress_s = time.monotonic()
        if exchange := self.streams.get(stream):
            exchange.body += data

    def end(self, stream: int, *, is_complete: bool) -> None:
        self.progress_s = time.monotonic()
        self.unsent.pop(stream, None)
        if exchange := self.streams.pop(stream, None):
            exchange.finish(is_complete=is_complete)


class Http2(Session):
    protocol = "HTTP/2"

    @classmethod
    async def visit(cls, run: Run, port: int) -> None:
        reader, writer = await connect(run, port, "h2")
        try:
            await cls(run, reader, writer).send_requests()
        finally:
            run.disconnect(writer)

    def __init__(
        self, run: Run, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        super().__init__(run)
        self.reader, self.writer = reader, writer
        self.http = h2.connection.H2Connection(h2.config.H2Configuration())
        self.http.decoder.max_header_list_size = 1 << 20
        self.http.initiate_connection()
        window = run.choice((20_000, 65_535, 1 << 24))
        self.http.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: window})
        self.http.increment_flow_control_window(1 << 30)

    def send_head(self, headers: Headers, *, is_last: bool) -> int:
        stream = self.http.get_next_available_stream_id()
        # The Huffman encoder of h2 takes quadratic time.
        self.http.send_headers(stream, _shorten(headers, 5_000), end_stream=is_last)
        return stream

    def send_body(self, stream: int, data: bytes) -> int:
        count = max(0, min(len(data), 16_000, self.http.local_flow_control_window(stream)))
        if count:
            self.http.send_data(stream, data[:count], end_stream=count == len(data))
        return count

    def cancel(self, stream: int) -> None:
        self.http.reset_stream(stream, h2.errors.ErrorCodes.CANCEL)
        # This discards closed streams. Until then, h2 rejects a 103 that was already in flight.
        _ = self.http.open_outbound_streams

    async def poll(self) -> None:
        if self.writer.is_closing() or self.reader.at_eof():
            raise ConnectionError
        self.writer.write(self.http.data_to_send())
        data = b""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_POLL_S):
                data = await self.reader.read(1 << 18)
        for event in self.http.receive_data(data):
            match event:
                case h2.events.ResponseReceived():
                    self.receive_head(event.stream_id, event.headers)
                case h2.events.DataReceived():
                    self.receive_body(event.stream_id, event.data)
                    self.http.acknowledge_received_data(len(event.data), event.stream_id)
                case h2.events.StreamEnded() | h2.events.StreamReset():
                    self.end(event.stream_id, is_complete=isinstance(event, h2.events.StreamEnded))
                case h2.events.ConnectionTerminated():
                    raise ConnectionError


class Http3(Session):
    """A client that also loses and reorders its packets."""

    protocol = "HTTP/3"

    @classmethod
    async def visit(cls, run: Run, port: int) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as udp:
            udp.setblocking(False)
            udp.connect(("127.0.0.1", port))
            session = cls(run, udp)
            try:
                while session.http.received_settings is None:
                    await session.poll()
                await session.send_requests()
            finally:
                session.quic.close()
                session.flush(loss=0)

    def __init__(self, run: Run, udp: socket.socket) -> None:
        super().__init__(run)
        configuration = QuicConfiguration(
            alpn_protocols=["h3"],
            verify_mode=ssl.CERT_NONE,
            server_name=HOST,
            max_stream_data=run.choice((2_000, 1 << 20)),
            idle_timeout=10,
        )
        self.udp, self.quic = udp, QuicConnection(configuration=configuration)
        self.quic.connect(udp.getpeername(), time.monotonic())
        self.http = H3Connection(self.quic)
        self.pinged_s = time.monotonic()

    def send_head(self, headers: Headers, *, is_last: bool) -> int:
        stream = self.quic.get_next_available_stream_id()
        # The QPACK encoder of aioquic has a buffer of 4 KiB.
        self.http.send_headers(stream, _shorten(headers, 300), end_stream=is_last)
        return stream

    def send_body(self, stream: int, data: bytes) -> int:
        part = data[:16_000]
        self.http.send_data(stream, part, end_stream=part == data)
        return len(part)

    def cancel(self, stream: int) -> None:
        # The QUIC stream may have ended while its headers wait for the QPACK table.
        with contextlib.suppress(ValueError):
            self.quic.stop_stream(stream, ErrorCode.H3_REQUEST_CANCELLED)
            if self.run.chance(0.5):
                self.quic.reset_stream(stream, ErrorCode.H3_REQUEST_CANCELLED)

    def flush(self, *, loss: float) -> None:
        packets = [data for data, _ in self.quic.datagrams_to_send(time.monotonic())]
        if self.run.chance(0.2):
            packets.reverse()
        for data in packets:
            if not self.run.chance(loss):
                self.udp.send(data)

    async def poll(self) -> None:
        if time.monotonic() > self.pinged_s + 1:  # An idle timeout would hide a stalled stream.
            self.pinged_s = time.monotonic()
            self.quic.send_ping(0)
        self.flush(loss=0.01)
        await asyncio.sleep(_POLL_S / 4)
        with contextlib.suppress(BlockingIOError):
            while True:
                self.quic.receive_datagram(*self.udp.recvfrom(65_536), time.monotonic())
        if (due_s := self.quic.get_timer()) is not None and due_s <= time.monotonic():
            self.quic.handle_timer(time.monotonic())
        while event := self.quic.next_event():
            self._handle(event)

    def _handle(self, event: quic_events.QuicEvent) -> None:
        match event:
            case quic_events.ConnectionTerminated():
                raise ConnectionError
            case quic_events.StreamReset():
                self.end(event.stream_id, is_complete=False)
            case quic_events.StopSendingReceived():
                self.unsent.pop(event.stream_id, None)
        for part in self.http.handle_event(event):
            if isinstance(part, HeadersReceived):
                self.receive_head(part.stream_id, part.headers)
            elif isinstance(part, DataReceived):
                self.receive_body(part.stream_id, part.data)
            else:
                continue
            if part.stream_ended:
                self.end(part.stream_id, is_complete=True)


def _shorten(headers: Headers, value_bytes_max: int) -> Headers:
    return [(name, value[:value_bytes_max].strip()) for name, value in headers]
