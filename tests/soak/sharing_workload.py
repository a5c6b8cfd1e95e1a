"""Workload of the sharing soak: a versioned origin and clients that verify every byte.

A correct response is a version that the origin has served, and no older than the last purge that
the node is known to have applied. Requests are never retried.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import random
import time
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

PAGE_COUNT = 60
CLIENT_COUNT = 6
CLIENT_TIMEOUT_S = 20.0
"""The longest that a user would wait. A node without peers falls back to the origin much sooner."""
LARGE_EVERY = 12
LARGE_BYTES = 400_000
"""Larger than the bodies that are verified before use (zig/src/fetch/peers/response.zig)."""
COLD_PERCENT = 15
PAUSE_S = 0.02
HOST = "soak.example"


def make_body(path: str, version: int) -> bytes:
    """The body of a page: its name and version, then bytes made from both."""
    head = f"{path} {version}\n".encode()
    number = int.from_bytes(hashlib.sha256(path.encode()).digest()[:2], "big")
    is_large = path.startswith("/page/") and int(path.rpartition("/")[2]) % LARGE_EVERY == 0
    size = LARGE_BYTES if is_large else 500 + number % 30_000
    block = hashlib.sha256(head).digest()
    return head + (block * (size // len(block) + 1))[:size]


@dataclass
class Reply:
    """A complete response."""

    status: int
    fields: dict[str, str]
    body: bytes


async def fetch(host: str, port: int, request: bytes) -> Reply:
    """Send one request on a new connection.

    Raises:
        OSError, EOFError, ValueError: No complete response arrived.
    """
    reader, writer = await asyncio.open_connection(host, port)
    try:
        writer.write(request)
        head = await reader.readuntil(b"\r\n\r\n")
        lines = head.decode("latin-1").split("\r\n")
        pairs = (line.partition(":") for line in lines[1:] if line)
        fields = {name.lower(): value.strip() for name, _, value in pairs}
        if "content-length" in fields:
            body = await reader.readexactly(int(fields["content-length"]))
        elif fields.get("transfer-encoding") == "chunked":
            body = await _read_chunks(reader)
        else:
            body = await reader.read()
        return Reply(int(lines[0].split(" ")[1]), fields, body)
    finally:
        writer.transport.abort()


async def _read_chunks(reader: asyncio.StreamReader) -> bytes:
    whole = b""
    while True:
        size = int(await reader.readuntil(b"\r\n"), 16)
        whole += (await reader.readexactly(size + 2))[:size]
        if not size:
            return whole


@dataclass
class World:
    """Origin, clients and what they saw.

    `address_of` gives the edge of a node; `serving` are those that clients ask now.
    """

    seed: int
    addresses: dict[int, tuple[str, int]]
    serving: set[int] = field(default_factory=set)
    versions: Counter[str] = field(default_factory=Counter)
    purges: list[tuple[int, str, int]] = field(default_factory=list)
    """Acknowledged purges: sequence number, path and the oldest valid version."""
    positions: Counter[int] = field(default_factory=Counter)
    """The last purge that each node is known to have applied."""
    origin_count: int = 0
    completed: Counter[str] = field(default_factory=Counter)
    faults: list[str] = field(default_factory=list)
    longest_s: float = 0.0
    longest_told: str = ""

    def __post_init__(self) -> None:
        self._chance = random.Random(self.seed)
        self._stop = asyncio.Event()
        self._cold = 0
        self._origin: set[asyncio.StreamWriter] = set()

    # -- origin

    @contextlib.asynccontextmanager
    async def running_origin(self, host: str) -> AsyncIterator[str]:
        """An origin; its URL."""
        server = await asyncio.start_server(self._respond, host, 0)
        try:
            yield f"http://{host}:{server.sockets[0].getsockname()[1]}"
        finally:
            server.close()
            for writer in tuple(self._origin):
                writer.transport.abort()
            while self._origin:
                await asyncio.sleep(0)

    async def _respond(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._origin.add(writer)
        with contextlib.suppress(OSError, EOFError):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                path = head.split(b" ", 2)[1].decode("ascii")
                self.origin_count += 1
                body = make_body(path, self.versions[path])
                lines = ["HTTP/1.1 200 OK", "Cache-Control: max-age=3600"]
                lines += [f"Content-Length: {len(body)}", "Content-Type: text/plain"]
                writer.write("\r\n".join([*lines, "", ""]).encode() + body)
                await writer.drain()
        writer.close()
        self._origin.discard(writer)

    # -- clients

    async def browse(self) -> None:
        """One client, until `stop`."""
        while not self._stop.is_set():
            if self.serving:
                node = self._chance.choice(sorted(self.serving))
                await self.send(node, self._choose_path())
            await asyncio.sleep(PAUSE_S)

    def stop(self) -> None:
        """Lets clients end after the request they are in."""
        self._stop.set()

    def _choose_path(self) -> str:
        if self._chance.randrange(100) < COLD_PERCENT:
            self._cold += 1
            return f"/cold/{self._cold}"
        return f"/page/{min(int(self._chance.expovariate(0.1)), PAGE_COUNT - 1)}"

    def oldest_allowed(self, node: int, path: str) -> int:
        """Return the oldest version that a node may serve."""
        known = self.positions[node]
        return max((v for s, p, v in self.purges if p == path and s <= known), default=0)

    async def send(self, node: int, path: str) -> bool:
        """Fetch a URL and return whether the response is correct. It is ignored if the node went
        down.
        """
        oldest, started_s = self.oldest_allowed(node, path), time.monotonic()
        host, port = self.addresses[node]
        request = f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n".encode()
        told, reply = "", None
        try:
            async with asyncio.timeout(CLIENT_TIMEOUT_S):
                reply = await fetch(host, port, request)
        except (OSError, EOFError, ValueError, TimeoutError) as error:
            told = f"no complete response: {error!r}"
        took_s = time.monotonic() - started_s
        if node not in self.serving:
            return True
        if reply is not None:
            told = self.check_response(path, reply, oldest)
            word = reply.fields.get("cache-status", "")
            self.completed[
                "hit" if "; hit" in word else "peer" if "peer-" in word else "origin"
            ] += 1
        if took_s > self.longest_s:
            self.longest_s, self.longest_told = took_s, f"node {node}, {path}"
        if told:
            self.faults.append(f"node {node}, {path} after {took_s:.1f} s: {told}")
        return not told

    def check_response(self, path: str, reply: Reply, oldest: int) -> str:
        """Return what is wrong with a response, if anything. `oldest` is the oldest allowed
        version.
        """
        if reply.status != 200:
            return f"status {reply.status}: {reply.body[:100]!r}, {reply.fields}"
        name, _, number = reply.body.partition(b"\n")[0].decode("latin-1").partition(" ")
        if name != path or not number.isdecimal() or reply.body != make_body(path, int(number)):
            return f"wrong bytes: {reply.body[:60]!r}"
        if not oldest <= int(number) <= self.versions[path]:
            return f"version {number}, but {oldest} holds since a purge; {reply.fields}"
        return ""
