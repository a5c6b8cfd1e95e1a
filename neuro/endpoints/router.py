"""Routes the requests that the node serves itself, instead of a site's cache or origin.

These are the object API, ACME challenges, readiness probes and purges.
The engine selects them (zig/src/proxy/phases.zig).
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Protocol

from neuro.engine.cache import Outcome
from neuro.engine.cache.key import OBJECT_PATH
from neuro.engine.http.caching import CacheStatus
from neuro.engine.http.headers import Headers
from neuro.engine.synthetic_responses import send_text, text_headers

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from neuro.engine.client_exchange import ClientExchange
    from neuro.engine.internal_request_info import AnyRequest
    from neuro.engine.queries import Queries, Query
    from neuro.native import RequestEvent
    from neuro.sites.site_table import SiteTable
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

READY_PATH: Final = b"/.well-known/neurocache-ready"
"""`/readyz` on the public port, for health checks such as a DNS provider's."""


class RequestHandler(Protocol):
    """An endpoint that the router delegates requests to, such as the object API."""

    async def handle(self, exchange: ClientExchange) -> None:
        """Process the request of `exchange` and send its response."""


class PurgeHandler(RequestHandler, Protocol):
    """The endpoint for purge requests."""

    @property
    def methods(self) -> tuple[bytes, ...]:
        """The request methods that it handles."""


class Router:
    """The handler of every request that the engine passes to Python."""

    def __init__(
        self,
        *,
        object_api: RequestHandler,
        sites: SiteTable,
        clock: Clock,
        purge_method: PurgeHandler | None = None,
    ) -> None:
        self._purge_method = purge_method
        self.object_api = object_api
        self._clock = clock
        self.sites = sites
        self._has_warned = False
        self.objects_require_https = False
        """Whether object API reads are redirected to HTTPS. Writers have a token or are local."""
        self.acme_challenges: dict[bytes, bytes] = {}
        """The key authorization of each pending HTTP-01 challenge, by request target."""
        self.handle_peer_request: Callable[[ClientExchange], Awaitable[None]] | None = None
        self.get_unready_reasons: Callable[[], Sequence[str]] | None = None

    @property
    def purge_methods(self) -> tuple[bytes, ...]:
        """The request methods that are purges, and do not reach an origin."""
        return () if self._purge_method is None else self._purge_method.methods

    def register(self, queries: Queries) -> None:
        """Handle the messages of zig/src/fetch/routing.zig."""
        queries.register("open-site", self._open_site)
        queries.register("untrusted-proxy", lambda query: self._warn_of_proxy(query.request))

    def _open_site(self, query: Query) -> None:
        try:
            self.sites.find(query.request.authority)
        finally:
            query.reply()

    async def __call__(self, exchange: ClientExchange) -> None:
        """Route one request and send its response."""
        request = exchange.request
        if request.is_from_node and self.handle_peer_request is not None:
            is_object = request.is_object_api and request.target.startswith(OBJECT_PATH)
            await (self.object_api.handle if is_object else self.handle_peer_request)(exchange)
            return
        if request.peer_is_loopback and not (request.is_relayed or self._has_warned):
            self._warn_of_proxy(request)
        now_s = self._clock.wall_s()
        exchange.reason = endpoint = self.find_endpoint(request)
        match endpoint:
            case "object-api":
                await self._handle_object(exchange)
            case "acme-challenge":
                text = self.acme_challenges[request.target].decode("ascii")
                send_text(exchange, 200, text, now_s=now_s, outcome=Outcome.BYPASS)
            case "readiness" if self.get_unready_reasons:
                status, text = (503, "not ready") if self.get_unready_reasons() else (200, "ready")
                send_text(exchange, status, text, now_s=now_s, outcome=Outcome.BYPASS)
            case "purge" if self._purge_method is not None:
                await self._purge_method.handle(exchange)
            case _:
                # A reload, or the end of a challenge, has overtaken the request.
                send_text(exchange, 503, "Please try again", now_s=now_s)

    def find_endpoint(self, request: AnyRequest) -> str:
        """Return the reason code of the endpoint for a client request that the engine passes on."""
        if request.is_object_api:
            return "object-api"
        if request.target in self.acme_challenges:
            return "acme-challenge"
        if self.get_unready_reasons and request.target.partition(b"?")[0] == READY_PATH:
            return "readiness"
        if request.method in self.purge_methods:
            return "purge"
        return "failure"

    async def _handle_object(self, exchange: ClientExchange) -> None:
        request = exchange.request
        is_read = request.method in (b"GET", b"HEAD")
        if is_read and self.objects_require_https and request.scheme == b"http":
            exchange.reason = "https-redirect"
            self._redirect(exchange, b"https://" + request.authority + request.target)
        else:
            await self.object_api.handle(exchange)

    def _redirect(self, exchange: ClientExchange, location: bytes) -> None:
        status = CacheStatus(detail=exchange.reason.encode("ascii"))
        headers = text_headers(self._clock.wall_s(), status, ((b"Location", location),))
        headers = headers.without(b"content-type")
        exchange.send_bytes(308, headers, b"", outcome=Outcome.BYPASS)

    def _warn_of_proxy(self, request: RequestEvent) -> None:
        """Warn once about forwarded headers from an untrusted local proxy, a cause of redirect
        loops.
        """
        if self._has_warned or b"x-forwarded-proto" not in Headers(request.headers):
            return
        self._has_warned = True
        peer = request.peer_address
        _log.warning(
            "forwarded headers from an untrusted proxy ignored",
            extra={
                "proxy": peer,
                "fix": f"if this is your proxy, start the node with `--trusted-proxies {peer}`",
            },
        )
