"""Concurrency soaks that check every response: `python -m tests.soak.stampede MODE`.

- `flood`: unique URLs hit a full slab while other clients read cached ones. Nothing may fail, and
  the readers' rate is compared with their earlier rate.
- `stampede`: all clients request one uncached URL at once. The origin must see one request, and
  every client the complete body.
- `slow`: clients barely read uncacheable responses, and the origin barely sends cacheable ones.
  Memory outside the slab must stay below the documented bound per request.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import resource
import socket
import sys
import tempfile
import time
import zlib
from collections import Counter
from pathlib import Path
from typing import Final

from tests.soak.cache_node import CacheNode, hang_up
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

_HOT_COUNT: Final = 32
_DESCRIPTORS_KEPT: Final = 200
_CONNECTING_MAX: Final = 256
_PIECE_BYTES: Final = 1 << 18
_ARRIVAL_S: Final = 30.0
_TIMEOUT_FLAGS: Final = (
    "--set=origin.first_byte_timeout=5m",
    "--set=origin.between_bytes_timeout=5m",
)
"""The origins share CPUs with the clients, so a slow origin is not the node's fault."""
SLOW_BYTES_MAX: Final = 1536 << 10
"""What one slow exchange may cost beside the slab (docs/development/internals/edge-engine.md, Memory)."""


def body_of(target: bytes, length: int) -> bytes:
    """A body that belongs to this target and no other."""
    block = hashlib.blake2b(target).hexdigest().encode()
    return (block * (length // len(block) + 1))[:length]


def make_origin(length: int, delay_s: float = 0.0) -> ScriptedOrigin:
    """Return an origin that serves each target's body after `delay_s`.

    Responses below `/private/` are uncacheable. Those below `/drip/` stall after the first KiB.
    """
    origin = ScriptedOrigin()

    async def respond(request: OriginRequest) -> None:
        origin.requests.clear()  # A flood would fill the memory.
        await asyncio.sleep(delay_s)
        body = body_of(request.target, length)
        directive = b"no-store" if request.target.startswith(b"/private/") else b"max-age=600"
        head = b"HTTP/1.1 200 OK\r\nCache-Control: %b\r\nContent-Length: %d\r\n\r\n"
        await request.send(head % (directive, len(body)))
        if request.target.startswith(b"/drip/"):
            await request.send(body[:1024])
            await request.reader.read()
        await request.send(body)

    origin.default = respond
    return origin


async def fetch(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    target: bytes,
    wanted: tuple[int, int],
) -> None:
    """One GET whose body must have this length and checksum; it is never held as a whole."""
    writer.write(b"GET %b HTTP/1.1\r\nHost: a\r\n\r\n" % target)
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    assert head.startswith(b"http/1.1 200 "), head
    length = int(head.partition(b"content-length: ")[2].partition(b"\r\n")[0])
    left, crc = length, 0
    while left:
        piece = await reader.read(min(left, _PIECE_BYTES))
        assert piece, f"{target!r} was cut, {left} of {length} bytes are missing"
        crc = zlib.crc32(piece, crc)
        left -= len(piece)
    assert (length, crc) == wanted, f"wrong body for {target!r}"


def wanted_of(target: bytes, length: int) -> tuple[int, int]:
    """Return the expected length and checksum of a target's body."""
    return length, zlib.crc32(body_of(target, length))


async def clear_up(
    streams: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]],
    node: CacheNode,
    origin: ScriptedOrigin,
) -> None:
    """Release all resources, however the run ended."""
    await hang_up([writer for _, writer in streams])
    await node.kill()
    await origin.stop()
    await origin.wait_until_idle()


async def flood(options: argparse.Namespace, directory: Path) -> str:
    """Readers alone, then with the flood beside them."""
    origin = make_origin(options.bytes)
    await origin.start()
    node = CacheNode(directory, origin.port, options.memory, *_TIMEOUT_FLAGS)
    hot = [b"/hot/%d" % number for number in range(_HOT_COUNT)]
    wanted = {target: wanted_of(target, options.bytes) for target in hot}
    counts = Counter[str]()
    is_over = False

    async def read_hot(first: int) -> None:
        streams = await asyncio.open_connection("127.0.0.1", node.port)
        position = first
        while not is_over:
            target = hot[position % len(hot)]
            await fetch(*streams, target, wanted[target])
            counts["hot"] += 1
            position += 1
        await hang_up([streams[1]])

    async def pour(first: int) -> None:
        streams = await asyncio.open_connection("127.0.0.1", node.port)
        number = first
        while not is_over:
            target = b"/unique/%d?x=%d" % (number, number)
            await fetch(*streams, target, wanted_of(target, options.bytes))
            counts["unique"] += 1
            number += options.clients
        await hang_up([streams[1]])

    async def run_for(seconds: float, pourers: int) -> float:
        nonlocal is_over
        is_over = False
        counts.clear()
        started_s = time.monotonic()
        async with asyncio.TaskGroup() as group:
            for index in range(8):
                group.create_task(read_hot(index))
            for index in range(pourers):
                group.create_task(pour(index + 1_000_000 * int(started_s)))
            await asyncio.sleep(seconds)
            is_over = True
        return counts["hot"] / (time.monotonic() - started_s)

    try:
        await node.start()
        await run_for(options.seconds / 4, options.clients)  # fills the slab
        alone = await run_for(options.seconds / 2, 0)
        before = sum(origin.counts[target] for target in hot)
        beside = await run_for(options.seconds, options.clients)
        again = sum(origin.counts[target] for target in hot) - before
        faults = await node.stop()
        assert not faults, faults[:20]
    finally:
        await clear_up([], node, origin)
    hits = counts["hot"]
    # What is read all the time must survive what is read once.
    assert again <= max(len(hot), hits // 100), f"{again} of {hits} hot reads went to the origin"
    return (
        f"{alone:.0f} hot reads/s alone, {beside:.0f} beside {counts['unique']} unique URLs "
        f"({beside / alone:.2f}; clients share the processors), {again} of {hits} refetched"
    )


async def stampede(options: argparse.Namespace, directory: Path) -> str:
    """Connect all clients, send all requests, then check all responses."""
    ceiling = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (ceiling, ceiling))
    space = ceiling - _DESCRIPTORS_KEPT
    assert ceiling < 0 or options.clients <= space, f"`ulimit -Hn` allows {space} clients"
    origin = make_origin(options.bytes, delay_s=options.delay)
    await origin.start()
    count = str(options.clients + 100)
    words = [
        "--set",
        f"edge.connections_max={count}",
        "--set",
        f"edge.requests_in_flight_max={count}",
    ]
    node = CacheNode(directory, origin.port, options.memory, *_TIMEOUT_FLAGS, *words)
    target = b"/cold"
    wanted = wanted_of(target, options.bytes)
    connecting = asyncio.Semaphore(_CONNECTING_MAX)

    async def connect() -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        async with connecting:
            return await asyncio.open_connection("127.0.0.1", node.port)

    streams: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
    try:
        await node.start()
        streams = await asyncio.gather(*(connect() for _ in range(options.clients)))
        resident = node.resident_bytes()
        started_s = time.monotonic()
        async with asyncio.TaskGroup() as group:
            for pair in streams:
                group.create_task(fetch(*pair, target, wanted))
        took_s = time.monotonic() - started_s
        growth = node.resident_bytes() - resident
        assert origin.counts[target] == 1, f"the origin got {origin.counts[target]} requests"
        faults = await node.stop()
        assert not faults, faults[:20]
    finally:
        await clear_up(streams, node, origin)
    return (
        f"{options.clients} clients got {options.bytes} bytes each in {took_s:.1f} s, one request "
        f"at the origin, {growth / options.clients / 1024:.1f} KiB of memory a client"
    )


async def slow(options: argparse.Namespace, directory: Path) -> str:
    """First an origin that hardly sends what is stored, then clients that do not read."""
    origin = make_origin(options.bytes)
    await origin.start()
    # What is to be stored is fetched on when its client has left.
    words = [
        f"--set=origin.connections_max={2 * options.clients + 2}",
        "--set=node.shutdown_timeout=1s",
    ]
    # On a busy host this origin counts as overloaded, and queued requests would never reach it.
    site_toml = '[site.overload]\nmode = "off"\n'
    node = CacheNode(
        directory, origin.port, options.memory, *_TIMEOUT_FLAGS, *words, site_toml=site_toml
    )
    streams: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def hold(kind: bytes) -> float:
        """Memory for each exchange, beside the slab."""
        before = node.resident_bytes("RssAnon")
        for number in range(options.clients):
            client = socket.socket()
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            client.setblocking(False)
            await asyncio.get_running_loop().sock_connect(client, ("127.0.0.1", node.port))
            streams.append(await asyncio.open_connection(sock=client, limit=1024))
            streams[-1][1].write(b"GET /%b/%d HTTP/1.1\r\nHost: a\r\n\r\n" % (kind, number))
        async with asyncio.timeout(_ARRIVAL_S):
            while sum(origin.counts.values()) < options.clients:
                await asyncio.sleep(0.05)
        await asyncio.sleep(options.seconds)
        each: float = (node.resident_bytes("RssAnon") - before) / options.clients
        await fetch_quickly()
        assert sum(origin.counts.values()) == options.clients + 1, origin.counts.total()
        if not options.no_memory_check:
            assert each <= SLOW_BYTES_MAX, f"{each / 1024:.0f} KiB for each slow exchange"
        await hang_up([writer for _, writer in streams])
        origin.counts.clear()
        return each / 1024

    async def fetch_quickly() -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
        target = b"/quick/%d" % len(streams)
        async with asyncio.timeout(_ARRIVAL_S):
            await fetch(reader, writer, target, wanted_of(target, options.bytes))
        await hang_up([writer])

    try:
        await node.start()
        dripping, unread = await hold(b"drip"), await hold(b"private")
        faults = await node.stop()
        assert not faults, faults[:20]
    finally:
        await clear_up(streams, node, origin)
    return (
        f"{options.clients} pages of {options.bytes} bytes that a slow origin sends cost {dripping:.0f} "
        f"KiB each beside the slab, as many that are not stored and not read {unread:.0f} KiB"
    )


def parse(words: list[str] | None = None) -> argparse.Namespace:
    """The options."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak.stampede", description=__doc__)
    kinds = parser.add_subparsers(dest="kind", required=True)
    one = kinds.add_parser("flood")
    one.add_argument("--seconds", type=float, default=20.0)
    one.add_argument("--clients", type=int, default=32, help="that request unique URLs")
    one.add_argument("--bytes", type=int, default=16_000, help="of each body")
    one.add_argument("--memory", default="32MiB")
    other = kinds.add_parser("stampede")
    other.add_argument("--clients", type=int, default=10_000)
    other.add_argument("--bytes", type=int, default=1_000_000, help="of the cold page")
    other.add_argument("--delay", type=float, default=3.0, help="seconds of origin latency")
    other.add_argument("--memory", default="64MiB")
    last = kinds.add_parser("slow")
    last.add_argument("--clients", type=int, default=200)
    last.add_argument("--bytes", type=int, default=4_000_000, help="of each page")
    last.add_argument("--seconds", type=float, default=5.0, help="before memory is looked at")
    last.add_argument("--memory", default="64MiB")
    last.add_argument("--no-memory-check", action="store_true", help="do not limit resident memory")
    return parser.parse_args(words)


def main(words: list[str] | None = None) -> int:
    """Runs; exit code 1 when a promise was broken."""
    options = parse(words)
    work = {"flood": flood, "stampede": stampede, "slow": slow}[options.kind]
    with tempfile.TemporaryDirectory(prefix="soak-crowd-") as directory:
        try:
            told = asyncio.run(work(options, Path(directory)))
        except (AssertionError, ExceptionGroup) as error:
            first = error.exceptions[0] if isinstance(error, ExceptionGroup) else error
            print(f"FAILED: {type(first).__name__}: {first}", flush=True)
            return 1
    print(f"PASSED: {told}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
