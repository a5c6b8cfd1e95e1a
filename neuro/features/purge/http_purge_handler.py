"""Authorization and handling of HTTP PURGE and BAN requests on the edge listener.

Applications use this to purge what they have just changed. `purger` applies the purge.
"""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Final

from neuro.abi.constants import Outcome
from neuro.abi.records import PathMode
from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, PurgeUncertain
from neuro.config.sites.conditions import Conditions
from neuro.config.sites.recipes import RECIPES
from neuro.edge.sites.rule_table import ConditionList
from neuro.engine.cache.purge_rule import PurgeInvalid, Selector, SelectorKind
from neuro.engine.http.caching import CacheStatus
from neuro.engine.http.proxying import is_proxy_header
from neuro.engine.synthetic_responses import send_text, text_headers
from neuro.features.purge.purger import PurgeBusy
from neuro.features.purge.rejections import TOKEN_FIX, RejectedPurges, Sender
from neuro.features.purge.request_parser import parse_method
from neuro.util.deadlines import scale_deadline
from neuro.util.key_parts import split_key
from neuro.util.units import Address

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.config.sites.site_value_types import Network
    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.client_exchange import ClientExchange
    from neuro.engine.http.bearer_auth import Tokens
    from neuro.features.purge.purger import Purger
    from neuro.util.clock import Clock

_RESOLVE_TIMEOUT_S: Final = scale_deadline(2.0)
_LOCALHOST: Final = frozenset({"127.0.0.1", "::1"})
_LOOPBACK_HINT: Final = (
    "An origin on loopback is not trusted by default, because the clients of a proxy on this host "
    "have the same address. "
)
_ALLOW: Final = "To purge without a token, start the node with `--set admin.purge_from={}`"


async def _is_origin_of(site: Site, address: str) -> bool:
    """Whether an address belongs to one of the site's own origins, not to a route or a shield."""
    urls = {origin.url for origin in site.rules.config.origins}
    pools = (each.pool for each in site.origins.own.members if each.pool.settings.url in urls)
    found = await asyncio.gather(*(pool.list_addresses(_RESOLVE_TIMEOUT_S) for pool in pools))
    spellings = _LOCALHOST if address in _LOCALHOST else {address}
    return any(not spellings.isdisjoint(addresses) for addresses in found)


def _match_networks(networks: Iterable[Network]) -> ConditionList:
    listed = tuple(networks)
    return ConditionList([Conditions(networks=listed)] if listed else [], PathMode.STRICT)


class PurgeMethod:
    """Handler for PURGE requests, which require a token or an allowed client address.

    A content recipe also allows the addresses of the site's origins, for that site's URLs. This
    excludes loopback, which is also the address of any client behind a proxy on this host.
    """

    def __init__(
        self, purger: Purger, tokens: Tokens, clock: Clock, get_sites: Callable[[], SiteTable]
    ) -> None:
        self.rejections = RejectedPurges(clock)
        self._get_sites = get_sites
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
        info = exchange.request
        site = self._get_sites().find(info.authority)
        sender = Sender(info.client_address, "" if site is None else site.rules.title)
        distrust_reason = self._find_distrust_reason(exchange)
        has_token = self._tokens.authorizes(exchange.headers.get_single(b"authorization"))
        if has_token or (not distrust_reason and self._clients.find(info)):
            await self._purge(exchange, sender, is_limited=False)
        elif distrust_reason:
            hint = f"`admin.purge_from` does not apply, because {distrust_reason}"
            self._deny(exchange, sender, hint, is_known=False)
        elif site is None or not await _is_origin_of(site, sender.address):
            self._deny(exchange, sender, _ALLOW.format(sender.address), is_known=False)
        elif Address(sender.address, 0).is_loopback:
            hint = _LOOPBACK_HINT + _ALLOW.format(sender.address)
            self._deny(exchange, sender, hint, is_known=True)
        elif (recipe := site.rules.config.recipe) and RECIPES[recipe].purges:
            await self._purge(exchange, sender, is_limited=True)
        else:
            self._deny(exchange, sender, _ALLOW.format(sender.address), is_known=True)

    async def _purge(self, exchange: ClientExchange, sender: Sender, *, is_limited: bool) -> None:
        """Apply an authorized request. With `is_limited`, it may only affect the sender's site."""
        info = exchange.request
        url = "http://" + (info.authority + info.target).decode("latin-1")
        try:
            parsed = parse_method(
                url, exchange.headers, self._tag_headers, is_ban=info.method == b"BAN"
            )
            if is_limited and not all(self._is_within(each, sender) for each in parsed.selectors):
                hint = "An origin may purge only its site's URLs, and not tags or everything. "
                self._deny(exchange, sender, hint + _ALLOW.format(sender.address), is_known=True)
                return
            if not is_limited:
                self.rejections.forget(sender, self._tokens.rejection_status)
            if parsed.is_dry_run:
                report = await self._purger.dry_run(parsed.selectors, is_soft=parsed.is_soft)
            else:
                report = await self._purger.purge(
                    parsed.selectors, is_soft=parsed.is_soft, actor=f"edge {sender.address}"
                )
        except (PurgeBusy, PurgeRejected, PurgeUncertain) as error:
            self._reject(exchange, sender, 503, error.message)
        except PurgeInvalid as error:
            self._reject(exchange, sender, 400, error.message)
        except OSError:
            text = "The purge could not be written to disk; retry the request"
            self._reject(exchange, sender, 500, text)
        else:
            headers = text_headers(self._clock.wall_s(), CacheStatus(detail=b"purged"))
            headers = headers.replace(b"Content-Type", b"application/json")
            body = json.dumps(report.to_document()).encode("ascii") + b"\n"
            exchange.send_bytes(200, headers, body, outcome=Outcome.BYPASS)

    def _is_within(self, selector: Selector, sender: Sender) -> bool:
        if selector.kind in (SelectorKind.TAG, SelectorKind.ALL):
            return False
        is_host = selector.kind is SelectorKind.HOST
        authority = selector.text if is_host else split_key(selector.text).authority
        return self._get_sites().find_title(authority) == sender.site

    def _deny(self, exchange: ClientExchange, sender: Sender, hint: str, *, is_known: bool) -> None:
        status = self._tokens.rejection_status
        fix = f"{TOKEN_FIX}. {hint}"
        self.rejections.record(sender, status, fix, is_known=is_known)
        send_text(
            exchange,
            status,
            f"Purge denied: {fix}",
            now_s=self._clock.wall_s(),
            extra_headers=[(b"WWW-Authenticate", b'Bearer realm="neurocache"')],
        )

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

    def _reject(self, exchange: ClientExchange, sender: Sender, status: int, text: str) -> None:
        self.rejections.record(sender, status, text, is_known=True)
        send_text(exchange, status, text, now_s=self._clock.wall_s())
