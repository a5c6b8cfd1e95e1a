"""Authorization and handling of HTTP PURGE and BAN requests on the edge listener.

Applications use this to purge what they have just changed. `purger` applies the purge.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, PurgeUncertain
from neuro.config.sites.conditions import Conditions
from neuro.engine.cache import Outcome
from neuro.engine.cache.purge_rule import PurgeInvalid
from neuro.engine.http.caching import CacheStatus
from neuro.engine.http.proxying import is_proxy_header
from neuro.engine.synthetic_responses import send_text, text_headers
from neuro.purge.purger import PurgeBusy
from neuro.purge.request_parser import parse_method
from neuro.sites.condition_encoding import PathMode
from neuro.sites.rule_table import ConditionList

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.config.sites.site_value_types import Network
    from neuro.engine.client_exchange import ClientExchange
    from neuro.engine.http.bearer_auth import Tokens
    from neuro.purge.purger import Purger
    from neuro.util.clock import Clock


def _match_networks(networks: Iterable[Network]) -> ConditionList:
    listed = tuple(networks)
    return ConditionList([Conditions(networks=listed)] if listed else [], PathMode.STRICT)


class PurgeMethod:
    """Handler for PURGE requests, which require a token or an allowed client address."""

    def __init__(self, purger: Purger, tokens: Tokens, clock: Clock) -> None:
        self._purger = purger
        self._tokens = tokens
        self._clock = clock
        self._clients = self._proxies = _match_networks(())
        self._tag_headers: list[bytes] = []

    @property
    def methods(self) -> tuple[bytes, ...]:
        """The methods that are purges. BAN goes to the origin unless a site has `[site.purge]`."""
        return (b"PURGE", b"BAN") if self._tag_headers else (b"PURGE",)

    def set_tag_headers(self, names: Iterable[bytes]) -> None:
        """Set the lowercase request headers that list tags to purge; empty names are ignored.

        They apply to every host, because applications often send the node's address as `Host`.
        """
        self._tag_headers = sorted(set(filter(None, names)))

    def set_allowed_clients(
        self, clients: Iterable[Network], *, proxies: Iterable[Network]
    ) -> None:
        """Set the client networks that may purge without a token, and the trusted proxies."""
        self._clients, self._proxies = _match_networks(clients), _match_networks(proxies)

    async def handle(self, exchange: ClientExchange) -> None:
        """Authorize and apply a PURGE request, and respond with a JSON report or an error."""
        exchange.reason = "purge"
        if not self._may_purge(exchange):
            return
        info = exchange.request
        url = "http://" + (info.authority + info.target).decode("latin-1")
        try:
            purge_request = parse_method(
                url, exchange.headers, self._tag_headers, is_ban=info.method == b"BAN"
            )
            if purge_request.is_dry_run:
                report = await self._purger.dry_run(
                    purge_request.selectors, is_soft=purge_request.is_soft
                )
            else:
                report = await self._purger.purge(
                    purge_request.selectors,
                    is_soft=purge_request.is_soft,
                    actor=f"edge {info.client_address}",
                )
        except (PurgeBusy, PurgeRejected, PurgeUncertain) as error:
            self._send_text(exchange, 503, error.message)
            return
        except PurgeInvalid as error:
            self._send_text(exchange, 400, error.message)
            return
        except OSError:
            self._send_text(
                exchange, 500, "The purge could not be written to disk; retry the request"
            )
            return
        headers = text_headers(self._clock.wall_s(), CacheStatus(detail=b"purged"))
        headers = headers.replace(b"Content-Type", b"application/json")
        body = json.dumps(report.to_document()).encode("ascii") + b"\n"
        exchange.send_bytes(200, headers, body, outcome=Outcome.BYPASS)

    def _may_purge(self, exchange: ClientExchange) -> bool:
        if self._tokens.authorizes(exchange.headers.get_single(b"authorization")):
            return True
        address, distrust_reason = (
            exchange.request.client_address,
            self._find_distrust_reason(exchange),
        )
        if not distrust_reason and self._clients.find(exchange.request):
            return True
        if distrust_reason:
            hint = f"`admin.purge_from` does not apply, because {distrust_reason}"
        else:
            hint = (
                f"To purge without a token, start the node with `--set admin.purge_from={address}`"
            )
        send_text(
            exchange,
            self._tokens.rejection_status,
            f"Purge denied: send a valid `Authorization: Bearer TOKEN` header. {hint}",
            now_s=self._clock.wall_s(),
            extra_headers=[(b"WWW-Authenticate", b'Bearer realm="neurocache"')],
        )
        return False

    def _find_distrust_reason(self, exchange: ClientExchange) -> str:
        """Return why the client address may belong to an intermediary, or "" if it is reliable."""
        info = exchange.request
        names = {name.lower() for name, _ in info.headers}
        if b"origin" in names:
            return "the request has an `Origin` header, so it may come from a web page"
        if b"via" not in names and not any(map(is_proxy_header, names)):
            return ""
        if not info.is_relayed:
            return "the request came through a proxy that is not in `--trusted-proxies`"
        # A proxy that writes one of these two headers passes the other on unchecked.
        if self._proxies.find(info) or names >= {b"forwarded", b"x-forwarded-for"}:
            return "the proxy did not identify exactly one client in `X-Forwarded-For`"
        return ""

    def _send_text(self, exchange: ClientExchange, status: int, text: str) -> None:
        send_text(exchange, status, text, now_s=self._clock.wall_s())
