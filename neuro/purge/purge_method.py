"""Authorization and handling of HTTP PURGE requests on the edge listener.

Applications use this to purge what they have just changed. `purger` applies the purge.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from neuro.cache import Outcome
from neuro.cache.purge_rule import PurgeInvalid
from neuro.cluster.metadata.directory_api import PurgeRefused, PurgeUncertain
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.proxying.header_classes import is_claim
from neuro.proxy.synthetic_responses import answer_text, text_fields
from neuro.purge.purger import PurgeBusy
from neuro.purge.request import parse_method
from neuro.rules.matchers import NetworkSet

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.clock import Clock
    from neuro.config.sites.site_value_types import Network
    from neuro.http.bearer import Tokens
    from neuro.proxy.session import ClientExchange
    from neuro.purge.purger import Purger


class PurgeMethod:
    """Handler for PURGE requests, which require a token or an allowed client address."""

    def __init__(self, purger: Purger, tokens: Tokens, clock: Clock) -> None:
        self._purger = purger
        self._tokens = tokens
        self._clock = clock
        self._clients = self._proxies = NetworkSet(())

    def admit(self, clients: Iterable[Network], *, proxies: Iterable[Network]) -> None:
        """Set the client networks that may purge without a token, and the trusted proxies."""
        self._clients, self._proxies = NetworkSet(clients), NetworkSet(proxies)

    async def handle(self, exchange: ClientExchange) -> None:
        """Authorize and apply a PURGE request, and respond with a JSON report or an error."""
        exchange.reason = "purge"
        if not self._may_purge(exchange):
            return
        facts = exchange.request
        url = "http://" + (facts.authority + facts.target).decode("latin-1")
        try:
            asked = parse_method(url, exchange.fields)
            if asked.is_dry_run:
                report = await self._purger.dry_run(asked.selectors, is_soft=asked.is_soft)
            else:
                report = await self._purger.purge(
                    asked.selectors, is_soft=asked.is_soft, actor=f"edge {facts.client_address}"
                )
        except (PurgeBusy, PurgeRefused, PurgeUncertain) as error:
            self._say(exchange, 503, error.message)
            return
        except PurgeInvalid as error:
            self._say(exchange, 400, error.message)
            return
        except OSError:
            self._say(exchange, 500, "The purge could not be written to disk; retry the request")
            return
        fields = text_fields(self._clock.wall_s(), CacheStatus(detail=b"purged"))
        fields = fields.replace(b"Content-Type", b"application/json")
        body = json.dumps(report.to_document()).encode("ascii") + b"\n"
        exchange.answer_bytes(200, fields, body, outcome=Outcome.BYPASS)

    def _may_purge(self, exchange: ClientExchange) -> bool:
        if self._tokens.admit(exchange.fields.get_single(b"authorization")):
            return True
        address, doubt = exchange.request.client_address, self._find_doubt(exchange)
        if not doubt and address in self._clients:
            return True
        if doubt:
            hint = f"`--purge-from` does not apply, because {doubt}"
        else:
            hint = f"To purge without a token, start the node with `--purge-from {address}`"
        answer_text(
            exchange,
            self._tokens.refusal_status,
            f"Purge denied: send a valid `Authorization: Bearer TOKEN` header. {hint}",
            now_s=self._clock.wall_s(),
            lines=[(b"WWW-Authenticate", b'Bearer realm="neurocache"')],
        )
        return False

    def _find_doubt(self, exchange: ClientExchange) -> str:
        """Return why the client address may belong to an intermediary, or "" if it is reliable."""
        facts = exchange.request
        names = {name.lower() for name, _ in facts.fields}
        if b"origin" in names:
            return "the request has an `Origin` header, so it may come from a web page"
        if b"via" not in names and not any(map(is_claim, names)):
            return ""
        if not facts.is_relayed:
            return "the request came through a proxy that is not in `--trusted-proxies`"
        # A proxy that writes one of these two headers passes the other on unchecked.
        if facts.client_address in self._proxies or names >= {b"forwarded", b"x-forwarded-for"}:
            return "the proxy did not identify exactly one client in `X-Forwarded-For`"
        return ""

    def _say(self, exchange: ClientExchange, status: int, text: str) -> None:
        answer_text(exchange, status, text, now_s=self._clock.wall_s())
