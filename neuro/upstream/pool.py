"""The connection pool of one origin: connection limits, queuing and addresses.

The pool divides its limit between Python's requests and the engine's fast path. The engine opens
and reuses the connections (zig/src/upstream). The origin's address always comes from the
configuration, never from a request (RFC 9110 section 7.7).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from typing import TYPE_CHECKING, Any

from neuro import native
from neuro.engine.abi_constants import FetchCommand
from neuro.errors import UpstreamBusy, UpstreamError
from neuro.telemetry.spans import CURRENT
from neuro.upstream.fair_queue import FairQueue, SlotHolder
from neuro.upstream.resolver import Resolver, is_ip_address, look_up, pack_socket_path
from neuro.upstream.stats import UpstreamStats
from neuro.upstream.tracing import trace_fetch

if TYPE_CHECKING:
    from neuro.engine.settings import OriginSettings
    from neuro.native import RequestEvent
    from neuro.upstream.admission_interfaces import AdmissionControl
    from neuro.upstream.engine_request_bridge import Begun, Exchange, Exchanges
    from neuro.upstream.request import UpstreamRequest
    from neuro.upstream.response import UpstreamResponse

WAITERS_MAX = 8_192
"""Maximum requests queued for a connection; equal to the engine's limit on slow-path requests."""

FRESH_IDLE_S = 1.0
"""A non-idempotent request reuses a connection only if it was idle for less than this, so that the
origin is unlikely to be closing it.
"""

DNS_CONNECTION_LIFETIME_S = 60.0
"""Maximum lifetime of a connection to a host name, after which the name is resolved again."""

ADDRESS_TTL_MS = 5_000
"""How long new connections use the addresses of a name. `getaddrinfo` does not report the TTL."""

PREEMPT_INTERVAL_S = 0.5
"""Interval for preempting connections from slow clients while other requests are queued."""


class OriginPool:
    """The connection pool of one origin, with fair queuing and optional overload protection."""

    _is_peer = False

    def __init__(
        self,
        settings: OriginSettings,
        exchanges: Exchanges,
        controller: AdmissionControl | None = None,
    ) -> None:
        self.settings, self.controller = settings, controller
        self.stats = UpstreamStats()
        self.setup_error: Exception = OSError()  # Why `_fail_setup` last failed a fetch.
        self._exchanges = exchanges
        self._busy: dict[Exchange, list[FairQueue]] = {}  # The slots that each holds.
        self._resolver: Resolver | None = None
        if settings.socket_path is None and not is_ip_address(settings.host):
            name = (settings.host, settings.port)
            self._resolver = exchanges.resolvers.setdefault(name, Resolver(*name))
        self._resolving: asyncio.Task[None] | None = None
        self._unresolved: list[int] = []  # The fetches that wait for that task.
        self._queue = FairQueue(settings.connections_max, WAITERS_MAX, controller)
        self._streams = FairQueue(settings.connections_max)  # Live streams, which may never end.
        self._has_fast_path = True
        self._preempt_timer: asyncio.Handle | None = None
        self._is_secured = self._is_closed = False
        timeouts = settings.timeouts
        self.origin = native.Origin(
            exchanges.engine,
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
            is_peer=self._is_peer,
        )
        # Loading CAs is slow, so it waits for the first connection, which also reports any error.
        if self._resolver is None and not settings.is_tls:
            with contextlib.suppress(OSError):
                self.origin.publish(self._pack_fixed_address(), None)
        exchanges.pools[self.origin.number] = self
        exchanges.bucket_credentials.add(self.origin, settings)
        if controller is not None:
            controller.limiter.add_listener(self._on_overload_change)
        self._share_with_engine()

    async def fetch(self, request: UpstreamRequest) -> UpstreamResponse:
        """Send a request to the origin, and return the response with its body still unread.

        If a reused connection fails before any response byte, an idempotent request is resent up to
        `retries_max` times. `neuro.upstream.origin_set` handles all other retries.

        Raises:
            UpstreamError: The request failed.
        """
        parent = CURRENT.get()
        if parent is None:
            return await self._fetch(request)
        return await trace_fetch(parent.begin(self.title), request, self._fetch)

    @property
    def title(self) -> str:
        """The origin's display name, such as `origin example.com:8000`."""
        return f"origin {self.settings.authority.decode('latin-1')}"

    @property
    def is_closed(self) -> bool:
        """Whether the pool has been retired or closed."""
        return self._is_closed

    @property
    def fast_path_count(self) -> int:
        """The number of origin connections that the engine's fast path is using."""
        self._share_with_engine()
        return self.settings.connections_max - self._queue.limit

    def read_stats(self) -> dict[str, Any]:
        """Return the origin's counters from Python and the engine combined, for metrics."""
        return self.stats.add_to(self.origin.stats())

    def disable_fast_path(self) -> None:
        """Leave all further requests to this origin to Python."""
        self._has_fast_path = False
        self._share_with_engine()

    def record_freed(self) -> None:
        """Update the slot counts after the engine has released a fast-path connection."""
        self._share_with_engine()

    def record_fast_path(self, info: RequestEvent, elapsed_s: float, count: int) -> None:
        """Report the latency of a request that the engine sent on its own to overload protection.

        Such requests are sampled, and `count` is the number of responses that this one stands for.
        """
        if self.controller is not None and not self._is_closed:
            self._share_with_engine()
            self.controller.record_latency(info, elapsed_s, count)

    def resolve(self, fetch: int) -> None:
        """Publish the origin's addresses and TLS settings, and then let the fetch connect."""
        self._unresolved.append(fetch)
        if self._resolving is None:
            self._resolving = asyncio.get_running_loop().create_task(self._publish())
            self._resolving.add_done_callback(self._resume_fetches)

    async def probe(self) -> str:
        """Open and close one connection, including TLS. Return the error, or an empty string."""
        try:
            await self._exchanges.create(self).probe()
        except UpstreamError as error:
            return error.message
        return ""

    def close(self) -> None:
        """Close idle connections and fail queued requests. Requests in flight run to completion."""
        self.retire()
        if self._resolving is not None:
            self._resolving.cancel()
        self._queue.fail_all(UpstreamBusy("shutting down", origin=self.settings.url))

    def retire(self) -> None:
        """Retire the pool after a reload removed its origin. Active and queued requests still
        finish.
        """
        self._is_closed, self._is_secured = True, False
        self.disable_fast_path()
        self.origin.close()
        self._exchanges.bucket_credentials.remove(self.origin)

    # ----------------------------------------------------------- exchanges

    async def _fetch(self, request: UpstreamRequest) -> UpstreamResponse:
        self.stats.requests += 1
        is_upload = request.body is not None
        admission = request.claim
        holder = SlotHolder(
            request.client, is_upload, request.in_flight, request.is_left, admission
        )
        try:
            head = request.write_head()
            begun = self._adopt_fetch(request, head)
            if begun is None:
                slots = await self._acquire_slots(request, holder)
                exchange = self._exchanges.create(self)
                exchange.begin(request, head)
            else:
                slots = [self._queue] if self._queue.try_acquire(holder) else []
                exchange = begun.exchange
                if admission is not None and admission.sent_s is not None:
                    admission.sent_s -= begun.elapsed_ms / 1_000
            self._busy[exchange] = slots
            exchange.on_end = lambda: self._release(self._busy.pop(exchange), holder)
            self._share_with_engine()
            response = await exchange.wait_for_head(request)
            self._queue.record_response_headers(admission, response.head.status)
            if exchange.is_live and exchange in self._busy:
                self._move_to_streams(exchange, holder)
        except UpstreamError as error:
            self.stats.count_error(error.code)
            raise
        response.begun = begun
        return response

    def _adopt_fetch(self, request: UpstreamRequest, head: bytes) -> Begun | None:
        """Adopt the fetch that the engine started, if it matches or cannot be resent."""
        begun = self._exchanges.take_begun(request.fetch)
        if begun is None or request.method != b"GET":
            return begun
        if begun.head == head and begun.exchange.pool is self:
            return begun
        begun.exchange.close()
        return None

    async def _acquire_slots(self, request: UpstreamRequest, holder: SlotHolder) -> list[FairQueue]:
        """Acquire a connection slot on behalf of the request's client."""
        slots: list[FairQueue] = []
        try:
            self._share_with_engine()
            if not self._queue.try_acquire(holder):
                await self._wait_for_slot(self._queue, holder)
            slots.append(self._queue)
            if request.is_left is not None and request.is_left():
                raise self._abandoned_error()
        except BaseException:
            self._release(slots, holder)
            raise
        return slots

    def _release(self, slots: list[FairQueue], holder: SlotHolder) -> None:
        while slots:
            slots.pop().release(holder)
        self._share_with_engine()

    def _on_overload_change(self) -> None:
        """Disable the fast path during overload. Even a dry run must see each request."""
        if not self._is_closed:
            self._share_with_engine()

    def _share_with_engine(self) -> None:
        """Give the fast path its connection quota, and subtract its usage from Python's limit.

        The fast path may fetch only while more than half of the connections are free and none is
        awaited.
        """
        limit, is_scarce = self.settings.connections_max, self._queue.is_scarce
        is_overloaded = self.controller is not None and self.controller.limiter.is_overloaded
        is_off = not self._has_fast_path or is_overloaded or is_scarce
        allowed = 0 if is_off else max(0, limit // 2 - self._queue.count)
        in_use = self.origin.allow(allowed, is_scarce, len(self._busy))
        if self.controller is not None:
            self.controller.limiter.engine_in_flight = in_use
        self._queue.resize(limit - in_use)

    def _move_to_streams(self, exchange: Exchange, holder: SlotHolder) -> None:
        """Move a live stream to its own limit, so that streams cannot starve ordinary requests."""
        if not self._streams.try_acquire(holder):
            exchange.close()
            raise self._all_in_use(self._streams)
        slots = self._busy[exchange]
        self._release(slots, holder)
        slots.append(self._streams)

    async def _wait_for_slot(self, queue: FairQueue, holder: SlotHolder) -> None:
        if queue.waiting_count >= queue.waiting_max:
            raise self._all_in_use(queue)
        self._schedule_preemption()
        timeouts = self.settings.timeouts
        try:
            await queue.wait(holder, (timeouts.queue_ms or timeouts.connect_ms) / 1_000)
        except TimeoutError:
            raise self._all_in_use(queue) from None

    def _all_in_use(self, queue: FairQueue) -> UpstreamBusy:
        url = self.settings.url
        use = " for live streams" if queue is self._streams else ""
        limit = queue.limit if use else self.settings.connections_max
        text = f"all {limit} connections to {url}{use} are in use"
        return UpstreamBusy(text, origin=url, limit=limit)

    def _abandoned_error(self) -> UpstreamBusy:
        """Build the error for a request whose client disconnected while it was queued."""
        return UpstreamBusy(
            "the client disconnected while waiting for an origin connection",
            origin=self.settings.url,
        )

    def _schedule_preemption(self) -> None:
        if self._preempt_timer is None:
            self._preempt_timer = asyncio.get_running_loop().call_soon(self._preempt_slow_clients)

    def _preempt_slow_clients(self) -> None:
        """Preempt one connection from the slowest clients for each queued request."""
        self._preempt_timer = None
        self._share_with_engine()
        count = self._queue.fail_abandoned(self._abandoned_error())
        for exchange in self._find_slow(self._queue)[:count]:
            self.stats.taken_from_clients += 1
            exchange.take_from_client()
        if count:
            self._preempt_timer = asyncio.get_running_loop().call_later(
                PREEMPT_INTERVAL_S, self._preempt_slow_clients
            )

    def _find_slow(self, queue: FairQueue) -> list[Exchange]:
        """Return the exchanges in `queue` that a slow client is stalling, slowest first."""
        slow = [each for each, slots in self._busy.items() if queue in slots and each.held_s()]
        return sorted(slow, key=lambda each: each.held_s(), reverse=True)

    # ---------------------------------------------------- connection setup

    async def _publish(self) -> None:
        if self._resolver is None:
            addresses, ttl_ms = self._pack_fixed_address(), None
        else:
            timeout_s = self.settings.timeouts.connect_ms / 1_000
            addresses, ttl_ms = await self._resolver.resolve(timeout_s), ADDRESS_TTL_MS
        if self.settings.is_tls:
            self._load_tls()
        # A peer's pool checks for a renewed client certificate before each connection.
        self.origin.publish(addresses, 0 if self._is_peer else ttl_ms)

    def _resume_fetches(self, task: asyncio.Task[None]) -> None:
        fetches, self._unresolved, self._resolving = self._unresolved, [], None
        error = OSError("shutting down") if task.cancelled() else task.exception()
        for fetch in fetches:
            if isinstance(error, Exception):
                self._fail_setup(fetch, error)
            else:
                self._exchanges.engine.command(fetch, FetchCommand.PROCEED)

    def _fail_setup(self, fetch: int, error: Exception) -> None:
        self.setup_error, is_timeout = error, isinstance(error, TimeoutError)
        self._exchanges.engine.command(fetch, FetchCommand.CONNECT_FAILED, is_timeout)

    def _pack_fixed_address(self) -> bytes:
        path = self.settings.socket_path
        return pack_socket_path(path) if path else look_up(self.settings.host, self.settings.port)

    def _load_tls(self) -> None:
        if self._is_secured:
            return
        path, name = self.settings.tls_ca_file, self.settings.server_name.encode("idna")
        self._is_secured = self.origin.secure(os.fsencode(path) if path else None, None, None, name)
        if not self._is_secured:
            raise OSError(f"`{path}` contains no PEM certificates")
