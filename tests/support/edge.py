"""In-process edge fixtures: a real engine and slab, a programmable origin and a raw client."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import TYPE_CHECKING, Any, Protocol

import pytest
import pytest_asyncio

from neuro.config.schema import ObjectsConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine.settings import (
    EdgeLimits,
    EdgeSettings,
    ListenSettings,
    ObjectApiSettings,
    OriginSettings,
    PredictionSettings,
    SiteSettings,
    UpstreamTimeouts,
)
from neuro.engine.storage import ObjectStore
from neuro.native import Slab
from neuro.telemetry.stat_declarations import read_counter
from tests.engine.engine_driver import listen_settings
from tests.support.assembled_edge import AssembledEdge
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_settings import make_site_settings
from tests.support.waiting import DEADLINE_S, Until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable
    from pathlib import Path

    from neuro.edge.peers.service import PeerService, PeerServiceParts
    from neuro.features.learning.pipeline import Pipeline
    from neuro.util.clock import Clock

MIB = 1 << 20
CALM = UpstreamTimeouts(20_000, 20_000, 20_000, 5_000)
"""Long timeouts for tests that do not test them. Origin, node and clients share a loop that may
stall.
"""


def site_rules(*hosts: str, **rules: Any) -> SiteConfig:
    """Return `rules` for `run_edge`, which takes the origins from its other arguments."""
    return SiteConfig(hosts=hosts or ("*",), origins=(OriginEntry("http://unused.test"),), **rules)


@dataclass
class Reply:
    """A response as the client received it. `is_whole` is False if the connection broke early."""

    status: int
    lines: list[tuple[bytes, bytes]]
    body: bytes = b""
    is_whole: bool = False
    informed: list[int] = field(default_factory=list)

    def get(self, name: bytes) -> bytes | None:
        found = [value for key, value in self.lines if key.lower() == name.lower()]
        assert len(found) <= 1, f"{name!r} came {len(found)} times"
        return found[0] if found else None

    def require(self, name: bytes) -> bytes:
        """Return the value of a header that the response must have."""
        value = self.get(name)
        assert value is not None, f"the response has no header {name!r}"
        return value

    @property
    def cache_status(self) -> bytes:
        return self.get(b"cache-status") or b""


def _host_line(target: bytes) -> bytes:
    """Return the Host line: the local host for the object API, and the site's name otherwise."""
    return b"Host: localhost" if target.startswith(b"/cache/") else b"Host: site.test"


class Client:
    """One raw connection to the edge."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(
        self, method: bytes, target: bytes, lines: Iterable[bytes] = (), body: bytes = b""
    ) -> None:
        head = [method + b" " + target + b" HTTP/1.1", _host_line(target), *lines]
        if body:
            head.append(b"Content-Length: %d" % len(body))
        self.writer.write(b"\r\n".join(head) + b"\r\n\r\n" + body)

    async def read_head(self) -> Reply:
        informed: list[int] = []
        while True:
            head = await self.reader.readuntil(b"\r\n\r\n")
            first, *rest = head[:-4].split(b"\r\n")
            status = int(first.split(b" ")[1])
            if status >= 200:
                lines = [tuple(line.split(b": ", 1)) for line in rest]
                return Reply(status, lines, informed=informed)  # type: ignore[arg-type]
            informed.append(status)

    async def read(self, method: bytes = b"GET") -> Reply:
        reply = await self.read_head()
        if method == b"HEAD" or reply.status in (204, 304):
            reply.is_whole = True
            return reply
        await self.read_body(reply)
        return reply

    async def read_body(self, reply: Reply) -> None:
        """Read until the body ends or the connection breaks."""
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            await self._read_body(reply)
            reply.is_whole = True

    async def _read_body(self, reply: Reply) -> None:
        length = reply.get(b"content-length")
        if length is not None:
            while len(reply.body) < int(length):
                data = await self.reader.read(min(MIB, int(length) - len(reply.body)))
                if not data:
                    raise ConnectionError
                reply.body += data
            return
        assert reply.get(b"transfer-encoding") == b"chunked"
        parts = []
        try:
            while size := int(await self.reader.readuntil(b"\r\n"), 16):
                parts.append(await self.reader.readexactly(size))
                assert await self.reader.readexactly(2) == b"\r\n"
            assert await self.reader.readexactly(2) == b"\r\n"
        finally:
            reply.body = b"".join(parts)

    def close(self) -> None:
        """Reset the connection. A normal close could be mistaken for a half-close."""
        if self.writer.is_closing():
            return
        known = self.writer.get_extra_info("socket")
        known.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.writer.transport.abort()


class Edge:
    """A running edge with request helpers."""

    def __init__(self, service: AssembledEdge, slab: Slab) -> None:
        self.service = service
        self._slab = slab

    @property
    def slab(self) -> Slab:
        """The slab, once the engine has finished its current work on it."""
        self.service.wait_for_engine()
        return self._slab

    @property
    def prediction(self) -> Pipeline:
        """The prefetch pipeline of an edge that was started with `prediction`."""
        assert self.service.prediction is not None, "prediction is disabled"
        return self.service.prediction

    @property
    def peers(self) -> PeerService:
        """The cache sharing service of an edge that was started with `peers`."""
        assert self.service.peers is not None, "the edge has no peers"
        return self.service.peers

    @property
    def begun_count(self) -> int:
        """Number of requests that are waiting for their response."""
        return self.count("requests_in_flight")

    def count(self, name: str) -> int:
        """Return a counter, including everything that the engine has reported so far."""
        self.service.wait_for_engine()
        while self.service._dispatcher.poll_events():
            pass
        return read_counter(self.service.stats(), name)

    async def connect(self, **options: Any) -> Client:
        return Client(*await asyncio.open_connection("127.0.0.1", self.service.port, **options))

    async def request(
        self, method: bytes, target: bytes, *lines: bytes, body: bytes = b""
    ) -> Reply:
        client = await self.connect()
        try:
            client.send(method, target, lines, body)
            async with asyncio.timeout(60):
                return await client.read(method)
        finally:
            client.close()

    async def get(self, target: bytes, *lines: bytes) -> Reply:
        return await self.request(b"GET", target, *lines)

    async def assert_cut(self, target: bytes, *lines: bytes) -> bytes:
        """Assert that the response is aborted, and return the partial body.

        Headers that were not sent before the abort do not arrive either.
        """
        try:
            reply = await self.get(target, *lines)
        except asyncio.IncompleteReadError, ConnectionError:
            return b""
        assert not reply.is_whole
        return reply.body


@contextlib.asynccontextmanager
async def run_edge(
    origin_url: str | None,
    *,
    arena_bytes: int = 64 * MIB,
    object_bytes_max: int = 16 * MIB,
    timeouts: UpstreamTimeouts | None = None,
    limits: EdgeLimits | None = None,
    object_api: ObjectApiSettings | None = None,
    peers: PeerServiceParts | None = None,
    connections_max: int = 256,
    trusted_proxies: tuple[str, ...] = (),
    trusts_forwarded_host: bool = False,
    listen: ListenSettings | None = None,
    prediction: PredictionSettings | None = None,
    clock: Clock | None = None,
    cdn_id: str = "neurocache-1",
    slab: Slab | None = None,
    data_dir: Path | None = None,
    **site_options: Any,
) -> AsyncIterator[Edge]:
    if slab is None:
        slab = Slab(arena_bytes, object_bytes_max=object_bytes_max)
    sites: tuple[SiteSettings, ...] = ()
    if origin_url is not None:
        origin_settings = OriginSettings(
            origin_url, timeouts=timeouts or CALM, connections_max=connections_max
        )
        site_options.setdefault("object_bytes_max", object_bytes_max)
        site_options.setdefault("origins", origin_settings)
        sites = (make_site_settings(**site_options),)
    settings = EdgeSettings(
        listen=listen or listen_settings(),
        sites=sites,
        limits=limits or EdgeLimits(),
        cdn_id=cdn_id,
        prediction=prediction,
        excluded_urls=(prediction.patterns.exclude or ()) if prediction else (),
        trusted_proxies=tuple(map(ip_network, trusted_proxies)),
        trusts_forwarded_host=trusts_forwarded_host,
        object_api=object_api
        or ObjectApiSettings(
            ObjectsConfig(hosts=("localhost",), local_writes=True),
            object_bytes_max=object_bytes_max,
        ),
    )
    store = ObjectStore(slab)
    with contextlib.closing(store):  # This raises if a pin leaked.
        service = AssembledEdge(settings, store, clock=clock, peers=peers, data_dir=data_dir)
        async with service:
            yield Edge(service, slab)


@pytest_asyncio.fixture
async def origin() -> AsyncIterator[ScriptedOrigin]:
    server = ScriptedOrigin()
    await server.start()
    yield server
    await server.stop()


@pytest_asyncio.fixture
async def edge(origin: ScriptedOrigin) -> AsyncIterator[Edge]:
    async with run_edge(origin.url) as running:
        yield running


class StartEdge(Protocol):
    """The type of the `start_edge` fixture: `run_edge`, or a wrapper that sets some options."""

    def __call__(
        self, origin_url: str | None, **options: Any
    ) -> contextlib.AbstractAsyncContextManager[Edge]: ...


@pytest.fixture
def start_edge() -> StartEdge:
    """Return a factory for tests that need custom settings."""
    return run_edge


@pytest.fixture
def patient_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lengthen the peer timeouts like `CALM`, so that a stalled loop does not cause a failover."""
    monkeypatch.setattr("neuro.edge.peers.connections.TIMEOUTS", CALM)


async def poll_until(condition: Callable[[], object], timeout_s: float = DEADLINE_S) -> None:
    async with asyncio.timeout(timeout_s):
        while not condition():
            await asyncio.sleep(0.005)


@pytest.fixture
def until() -> Until:
    """Return a function that waits for a condition with a deadline."""
    return poll_until
