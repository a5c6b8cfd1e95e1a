"""Routes the requests that the node serves itself, instead of a site's cache or origin.

These are the object API, ACME challenges, readiness probes and purges.
The engine selects them (zig/src/proxy/phases.zig).
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Literal

from neuro.abi import calls, topics
from neuro.abi.constants import Outcome
from neuro.engine.cache.key import OBJECT_PATH
from neuro.engine.http.headers import Headers
from neuro.engine.synthetic_responses import send_text

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence

    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.client_exchange import ClientExchange
    from neuro.engine.internal_request_info import AnyRequest
    from neuro.engine.queries import Queries, Query
    from neuro.engine.request_handler_wrapper import Handler
    from neuro.native import Engine, RequestEvent
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

_ACME_PATH: Final = b"/.well-known/acme-challenge/"  # RFC 8555 section 8.3
READY_PATH: Final = b"/.well-known/neurocache-ready"
"""`/readyz` on the public port, for health checks such as a DNS provider's."""


class Router:
    """The handler of every request that the engine passes to Python."""

    def __init__(
        self,
        engine: Engine,
        queries: Queries,
        get_sites: Callable[[], SiteTable],
        clock: Clock,
        get_unready_reasons: Callable[[], Sequence[str]] | None,
    ) -> None:
        """Create the router. Without `get_unready_reasons`, it serves no readiness checks."""
        self._engine = engine
        self._get_sites = get_sites
        self._clock = clock
        self._get_unready_reasons = get_unready_reasons
        self._handlers: dict[str, Handler] = {}
        self._purge_methods: Collection[bytes] = ()
        self._acme_challenges: dict[bytes, bytes] = {}  # Key authorizations by request target.
        self._has_warned = False
        # These are the messages of zig/src/fetch/routing.zig.
        queries.register(topics.OPEN_SITE, self._open_site)
        queries.register(topics.UNTRUSTED_PROXY, lambda query: self._warn_of_proxy(query.request))

    def register(self, endpoint: Literal["object-api", "purge", "peer"], handler: Handler) -> None:
        """Set the handler of an endpoint. The object API also gets the object requests of peers."""
        self._handlers[endpoint] = handler

    def set_purge_methods(self, methods: Collection[bytes]) -> None:
        """Select which of PURGE and BAN are purges, and do not reach an origin."""
        self._purge_methods = methods
        calls.set_routing(
            self._engine, handles_purge=b"PURGE" in methods, handles_ban=b"BAN" in methods
        )

    def serve_acme_challenges(self, by_token: Mapping[bytes, bytes]) -> None:
        """Replace the key authorizations that are served for ACME HTTP-01 challenges."""
        pending = {_ACME_PATH + token: text for token, text in by_token.items()}
        for target in pending.keys() ^ self._acme_challenges.keys():
            calls.set_acme_target(self._engine, target, is_pending=target in pending)
        self._acme_challenges = pending

    def _open_site(self, query: Query[None]) -> None:
        try:
            self._get_sites().find(query.request.authority)
        finally:
            query.reply()

    async def __call__(self, exchange: ClientExchange) -> None:
        """Route one request and send its response."""
        request = exchange.request
        if request.is_from_node and "peer" in self._handlers:
            is_object = request.is_object_api and request.target.startswith(OBJECT_PATH)
            await self._handlers["object-api" if is_object else "peer"](exchange)
            return
        if request.peer_is_loopback and not (request.is_relayed or self._has_warned):
            self._warn_of_proxy(request)
        now_s = self._clock.wall_s()
        exchange.reason = endpoint = self.find_endpoint(request)
        match endpoint:
            case "acme-challenge":
                text = self._acme_challenges[request.target].decode("ascii")
                send_text(exchange, 200, text, now_s=now_s, outcome=Outcome.BYPASS)
            case "readiness" if self._get_unready_reasons:
                status, text = (503, "not ready") if self._get_unready_reasons() else (200, "ready")
                send_text(exchange, status, text, now_s=now_s, outcome=Outcome.BYPASS)
            case _ if endpoint in self._handlers:
                await self._handlers[endpoint](exchange)
            case _:
                # A reload, or the end of a challenge, has overtaken the request.
                send_text(exchange, 503, "Please try again", now_s=now_s)

    def find_endpoint(self, request: AnyRequest) -> str:
        """Return the reason code of the endpoint for a client request that the engine passes on."""
        if request.is_object_api:
            return "object-api"
        if request.target in self._acme_challenges:
            return "acme-challenge"
        if self._get_unready_reasons and request.target.partition(b"?")[0] == READY_PATH:
            return "readiness"
        if request.method in self._purge_methods:
            return "purge"
        return "failure"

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
