"""Benchmarks of the frame codec against msgpack-python: encoding, decoding and socket echo.

No speed is asserted, because hosts differ; compare ratios within one run. Run
`pytest bench/bench_frame.py`. The test suite runs each case once with `--benchmark-disable`, to
keep it working.
"""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING, Any, cast

import msgpack
import pytest
import uvloop
from pytest_benchmark.fixture import BenchmarkFixture

from neuro.framing import FrameDecoder, FrameEncoder
from neuro.kvstore.log.member_identity_file import make_bootstrap_id
from neuro.kvstore.transport import Member
from neuro.kvstore.transport.codec import encode_message
from neuro.kvstore.transport.frames import FrameWriter
from neuro.raft import Entry, EntryKind, Message
from neuro.raft.messages import Append

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


def make_append(entry_count: int, entry_bytes: int = 0) -> dict[str, Any]:
    """Return the frame in which a leader sends entries to a follower, as a message."""
    entries = tuple(
        Entry(100_001 + at, 5, EntryKind.COMMAND, bytes(entry_bytes)) for at in range(entry_count)
    )
    return wrap_for_peer(Append(1, 2, 5, 100_000, 5, entries, 99_990, 5_000))


def wrap_for_peer(message: Message) -> dict[str, Any]:
    writer = FrameWriter(Member("neurocache", 1, 1_800_000_000_000))
    writer.bootstrap_id = make_bootstrap_id("neurocache", (1, 2, 3))
    decoded: dict[str, Any] = msgpack.unpackb(writer.messages([encode_message(message)])[4:])
    return decoded


MESSAGES: dict[str, dict[str, Any]] = {
    "heartbeat": make_append(0),
    "append-1": make_append(1, 280),
    "append-64": make_append(64, 280),
    "put": {"id": 4_711, "op": "put", "key": "config/color", "value": bytes(256)},
    "put-response": {
        "id": 4_711, "ok": True, "revision": 100_001, "create_revision": 17,
        "mod_revision": 100_001, "version": 902, "lease": 0,
    },
    "put-64k": {"id": 4_711, "op": "put", "key": "asset", "value": bytes(65_536)},
}  # fmt: skip
PIPELINED = 32  # Messages in flight in each echo round.
EXCHANGE_TIMEOUT_S = 30.0  # A broken server fails the benchmark instead of hanging it.
by_message = pytest.mark.parametrize("name", MESSAGES)


class MsgpackEncoder:
    """Baseline encoder: msgpack-python with a hand-written length prefix."""

    def __init__(self) -> None:
        self._pack = msgpack.Packer().pack

    def encode(self, message: dict[str, Any]) -> bytes:
        payload: bytes = self._pack(message)
        return len(payload).to_bytes(4, "big") + payload


class MsgpackDecoder:
    """Baseline decoder: splits frames from a bytearray and decodes them with msgpack-python."""

    def __init__(self) -> None:
        self._pending = bytearray()

    def feed(self, data: bytes) -> None:
        self._pending += data

    def __iter__(self) -> Iterator[tuple[Any, str]]:
        while len(self._pending) >= 4:
            end = 4 + int.from_bytes(self._pending[:4], "big")
            if len(self._pending) < end:
                return
            payload = bytes(memoryview(self._pending)[4:end])
            del self._pending[:end]
            yield msgpack.unpackb(payload), "msgpack"


CODECS: dict[str, tuple[Any, Any]] = {
    "neuro": (FrameEncoder, FrameDecoder),
    "msgpack-python": (MsgpackEncoder, MsgpackDecoder),
}
by_codec = pytest.mark.parametrize("codec", CODECS)


@by_codec
@by_message
@pytest.mark.benchmark(group="encode")
def test_encode(benchmark: BenchmarkFixture, codec: str, name: str) -> None:
    encoder = CODECS[codec][0]()
    frame = benchmark(encoder.encode, MESSAGES[name])
    assert frame == FrameEncoder().encode(MESSAGES[name])


@by_codec
@by_message
@pytest.mark.benchmark(group="decode")
def test_decode_of_a_chunk_with_eight_frames(
    benchmark: BenchmarkFixture, codec: str, name: str
) -> None:
    decoder = CODECS[codec][1]()
    chunk = FrameEncoder().encode(MESSAGES[name]) * 8

    def decode() -> list[Any]:
        decoder.feed(chunk)
        return list(decoder)

    assert benchmark(decode) == [(MESSAGES[name], "msgpack")] * 8


class EchoProtocol(asyncio.Protocol):
    """Echo server that uses our codec, decoding complete frames in the event loop's buffer."""

    def __init__(self) -> None:
        self._encoder, self._decoder = FrameEncoder(), FrameDecoder()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's is not a subclass.

    def data_received(self, data: bytes) -> None:
        self._decoder.feed(data)
        self._transport.writelines(
            [self._encoder.encode(message, encoding) for message, encoding in self._decoder]
        )


async def echo_streams(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Echo frames using msgpack-python and asyncio streams, as the baseline."""
    encoder = MsgpackEncoder()
    while True:
        try:
            header = await reader.readexactly(4)
        except asyncio.IncompleteReadError:
            return
        payload = await reader.readexactly(int.from_bytes(header, "big"))
        writer.write(encoder.encode(msgpack.unpackb(payload)))
        await writer.drain()


async def open_echo(
    kind: str,
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, Callable[[], None]]:
    """Start an echo server on a socket pair, and return the client end and a cleanup function."""
    near, far = socket.socketpair()
    loop = asyncio.get_running_loop()
    reader, writer = await asyncio.open_connection(sock=near, limit=1 << 22)
    task: asyncio.Task[None] | None = None
    served: asyncio.BaseTransport
    if kind == "neuro":
        served, _ = await loop.connect_accepted_socket(EchoProtocol, far)
    else:
        far_reader, far_writer = await asyncio.open_connection(sock=far, limit=1 << 22)
        served = far_writer.transport
        task = asyncio.ensure_future(echo_streams(far_reader, far_writer))

    def close() -> None:
        writer.transport.abort()
        served.close()
        if task is not None:
            task.cancel()

    return reader, writer, close


@pytest.mark.parametrize("loop_name", ["asyncio", "uvloop"])
@pytest.mark.parametrize("kind", ["neuro", "msgpack-python"])
@by_message
@pytest.mark.benchmark(group="echo")
def test_echo_of_pipelined_messages(
    benchmark: BenchmarkFixture, kind: str, name: str, loop_name: str
) -> None:
    """Benchmark pipelined echo, with a client that writes pre-encoded frames and counts bytes."""
    loop: asyncio.AbstractEventLoop
    loop = uvloop.new_event_loop() if loop_name == "uvloop" else asyncio.new_event_loop()
    frame = FrameEncoder().encode(MESSAGES[name])
    reader, writer, close = loop.run_until_complete(open_echo(kind))

    async def exchange() -> bytes:
        async with asyncio.timeout(EXCHANGE_TIMEOUT_S):
            writer.write(frame * PIPELINED)
            return await reader.readexactly(len(frame) * PIPELINED)

    try:
        response = benchmark(lambda: loop.run_until_complete(exchange()))
        assert response == frame * PIPELINED
    finally:
        close()
        loop.run_until_complete(asyncio.sleep(0))
        loop.run_until_complete(asyncio.sleep(0))
        loop.close()
