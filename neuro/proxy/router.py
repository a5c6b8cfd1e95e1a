"""Routing of slow-path requests to a site or the object API, by host and path.

The router itself responds to forwarding loops, unknown hosts, methods that a proxy must not
forward, and requests that a site's rules deny or redirect. The origin always comes from the
configuration, never from the request.

A reload replaces the site table for new requests. Requests in flight keep their site.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Protocol
from urllib.parse import quote_from_bytes

from neuro.cache import Outcome
from neuro.cache.key import is_of_nodes
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.dates import format_date
from neuro.http.headers import Fields
from neuro.http.proxying.forwarding import is_loop, max_forwards
from neuro.http.proxying.proxy_status import (
    DESTINATION_NOT_FOUND,
    HTTP_REQUEST_DENIED,
    PROXY_LOOP_DETECTED,
    PROXY_STATUS,
    proxy_status,
)
from neuro.peers.request import peer_question
from neuro.proxy.synthetic_responses import answer_denial, answer_text, count_request, text_fields
from neuro.rules.https_redirect import NO_HTTPS_RULES
from neuro.rules.site_rules import Denial

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.clock import Clock
    from neuro.proxy.session import ClientExchange
    from neuro.proxy.site_handler import SiteHandler
    from neuro.proxy.site_table import SiteTable
    from neuro.rules.site_rules import SiteRules

_log = logging.getLogger("neuro.edge")

ACME_PATH: Final = b"/.well-known/acme-challenge/"
"""Path prefix of ACME HTTP-01 challenges (RFC 8555 section 8.3)."""
READY_PATH: Final = b"/.well-known/neurocache-ready"
"""`/readyz` on the public port, for health checks such as a DNS provider's."""
_ASCII: Final = bytes(range(0x21, 0x7F))
_METHODS: Final = (b"Allow", b"GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS")

RULES_PATH: Final = b"/.neurocache/next/"
"""Path prefix of a site's speculation rules, followed by the path of the page that they are for."""

PURGE: Final = b"PURGE"


class RequestHandler(Protocol):
    """An endpoint that the router delegates requests to, such as the object API."""

    async def handle(self, exchange: ClientExchange) -> None:
        """Process the request of `exchange` and send its response."""


class EdgeHandler:
    """Top-level handler that routes each slow-path request to a site or a built-in endpoint."""

    def __init__(
        self,
        *,
        object_api: RequestHandler,
        sites: SiteTable,
        cdn_id: bytes,
        clock: Clock,
        purge_method: RequestHandler | None = None,
    ) -> None:
        self._purge_method = purge_method
        self.object_api = object_api
        self._cdn_id = cdn_id
        self._clock = clock
        self.sites = sites
        self._has_warned = False
        self.objects_https = NO_HTTPS_RULES
        """HTTPS redirect rules for object API reads. Writers have a token or are local."""
        self.find_proof: Callable[[bytes], bytes | None] = lambda _token: None
        self.find_unready_reasons: Callable[[], Sequence[str]] | None = None
        self.note_answered: Callable[[ClientExchange], None] | None = None

    async def __call__(self, exchange: ClientExchange) -> None:
        """Route one request and send its response."""
        request = exchange.request
        if request.peer_is_loopback and not (request.is_relayed or self._has_warned):
            self._warn_of_proxy(exchange)
        if not request.target.isascii():
            self._correct(exchange)
            return
        if request.is_object_api:
            await self._handle_object(exchange)
            return
        if request.target.startswith(ACME_PATH) and self._answer_authority(exchange):
            return
        if self.find_unready_reasons and request.target.partition(b"?")[0] == READY_PATH:
            status, text = (503, "not ready") if self.find_unready_reasons() else (200, "ready")
            exchange.reason = "readiness"
            answer_text(exchange, status, text, now_s=self._clock.wall_s(), outcome=Outcome.BYPASS)
            return
        if request.method == PURGE and self._purge_method is not None:
            await self._purge_method.handle(exchange)
            return
        if request.method in (b"CONNECT", b"TRACE"):
            # CONNECT would make this an open proxy, and TRACE would reveal internal headers.
            self._refuse(exchange, 405, "Method not allowed", b"method", HTTP_REQUEST_DENIED)
            return
        site = self.sites.find(request.authority)
        if site is None:
            self._refuse(
                exchange,
                # Browsers reuse a connection for every name in its certificate. After a 421 they
                # retry on a new one, which may reach another server (RFC 9110 section 15.5.20).
                421 if request.scheme == b"https" else 404,
                "No site is configured for this host; start NeuroCache with `--origin URL` or "
                "add the host to its configuration",
                b"unknown-host",
                DESTINATION_NOT_FOUND,
            )
        elif is_loop(exchange.fields, self._cdn_id):
            self._refuse(
                exchange,
                508,
                "Forwarding loop detected; check that the origin does not point back to this node",
                b"loop",
                PROXY_LOOP_DETECTED,
            )
        elif request.method == b"OPTIONS" and max_forwards(exchange.fields) == 0:
            # The request is addressed to this node, not the origin (RFC 9110 section 7.6.2).
            exchange.reason = "method"
            lines = Fields(((b"Date", format_date(self._clock.wall_s())), _METHODS))
            exchange.answer_head(204, lines, length=None, outcome=Outcome.BYPASS)
        else:
            await self._ask(exchange, site)

    async def _handle_object(self, exchange: ClientExchange) -> None:
        request, now_s = exchange.request, self._clock.wall_s()
        exchange.reason = "object-api"
        is_read = request.method in (b"GET", b"HEAD")
        if peer_question(request) is not None:
            await self.object_api.handle(exchange)
        elif is_of_nodes(request.key):
            text = "This path is reserved for cluster nodes"
            answer_text(exchange, 404, text, now_s=now_s)
        elif is_read and (location := self.objects_https.find_location(request)) is not None:
            lines = ((b"Location", location),)
            answer_denial(exchange, Denial(308, "", "https-redirect", lines), now_s=now_s)
        else:
            await self.object_api.handle(exchange)

    def _correct(self, exchange: ClientExchange) -> None:
        """Redirect a target with non-ASCII bytes to its percent-encoded form, and close the
        connection.

        If the node corrected it silently, the node and the origin might interpret it differently.

        Source: RFC 9112 section 3.
        """
        request = exchange.request
        exchange.reason = "not-encoded"
        target = quote_from_bytes(request.target, safe=_ASCII).encode("ascii")
        location = (b"Location", request.scheme + b"://" + request.authority + target)
        status = CacheStatus(detail=b"not-encoded")
        fields = text_fields(self._clock.wall_s(), status, (location,)).without(b"content-type")
        exchange.answer_bytes(308, fields, b"", outcome=Outcome.BYPASS, close=True)

    def _answer_authority(self, exchange: ClientExchange) -> bool:
        """Respond to an ACME challenge of this cluster; return False if the token is unknown."""
        proof = self.find_proof(exchange.request.target.removeprefix(ACME_PATH))
        if proof is None:
            return False
        exchange.reason = "acme-challenge"
        text, now_s = proof.decode("ascii"), self._clock.wall_s()
        answer_text(exchange, 200, text, now_s=now_s, outcome=Outcome.BYPASS)
        return True

    def _warn_of_proxy(self, exchange: ClientExchange) -> None:
        """Warn once about forwarded headers from an untrusted local proxy, a cause of redirect
        loops.
        """
        if exchange.fields.get(b"x-forwarded-proto") is None:
            return
        self._has_warned = True
        peer = exchange.request.peer_address
        _log.warning(
            "forwarded headers from an untrusted proxy ignored",
            extra={
                "proxy": peer,
                "fix": f"if this is your proxy, start the node with `--trusted-proxies {peer}`",
            },
        )

    async def _ask(self, exchange: ClientExchange, site: SiteHandler) -> None:
        rules = site.rules
        exchange.shows_outcome = rules.x_cache
        exchange.pages = rules.pages
        if rules.cors.is_needed and not rules.cors.is_open:
            lines = rules.cors.lines(exchange.fields.get_single(b"origin"))
            exchange.added = tuple(lines)
        denial = self._find_denial(exchange, rules) if rules.may_deny else None
        try:
            if denial is not None:
                answer_denial(exchange, denial, now_s=self._clock.wall_s())
            elif site.hints.has_rules and exchange.request.target.startswith(RULES_PATH):
                site.hints.answer_rules(exchange, self._clock.wall_s())
            else:
                await site.handle(exchange)
        finally:
            rules.limits.leave(exchange.request.request)
            if self.note_answered is not None:
                self.note_answered(exchange)

    def _find_denial(self, exchange: ClientExchange, rules: SiteRules) -> Denial | None:
        """Apply the site's access rules and rate limits; return the denial, or None if allowed."""
        facts = exchange.request
        denial = rules.may_ask(facts)
        if denial is None and rules.limits.counts_hits:
            denial = count_request(exchange, rules, self._clock)
        denial = denial or rules.count_named(facts, exchange.fields, self._clock.monotonic_ms())
        denial = denial or rules.find_denial(facts, exchange.fields, self._clock.wall_s())
        exchange.fields = rules.without_password(exchange.fields)
        return denial

    def _refuse(
        self, exchange: ClientExchange, status: int, text: str, detail: bytes, error: bytes
    ) -> None:
        exchange.reason = detail.decode("ascii")
        lines = [(PROXY_STATUS, proxy_status(error))]
        if status == 405:
            lines.append(_METHODS)
        answer_text(
            exchange,
            status,
            text,
            now_s=self._clock.wall_s(),
            cache_status=CacheStatus(detail=detail),
            lines=lines,
        )
