"""The connection pool of one origin: connection limits, queuing and addresses.

The engine opens and reuses the connections (zig/src/upstream). The origin's address always comes
from the configuration, never from a request (RFC 9110 section 7.7).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from itertools import count
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from neuro import native
from neuro.abi.constants import FetchCommand, FetchEventKind
from neuro.edge.files.servers import FileServers
from neuro.edge.origins.activity import OriginActivity
from neuro.edge.origins.bucket import CredentialsWatcher
from neuro.edge.origins.client import UpstreamResponse, serialize_request
from neuro.edge.origins.connection_slots import ConnectionSlots
from neuro.edge.origins.fair_queue import SlotHolder
from neuro.edge.origins.resolver import (
    Resolver,
    is_ip_address,
    look_up,
    pack_socket_path,
    unpack_addresses,
)
from neuro.edge.origins.stats import UpstreamStats
from neuro.errors import UpstreamError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.engine.http.headers import Header
    from neuro.engine.settings import OriginSettings
    from neuro.native import Engine, FetchEvent
    from neuro.telemetry.schemas.counters import PoolStats

FRESH_IDLE_S = 1.0
"""A non-idempotent request reuses a connection only if it was idle for less than this, so that the
origin is unlikely to be closing it.
"""

DNS_CONNECTION_LIFETIME_S = 60.0
"""Maximum lifetime of a connection to a host name, after which the name is resolved again."""

ADDRESS_TTL_MS = 5_000
"""How long new connections use the addresses of a name. `getaddrinfo` does not report the TTL."""

DIRECTORY_LINGER_S = 5.0
"""How long a directory that a reload has removed still serves the requests that were queued."""


class Upstreams:
    """The origins and peers of one engine. Routes the engine's fetch events to them."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.pools: dict[int, OriginPool] = {}  # By origin.
        self.activity = OriginActivity(engine, self.pools)
        self.first_origins: dict[str, native.Origin] = {}  # By URL. They count its requests.
        self.verifiers: dict[int, Callable[[int, bytes], None]] = {}  # By a peer's origin.
        self.retry_listeners: dict[int, Callable[[FetchEvent], None]] = {}  # By origin set.
        self._responses: dict[int, UpstreamResponse] = {}  # Incomplete ones, by fetch ID.
        self.resolvers: WeakValueDictionary[tuple[str, int], Resolver] = WeakValueDictionary()
        self.bucket_credentials = CredentialsWatcher()
        self.file_servers = FileServers()
        self._fetch_ids = count(1)  # The top byte is 0, which selects the engine's first thread.

    def send(self, pool: OriginPool, request: bytes) -> UpstreamResponse:
        """Start a serialized request. An empty one only opens and closes a connection."""
        fetch = next(self._fetch_ids)
        response = self._responses[fetch] = UpstreamResponse(
            self.engine, self._responses, pool, fetch
        )
        self.engine.command(fetch, FetchCommand.BEGIN, 0, request, pool.origin)
        return response

    def handle_event(self, event: FetchEvent) -> None:
        """Route an event to its pool, origin set or response."""
        if event.kind == FetchEventKind.RESOLVE:
            if pool := self.pools.get(event.number):  # The pool of a cancelled probe is gone.
                pool.resolve(event.fetch)
        elif event.kind == FetchEventKind.VERIFY:
            self.verifiers[event.number](event.fetch, event.payload)
        elif event.kind == FetchEventKind.SLOT_FREED:
            self.pools[event.number].slots.synchronize()
        elif event.kind == FetchEventKind.RETRIED:
            if listener := self.retry_listeners.get(event.number):
                listener(event)
        elif (response := self._responses.get(event.fetch)) is not None:
            response.handle_event(event)


class OriginPool:
    """The connection pool of one origin, with its connection limit and queue."""

    is_peer = False

    def __init__(self, settings: OriginSettings, upstreams: Upstreams) -> None:
        self.settings = settings
        self.stats = UpstreamStats()
        self.setup_error: Exception = OSError()  # Why `_fail_setup` last failed a fetch.
        self._upstreams = upstreams
        self._resolver: Resolver | None = None
        if settings.uses_tcp and not is_ip_address(settings.host):
            name = (settings.host, settings.port)
            self._resolver = upstreams.resolvers.setdefault(name, Resolver(*name))
        self._resolving: asyncio.Task[None] | None = None
        self._unresolved: list[int] = []  # The fetches that wait for that task.
        self._is_secured = self._is_closed = False
        timeouts = settings.timeouts
        self.origin = native.Origin(
            upstreams.engine,
            connections_max=settings.connections_max,
            idle_max=settings.idle_connections_max,
            retries_max=settings.retries_max,
            head_bytes_max=settings.response_head_bytes_max,
            field_count_max=settings.response_header_count_max,
            first_byte_ms=timeouts.first_byte_ms,
            between_bytes_ms=timeouts.between_bytes_ms,
            idle_ms=timeouts.idle_ms,
            total_ms=timeouts.total_ms,
            life_ms=max(1, int(DNS_CONNECTION_LIFETIME_S * 1_000)) if self._resolver else 0,
            fresh_ms=int(FRESH_IDLE_S * 1_000),
            is_lenient=settings.tolerates_loose_framing,
            connect_ms=timeouts.connect_ms,
            is_tls=settings.is_tls,
            is_peer=self.is_peer,
            has_configured_limit=settings.has_configured_limit,
        )
        self.origin.share_load(upstreams.first_origins.setdefault(settings.url, self.origin))
        self._file_server = None
        if settings.directory is not None:
            self._file_server = upstreams.file_servers.acquire(settings.directory, self._unpublish)
        # Loading CAs is slow, so it waits for the first connection, which also reports any error.
        elif self._resolver is None and not settings.is_tls:
            with contextlib.suppress(OSError):
                self.origin.publish(self._pack_fixed_address(), None)
        upstreams.pools[self.origin.number] = self
        upstreams.bucket_credentials.add(self.origin, settings)
        self.slots = ConnectionSlots(self.origin, settings)

    async def open(
        self,
        method: bytes,
        target: bytes,
        headers: Iterable[Header],
        *,
        needs_slot: bool = True,
    ) -> UpstreamResponse:
        """Send a request, and return the response with its body still unread.

        Args:
            needs_slot: False exempts the request from the connection limit and its queue.

        Raises:
            UpstreamError: The request failed.
        """
        self.stats.requests += 1
        holder = SlotHolder("", has_body=False)
        try:
            async with self.slots.hold(holder) if needs_slot else contextlib.nullcontext():
                head = serialize_request(method, target, headers)
                response = self._upstreams.send(self, head)
                await response.wait_for_headers()
        except UpstreamError as error:
            self.stats.count_error(error.code)
            self._upstreams.activity.add(self)
            raise
        return response

    @property
    def title(self) -> str:
        """The origin's display name, such as `origin example.com:8000`."""
        return f"origin {self.settings.authority.decode('latin-1')}"

    @property
    def is_closed(self) -> bool:
        """Whether the pool has been retired or closed."""
        return self._is_closed

    def read_stats(self) -> PoolStats:
        """Return the origin's counters from Python and the engine combined, for metrics."""
        return self.stats.add_to(self.origin.stats(), self.slots.queue.waiting_count)

    def set_limit(self, settings: OriginSettings) -> None:
        """Adopt settings that differ only in what `OriginSettings.without_limit` removes."""
        self.settings = settings
        self.slots.set_limit(settings)

    def resolve(self, fetch: int) -> None:
        """Publish the origin's addresses and TLS settings, and then let the fetch connect."""
        self._unresolved.append(fetch)
        if self._resolving is None:
            self._resolving = asyncio.get_running_loop().create_task(self._publish())
            self._resolving.add_done_callback(self._resume_fetches)

    def send(self, request: bytes) -> UpstreamResponse:
        """Start a serialized request."""
        return self._upstreams.send(self, request)

    async def probe(self) -> str:
        """Open and close one connection, including TLS. Return the error, or an empty string."""
        try:
            await self.send(b"").read()
        except UpstreamError as error:
            return error.message
        return ""

    def close(self) -> None:
        """Close idle connections and fail queued requests. Requests in flight run to completion."""
        self.retire()
        if self._resolving is not None:
            self._resolving.cancel()
        self.slots.close()
        self._release_directory()

    def retire(self) -> None:
        """Retire the pool after a reload removed its origin. Active and queued requests still
        finish.
        """
        self._is_closed, self._is_secured = True, False
        self.origin.close()
        self._upstreams.bucket_credentials.remove(self.origin)
        if self._file_server is not None:
            asyncio.get_running_loop().call_later(DIRECTORY_LINGER_S, self._release_directory)

    # ---------------------------------------------------- connection setup

    def _release_directory(self) -> None:
        if self._file_server is not None:
            self._upstreams.file_servers.release(self._file_server, self._unpublish)

    async def list_addresses(self, timeout_s: float) -> list[str]:
        """Return the IP addresses of the origin's host: none for a directory or an unknown name."""
        if not self.settings.uses_tcp:
            return [] if self.settings.socket is None else ["127.0.0.1"]
        try:
            if self._resolver is None:
                return unpack_addresses(self._pack_fixed_address())
            return unpack_addresses(await self._resolver.resolve(timeout_s))
        except OSError:
            return []

    def _unpublish(self) -> None:
        self.origin.publish(b"", 0)

    async def _publish(self) -> None:
        if self._file_server is not None:
            # Only a user of the server is notified when its address becomes invalid.
            if self._unpublish not in self._file_server.users:
                raise OSError("the directory is no longer configured")
            addresses, ttl_ms = await self._file_server.get_address(), None
        elif self._resolver is None:
            addresses, ttl_ms = self._pack_fixed_address(), None
        else:
            timeout_s = self.settings.timeouts.connect_ms / 1_000
            addresses, ttl_ms = await self._resolver.resolve(timeout_s), ADDRESS_TTL_MS
        if self.settings.is_tls:
            self._load_tls()
        # A peer's pool checks for a renewed client certificate before each connection.
        self.origin.publish(addresses, 0 if self.is_peer else ttl_ms)

    def _resume_fetches(self, task: asyncio.Task[None]) -> None:
        fetches, self._unresolved, self._resolving = self._unresolved, [], None
        error = OSError("shutting down") if task.cancelled() else task.exception()
        for fetch in fetches:
            if isinstance(error, Exception):
                self._fail_setup(fetch, error)
            else:
                self._upstreams.engine.command(fetch, FetchCommand.PROCEED)

    def _fail_setup(self, fetch: int, error: Exception) -> None:
        self.setup_error, is_timeout = error, isinstance(error, TimeoutError)
        self._upstreams.engine.command(fetch, FetchCommand.CONNECT_FAILED, is_timeout)

    def _pack_fixed_address(self) -> bytes:
        if (socket := self.settings.socket) is None:
            return look_up(self.settings.host, self.settings.port)
        if error := socket.find_error():
            raise OSError(error)
        return pack_socket_path(socket.path)

    def _load_tls(self) -> None:
        if self._is_secured:
            return
        path, name = self.settings.tls_ca_file, self.settings.server_name.encode("idna")
        self._is_secured = self.origin.secure(os.fsencode(path) if path else None, None, None, name)
        if not self._is_secured:
            raise OSError(f"`{path}` contains no PEM certificates")
