"""Bursts of concurrent requests for objects of one size. Every byte is checked."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import resource
import socket
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from tests.soak.stress.runner import Setup, Workload, read_resident_bytes
from tests.soak.stress.site import make_text
from tests.soak.stress.state import STALL_S, Run
from tests.support.edge import Client
from tests.support.node_process import ServedNode
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import wait_for

_HOT_TARGETS = [b"/hot/%d" % number for number in range(32)]
_HOT_CLIENT_COUNT = 8
_DESCRIPTORS_KEPT = 200
_CONNECTING_MAX = 256
# The origin shares its CPUs with the clients, so a slow origin is not the node's fault.
_SITE = """
[[site]]
hosts = ["*"]
origins = ["{url}"]
timeouts = {{ first_byte = "5m", between_bytes = "5m" }}
cache.slice_bytes = "64KiB"
compression.encodings = ["gzip"]
"""


class _Site:
    """A node and its origin. Responses below `/private/` are uncacheable, and `/drip/` stalls."""

    node: ServedNode
    origin: ScriptedOrigin

    def __init__(self, setup: Setup, body_bytes: int, delay_s: float = 0) -> None:
        self._setup, self._body_bytes, self._delay_s = setup, body_bytes, delay_s
        self.fetches: Counter[bytes] = Counter()
        """Origin requests by the first segment of the path."""

    async def start(self, memory_mib: int, *settings: str) -> None:
        self.origin = await self._setup.start_origin(self._respond)
        file = self._setup.directory / "node.toml"
        file.write_text(_SITE.format(url=self.origin.url))
        args = ("--no-cluster", "--config", str(file), *(f"--set={each}" for each in settings))
        self.node = (await self._setup.start_nodes(*args, memory=f"{memory_mib}MiB")).nodes[1]

    def make_body(self, target: bytes) -> bytes:
        block = make_text(target.decode(), min(self._body_bytes, 1 << 20))
        return (block * -(-self._body_bytes // len(block)))[: self._body_bytes]

    async def _respond(self, request: OriginRequest) -> None:
        kind, body = request.target.split(b"/")[1], self.make_body(request.target)
        self.fetches[kind] += 1
        await asyncio.sleep(self._delay_s)
        directive = b"no-store" if kind == b"private" else b"max-age=600"
        head = b"HTTP/1.1 200 OK\r\nCache-Control: %b\r\nContent-Length: %d\r\n\r\n"
        await request.send(
            head % (directive, len(body)) + (body[:1024] if kind == b"drip" else body)
        )
        if kind == b"drip":
            await request.reader.read()

    async def connect(self) -> Client:
        return Client(*await asyncio.open_connection(*self.node.edge))

    async def fetch_all(self, targets: Iterator[bytes]) -> None:
        """Request the targets on one connection."""
        with contextlib.closing(await self.connect()) as client:
            for target in targets:
                async with asyncio.timeout(STALL_S):
                    await _fetch(client, target, self.make_body(target))


async def _fetch(client: Client, target: bytes, expected: bytes) -> None:
    """Compare a response as it arrives, so that thousands of them fit in memory."""
    client.send(b"GET", target)
    reply, at = await client.read_head(), 0
    assert (reply.status, reply.get(b"content-length")) == (200, b"%d" % len(expected)), reply
    while at < len(expected):
        piece = await client.reader.read(1 << 18)
        assert piece, f"{target!r} ended after {at} of {len(expected)} bytes"
        assert expected.startswith(piece, at), f"wrong bytes for {target!r}"
        at += len(piece)


@dataclass
class Flood(Workload):
    """Request unique URLs from a full cache while other clients read hot objects.

    No request may fail, and the hot objects must stay in the cache. `requests` and `clients` are
    those for unique URLs.
    """

    requests: int = 20_000
    clients: int = 32
    body_bytes: int = 16_000
    memory_mib: int = 32

    async def drive(self, run: Run, setup: Setup) -> None:
        site = _Site(setup, self.body_bytes)
        await site.start(self.memory_mib)
        unique = (b"/unique/%d?x=%d" % (number, number) for number in itertools.count())
        filling = 5 * (self.memory_mib << 20) // self.body_bytes // 4
        await self._read_hot_during(site, itertools.islice(unique, filling), self.clients)
        hot = itertools.islice(itertools.cycle(_HOT_TARGETS), self.requests // 4)
        started_s = time.monotonic()
        await asyncio.gather(*(site.fetch_all(hot) for _ in range(_HOT_CLIENT_COUNT)))
        run.counts["hot reads/s alone"] = int(self.requests // 4 / (time.monotonic() - started_s))
        site.fetches.clear()
        started_s = time.monotonic()
        flood = itertools.islice(unique, self.requests)
        reads = await self._read_hot_during(site, flood, self.clients)
        run.counts["hot reads/s in the flood"] = int(reads / (time.monotonic() - started_s))
        run.counts.update({"hot reads": reads, "hot misses": site.fetches[b"hot"]})
        assert site.fetches[b"hot"] <= max(len(_HOT_TARGETS), reads // 100), (
            "hot objects were evicted"
        )

    async def _read_hot_during(self, site: _Site, flood: Iterator[bytes], clients: int) -> int:
        """Read hot objects until the flood has ended, and return the number of reads."""
        reads, hot = 0, itertools.cycle(_HOT_TARGETS)

        def list_hot() -> Iterator[bytes]:
            nonlocal reads
            while not all(task.done() for task in flooding):
                reads += 1
                yield next(hot)

        async with asyncio.TaskGroup() as tasks:
            flooding = [tasks.create_task(site.fetch_all(flood)) for _ in range(clients)]
            for _ in range(_HOT_CLIENT_COUNT):
                tasks.create_task(site.fetch_all(list_hot()))
        return reads


@dataclass
class Stampede(Workload):
    """Request one uncached URL from all clients at once.

    The origin, which responds after `delay_s`, must get one request, and every client the whole
    body.
    """

    clients: int = 10_000
    body_bytes: int = 1_000_000
    delay_s: float = 3.0
    memory_mib: int = 64

    async def drive(self, run: Run, setup: Setup) -> None:
        ceiling = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (ceiling, ceiling))
        space = ceiling - _DESCRIPTORS_KEPT
        assert ceiling < 0 or self.clients <= space, f"`ulimit -Hn` allows {space} clients"
        site, limit = _Site(setup, self.body_bytes, self.delay_s), self.clients + 100
        limits = (f"edge.connections_max={limit}", f"edge.requests_in_flight_max={limit}")
        await site.start(self.memory_mib, *limits)
        connecting, body = asyncio.Semaphore(_CONNECTING_MAX), site.make_body(b"/cold")
        with contextlib.ExitStack() as stack:

            async def connect() -> Client:
                async with connecting:
                    return stack.enter_context(contextlib.closing(await site.connect()))

            clients = await asyncio.gather(*(connect() for _ in range(self.clients)))
            before, started_s = read_resident_bytes(site.node, "VmRSS"), time.monotonic()
            async with asyncio.TaskGroup() as tasks:
                for client in clients:
                    tasks.create_task(_fetch(client, b"/cold", body))
            growth = read_resident_bytes(site.node, "VmRSS") - before
        run.counts["milliseconds"] = int(1_000 * (time.monotonic() - started_s))
        run.counts["memory bytes per client"] = growth // self.clients
        assert site.fetches.total() == 1, f"the origin got {site.fetches.total()} requests"


@dataclass
class SlowExchanges(Workload):
    """Hold cacheable responses whose origin stalls, then uncacheable ones that no client reads.

    Other requests must still be served. After `hold_s`, each exchange may use `exchange_bytes_max`
    outside the slab, unless that is 0. Source: docs/development/internals/edge-engine.md.
    """

    clients: int = 200
    body_bytes: int = 4_000_000
    hold_s: float = 5.0
    memory_mib: int = 64
    exchange_bytes_max: int = 1536 << 10

    async def drive(self, run: Run, setup: Setup) -> None:
        site = _Site(setup, self.body_bytes)
        # Cacheable responses are still fetched after their clients have left.
        connections = f"origin.connections_max={2 * self.clients + 2}"
        await site.start(self.memory_mib, connections)
        for kind, name in ((b"drip", "slow origin"), (b"private", "slow client")):
            used = run.counts[f"memory bytes per {name}"] = await self._hold(site, kind)
            assert used <= (self.exchange_bytes_max or used), f"{used} bytes per {name}"
        await site.origin.stop()

    async def _hold(self, site: _Site, kind: bytes) -> int:
        """Return the memory for each exchange of this kind."""
        before = read_resident_bytes(site.node)
        site.fetches.clear()
        with contextlib.ExitStack() as stack:
            for number in range(self.clients):
                connection = socket.socket()
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
                connection.setblocking(False)
                await asyncio.get_running_loop().sock_connect(connection, site.node.edge)
                client = Client(*await asyncio.open_connection(sock=connection, limit=1024))
                stack.callback(client.close)
                client.send(b"GET", b"/%b/%d" % (kind, number))
            await wait_for(lambda: site.fetches[kind] >= self.clients)
            await asyncio.sleep(self.hold_s)
            growth = read_resident_bytes(site.node) - before
            await site.fetch_all(iter([b"/quick/" + kind]))
        assert site.fetches.total() == self.clients + 1, site.fetches
        return growth // self.clients
