"""Synchronous HTTP/3 test client: aioquic's protocol code on a plain socket.

It has no event loop. The test decides what is sent, including protocol violations.
"""

from __future__ import annotations

import random
import select
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from aioquic import tls
from aioquic.buffer import BufferWriter, encode_uint_var
from aioquic.h3.connection import H3Connection, H3Stream, encode_frame
from aioquic.h3.events import DataReceived, H3Event, Headers, HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import ConnectionTerminated, QuicEvent, StopSendingReceived, StreamReset
from aioquic.tls import ClientHello, Epoch, SessionTicket

from tests.engine.engine_driver import HOST, WAIT_S

SILENCE_S = 0.02
"""Timeout of one wait for a datagram, short enough for aioquic's timers."""
PRIORITY_UPDATE = 0xF0700
TAG_BYTES = 16
STREAMS_MAX = 128
"""The engine's initial limit on request streams."""
BATCH_COUNT = 32
"""Datagrams between two acknowledgements."""
TELLING = (0, 1, 2, 3, 4, 5, 7, 8, 10, 16, 63, 100, 400, 1000, 65535, 1 << 20, 1 << 31, 1 << 60)
"""Boundary values."""
LARGEST = (1 << 62) - 1
ACK, ACK_ECN, RESET_STREAM, STOP_SENDING, CRYPTO, NEW_TOKEN = 2, 3, 4, 5, 6, 7
STREAM = range(8, 16)
NUMBERED = (0x10, 0x12, 0x13, 0x14, 0x16, 0x17, 0x19)
"""Frame types from MAX_DATA to RETIRE_CONNECTION_ID, which hold one number."""
OF_STREAM = (0x11, 0x15)
NEW_CONNECTION_ID = 0x18
CHALLENGES = (0x1A, 0x1B)
EMPTY = (0, 1, 0x1E)
DATAGRAM = 0x31
WEIGHTED = (
    *(*EMPTY, ACK, ACK, ACK, ACK_ECN, RESET_STREAM, STOP_SENDING, CRYPTO, NEW_TOKEN, *STREAM),
    *(*NUMBERED, *OF_STREAM, NEW_CONNECTION_ID, NEW_CONNECTION_ID, NEW_CONNECTION_ID, 0x19),
    *(*CHALLENGES, DATAGRAM, 10, 14),
)
HTTP = (b"", b"", b"\x01\x03\x00\x00\xd1", b"\x00\x04\x00", b"\x02", b"\x07\x01\x00")
"""Prefixes of HTTP/3 frames and streams."""


@dataclass
class Http3Response:
    """The part of a response that has arrived."""

    fields: list[tuple[bytes, bytes]] = field(default_factory=list)
    early: list[list[tuple[bytes, bytes]]] = field(default_factory=list)
    data: bytearray = field(default_factory=bytearray)
    is_over: bool = False
    reset_code: int | None = None
    stop_code: int | None = None

    @property
    def body(self) -> bytes:
        return bytes(self.data)

    @property
    def status(self) -> int:
        return int(self.get(b":status") or 0)

    def get(self, name: bytes) -> bytes | None:
        """Return the value of the only header with this name, or None."""
        values = [value for key, value in self.fields if key == name]
        assert len(values) <= 1, f"{name!r} stands {len(values)} times"
        return values[0] if values else None


class Http(H3Connection):
    """HTTP/3 layer that accepts `Content-Length` without a body in a HEAD response.

    It also starts requests after a GOAWAY, like a client whose requests cross that frame.
    """

    def __init__(self, quic: QuicConnection) -> None:
        super().__init__(quic)
        self.bodiless: set[int] = set()

    def send_headers(self, stream_id: int, headers: Headers, end_stream: bool = False) -> None:
        goaway_id, self._received_goaway_id = self._received_goaway_id, None
        super().send_headers(stream_id, headers, end_stream)
        self._received_goaway_id = goaway_id

    def _check_content_length(self, stream: H3Stream) -> None:
        if stream.stream_id not in self.bodiless:
            super()._check_content_length(stream)


class Mute(Http):
    """HTTP/3 layer that neither opens nor reads streams, so the test has full control."""

    def _init_connection(self) -> None:
        pass

    def handle_event(self, event: QuicEvent) -> list[H3Event]:
        return []


@contextmanager
def hello_changed(change: Callable[[ClientHello], None]) -> Iterator[None]:
    """Apply `change` to the ClientHello of clients that connect inside the block."""
    push = tls.push_client_hello

    def push_changed(buf: BufferWriter, hello: ClientHello) -> None:
        change(hello)
        push(buf, hello)

    tls.push_client_hello = push_changed
    try:
        yield
    finally:
        tls.push_client_hello = push


class QuicClient:
    """One QUIC connection, with its responses keyed by stream ID."""

    def __init__(
        self, port: int, *, name: str = HOST, http: type[Http] = Http, **options: object
    ) -> None:
        configuration = QuicConfiguration(
            is_client=True,
            verify_mode=ssl.CERT_NONE,
            server_name=name,
            **{"alpn_protocols": ["h3"], **options},  # type: ignore[arg-type]
        )
        self.tickets: list[SessionTicket] = []
        self.tokens: list[bytes] = []
        """Address validation tokens for later connections (RFC 9000 section 8.1.3)."""
        self.quic = QuicConnection(
            configuration=configuration,
            session_ticket_handler=self.tickets.append,
            token_handler=self.tokens.append,
        )
        self.address = ("127.0.0.1", port)
        self.socket = self.open_socket()
        self.responses: dict[int, Http3Response] = {}
        self.events: list[QuicEvent] = []
        self.closed: ConnectionTerminated | None = None
        self.loss = 0.0
        """Fraction of datagrams dropped in each direction."""
        self._chance = random.Random(1)
        self.quic.connect(self.address, now=time.monotonic())
        self.http = http(self.quic)

    def open_socket(self, address: str = "") -> socket.socket:
        """Open a socket on a new local port."""
        made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        made.bind((address, 0))
        made.connect(self.address)
        made.settimeout(SILENCE_S)
        return made

    def move(self) -> None:
        """Continue from another port, as after NAT rebinding."""
        self.socket.close()
        self.socket = self.open_socket()

    def close(self) -> None:
        self.quic.close()
        self.send()
        self.socket.close()

    # ------------------------------------------------------------ requests

    def begin(
        self,
        path: str = "/a",
        *lines: tuple[str, str],
        method: str = "GET",
        authority: str = HOST,
        is_end: bool = True,
    ) -> int:
        """Send request headers and return the stream ID."""
        stream = self.quic.get_next_available_stream_id()
        head = [
            (":method", method),
            (":scheme", "https"),
            (":authority", authority),
            (":path", path),
        ]
        self.http.send_headers(
            stream,
            [(name.encode(), value.encode()) for name, value in [*head, *lines]],
            end_stream=is_end,
        )
        self.responses[stream] = Http3Response()
        if method == "HEAD":
            self.http.bodiless.add(stream)
        self.send()
        return stream

    def send_body(self, stream: int, data: bytes, *, is_end: bool = False) -> None:
        self.http.send_data(stream, data, end_stream=is_end)
        self.send()

    def prioritize(self, stream: int, value: bytes) -> None:
        """Send PRIORITY_UPDATE for a request that may not exist yet."""
        payload = encode_uint_var(stream) + value
        control = self.http._local_control_stream_id
        assert control is not None
        self.quic.send_stream_data(control, encode_frame(PRIORITY_UPDATE, payload))

    def read(self, stream: int) -> Http3Response:
        """Read the complete response."""
        response = self.responses[stream]
        self.pump(lambda: response.is_over or response.reset_code is not None)
        return response

    def get(self, path: str = "/a", *lines: tuple[str, str], method: str = "GET") -> Http3Response:
        return self.read(self.begin(path, *lines, method=method))

    def get_all(self, paths: Iterable[str]) -> list[Http3Response]:
        """Send concurrent requests and return their responses."""
        return [self.read(stream) for stream in [self.begin(path) for path in paths]]

    # ------------------------------------------------------------ datagrams

    def send_frames(
        self, frames: bytes, epoch: Epoch = Epoch.ONE_RTT, *, reserved_bits: int = 0
    ) -> None:
        """Send a packet with exactly these frames (RFC 9000 section 17), bypassing aioquic."""
        quic = self.quic
        keys, peer = quic._cryptos[epoch], quic._peer_cid.cid
        number = quic._packet_number.to_bytes(4, "big")
        if epoch is Epoch.ONE_RTT:
            head = bytes((0x43 | keys.key_phase << 2 | reserved_bits,)) + peer
        else:
            kind = {Epoch.INITIAL: 0, Epoch.ZERO_RTT: 1, Epoch.HANDSHAKE: 2}[epoch]
            names = b"".join(bytes((len(name),)) + name for name in (peer, quic.host_cid))
            token = b"\0" if epoch is Epoch.INITIAL else b""
            head = bytes((0xC3 | kind << 4 | reserved_bits,)) + b"\0\0\0\x01" + names + token
            head += encode_uint_var(len(number) + len(frames) + TAG_BYTES)
        self.socket.send(keys.encrypt_packet(head + number, frames, quic._packet_number))
        quic._spaces[
            Epoch.ONE_RTT if epoch is Epoch.ZERO_RTT else epoch
        ].largest_sent_packet = quic._packet_number
        quic._packet_number += 1

    def read_close(self) -> int:
        """Return the server's connection close code, without sending anything."""
        self.listen(lambda: self.quic.closing_event is not None)
        assert self.quic.closing_event is not None
        return self.quic.closing_event.error_code

    def send(self) -> None:
        for data, _ in self.quic.datagrams_to_send(now=time.monotonic()):
            if not self._is_lost():
                self.socket.send(data)

    def _is_lost(self) -> bool:
        return self.loss > self._chance.random()

    def pump(self, is_done: Callable[[], bool], *, limit_s: float = WAIT_S) -> None:
        """Send and receive until `is_done` returns true."""
        deadline = time.monotonic() + limit_s
        while not is_done():
            assert self.closed is None, f"closed by the server: {self.closed}"
            self.turn()
            assert time.monotonic() < deadline, "the server has not responded in time"

    def listen(self, is_done: Callable[[], bool], *, limit_s: float = WAIT_S) -> None:
        """Receive without sending until `is_done` returns true."""
        deadline = time.monotonic() + limit_s
        while not is_done():
            self.receive()
            assert time.monotonic() < deadline, "the server has not responded in time"

    def turn(self) -> None:
        """Wait once for datagrams, process them and send any replies."""
        self.send()
        self.receive()
        self.send()

    def receive(self) -> None:
        """Wait once for datagrams and process them, without sending."""
        try:
            for _ in range(BATCH_COUNT):
                data = self.socket.recv(65536)
                if not self._is_lost():
                    self.quic.receive_datagram(data, self.address, now=time.monotonic())
                # With a timeout on the socket, even MSG_DONTWAIT would wait.
                poller = select.poll()
                poller.register(self.socket, select.POLLIN)
                if not poller.poll(0):
                    break
        except TimeoutError:
            timer = self.quic.get_timer()
            if timer is not None and timer <= time.monotonic():
                self.quic.handle_timer(now=time.monotonic())
        while event := self.quic.next_event():
            self._take(event)

    def _take(self, event: QuicEvent) -> None:
        self.events.append(event)
        if isinstance(event, ConnectionTerminated):
            self.closed = event
        elif isinstance(event, StreamReset) and event.stream_id in self.responses:
            self.responses[event.stream_id].reset_code = event.error_code
        elif isinstance(event, StopSendingReceived) and event.stream_id in self.responses:
            self.responses[event.stream_id].stop_code = event.error_code
        for part in self.http.handle_event(event):
            if isinstance(part, HeadersReceived):
                response = self.responses[part.stream_id]
                if response.fields:
                    response.early.append(response.fields)
                response.fields = part.headers
                response.is_over = part.stream_ended
            elif isinstance(part, DataReceived):
                response = self.responses[part.stream_id]
                response.data += part.data
                response.is_over = part.stream_ended


# -- Random QUIC frames that are well formed but semantically invalid.


def varint(value: int) -> bytes:
    """Encode a variable-length integer (RFC 9000 section 16)."""
    for size, mark in ((1, 0), (2, 1), (4, 2)):
        if value < 1 << (8 * size - 2):
            return (value | mark << (8 * size - 2)).to_bytes(size, "big")
    return (value & LARGEST | 3 << 62).to_bytes(8, "big")


class Frames:
    """Frame generator for one seed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def payload(self, packet_number: int) -> bytes:
        """Return random frames for the packet with this number."""
        count = self.random.choice((1, 1, 2, 4, 8))
        frames = b"".join(self.frame(packet_number) for _ in range(count))[:1150]
        return frames.ljust(8, b"\0")

    def frame(self, packet_number: int) -> bytes:
        draw = self.random
        kind = draw.choice(WEIGHTED)
        number = self._small if draw.random() < 0.75 else self._any
        head = varint(kind)
        if kind in (ACK, ACK_ECN):
            return (
                head
                + self._acknowledgement(packet_number)
                + (b"\0\0\0" if kind == ACK_ECN else b"")
            )
        if kind == CRYPTO:
            data = self._bytes(60)
            return head + number() + varint(len(data)) + data
        if kind in (NEW_TOKEN, DATAGRAM):
            data = self._bytes(20)
            return head + varint(len(data)) + data
        if kind in STREAM:
            data = draw.choice((*HTTP, self._bytes(40)))
            offset = number() if kind & 4 else b""
            return varint(kind | 2) + number() + offset + varint(len(data)) + data
        if kind == NEW_CONNECTION_ID:
            name = draw.randbytes(draw.choice((0, 1, 8, 8, 8, 20)))
            return (
                head
                + self._small()
                + self._small()
                + bytes([len(name)])
                + name
                + draw.randbytes(16)
            )
        if kind in CHALLENGES:
            return head + draw.randbytes(8)
        count = {RESET_STREAM: 3, STOP_SENDING: 2}.get(kind, 2 if kind in OF_STREAM else 1)
        return head if kind in EMPTY else head + b"".join(number() for _ in range(count))

    def _acknowledgement(self, packet_number: int) -> bytes:
        """Return an ACK frame, with descending ranges, for packets that may never have been sent."""
        draw = self.random
        top = draw.choice((packet_number, draw.randrange(120), draw.randrange(120)))
        left = top - (first := draw.randrange(top + 1))
        ranges = []
        while left > 3 and draw.random() < 0.6:
            gap = draw.randrange(min(left - 2, 6))
            length = draw.randrange(max(1, min(left - gap - 2, 9)))
            ranges.append(varint(gap) + varint(length))
            left -= gap + 2 + length
        return varint(top) + self._small() + varint(len(ranges)) + varint(first) + b"".join(ranges)

    def _small(self) -> bytes:
        return varint(self.random.choice((0, 1, 2, 3, 4, 8, 12, 16, 20, self.random.randrange(64))))

    def _any(self) -> bytes:
        grown = self.random.getrandbits(self.random.randrange(1, 62))
        return varint(self.random.choice((*TELLING, LARGEST, grown)))

    def _bytes(self, count_max: int) -> bytes:
        return self.random.randbytes(self.random.randrange(count_max))
