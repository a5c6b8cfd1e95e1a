"""The life of a request to a site, in three steps: what is to be done, with what, and the answer.

Owns the first two: the plan of neuro.cache, and getting what it asks for, from the slab, from a
request that others wait for too, or from the origin. The answer is site_response_sender.py's.
Never: a caching rule. Every path ends in exactly one answer, or in an exception that the bridge
turns into one.
"""

from __future__ import annotations

import functools
from dataclasses import replace
from typing import TYPE_CHECKING, Final, cast

from neuro.cache import (
    Fetch,
    Outcome,
    PassThrough,
    Reject,
    Revalidate,
    Role,
    Serve,
    StorePlan,
    StreamOnly,
    WakeAction,
    plan_request,
)
from neuro.cache.key import all_keys, has_implicit_vary, url_of
from neuro.cache.purge_rule import Selector, SelectorKind
from neuro.cache.request_decision import plan_for_hung_origin
from neuro.errors import RequestShed, UpstreamError
from neuro.http.caching.invalidation import find_current_etag
from neuro.http.headers import Headers
from neuro.http.proxying.forwarding_headers import remove_own_hop
from neuro.http.proxying.implicit_vary import is_browser_prefetch
from neuro.peers.inbound_request import is_lookup, peer_operation
from neuro.proxy.background_request import make_background_request
from neuro.proxy.fetch_result import (
    Failed,
    Filling,
    Rejected,
    Source,
    Stored,
    Streaming,
    Switched,
    Waited,
)
from neuro.proxy.slices.origin_fetcher import SliceChanged
from neuro.proxy.synthetic_responses import send_origin_error, send_synthetic
from neuro.proxy.websocket_tunnels import TUNNELS_FULL
from neuro.upstream.request import UPGRADE
from neuro.upstream.response import SWITCHING_PROTOCOLS

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from neuro.cache import CacheRequest, Plan, SharedCachePolicy
    from neuro.clock import Clock
    from neuro.http.headers import Header
    from neuro.native import RequestEvent
    from neuro.prefetch.early_hints import SiteHints
    from neuro.proxy.background_revalidation import BackgroundRevalidator
    from neuro.proxy.cache_storage import CacheStorage
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.proxy.collapsed_requests import CollapsedRequests
    from neuro.proxy.forwarded_message_builder import Forwarder
    from neuro.proxy.lookup_result import LookupResult
    from neuro.proxy.origin_fetch import OriginFetcher
    from neuro.proxy.site_origins import SiteOrigins
    from neuro.proxy.site_response_sender import Responder
    from neuro.proxy.slices.storage import SliceStore
    from neuro.proxy.websocket_tunnels import Tunnels
    from neuro.rules.response_transform import BodySource
    from neuro.rules.site_rules import SiteRules

_AGAIN: Final = b""  # in place of the reason for which a request waited: it did not

EARLY_HINTS: Final = 103
ROUNDS_MAX: Final = 3
"""How often a request may wait for others' answers (variants differ), or find that a file in slices
has changed, before it fetches alone."""


class SiteHandler:
    """Answers the requests of one site."""

    def __init__(
        self,
        *,
        fetcher: OriginFetcher,
        origins: SiteOrigins,
        forwarder: Forwarder,
        rules: SiteRules,
        policy: SharedCachePolicy,
        storage: CacheStorage,
        flights: CollapsedRequests,
        clock: Clock,
        slices: SliceStore,
        tunnels: Tunnels,
        responder: Responder,
        revalidator: BackgroundRevalidator,
        hints: SiteHints,
        is_canary: bool,
    ) -> None:
        self.is_canary = is_canary  # Whether its rules are in the canary phase of a rollout.
        self.hints = hints
        self.revalidator = revalidator
        self.stale_server = fetcher.stale_server
        self._responder = responder
        self._tunnels = tunnels
        self._slices = slices
        self.fetcher = fetcher
        self.origins = origins
        self.forwarder = forwarder
        self.request_origin = forwarder.to_cache_request
        self.line = forwarder.line
        self.policy = policy
        self._storage = storage
        self.decisions = storage.decisions
        self._flights = flights
        self._clock = clock
        self.rules = rules

    async def handle(self, exchange: ClientExchange) -> None:
        """Answers one request."""
        facts = exchange.request
        if not is_lookup(facts):  # A peer's lookup that finds nothing would be recorded as a 502.
            exchange.decisions = self.decisions
        # A peer, or the engine just before a reload, may have admitted it under other rules.
        if (response := self.rules.decide(facts).response) is not None:
            send_synthetic(exchange, response, now_s=self._clock.wall_s())
            return
        request = self.request_origin(facts, exchange.headers, has_body=facts.has_body)
        exchange.collapse_key = request.flight_key
        waited_for: bytes | None = None
        try:
            for round_index in range(ROUNDS_MAX):
                is_last = round_index == ROUNDS_MAX - 1
                waited_for = await self._handle_round(
                    exchange, request, waited_for, is_last=is_last
                )
                if waited_for is None:
                    return
        finally:
            self.forwarder.concurrency.leave(facts.request)

    def revalidate(self, event: RequestEvent, on_end: Callable[[], None]) -> bool:
        """Revalidate in the background what the engine has served stale.

        Returns False, and never calls `on_end`, if that is unnecessary or too many are running.
        """
        if self.revalidator.is_full:
            return False
        request = self.request_origin(event, Headers(event.headers))
        found, plan = self.look_up(request, joins_fills=not event.fetch, may_take_page=False)
        if found is None:
            return False
        try:
            refresh = plan.refresh if isinstance(plan, Serve) else None
            return refresh is not None and self.revalidator.refresh(
                event, request, refresh, found, on_end, adopts_fetch=True
            )
        finally:
            found.release()

    async def resume(self, exchange: ClientExchange) -> None:
        """Send the remainder of a sliced response for which the engine found no next slice."""
        await self._responder.slice_sender.resume(
            exchange, self.request_origin(exchange.request, exchange.headers)
        )

    async def _handle_round(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        waited_for: bytes | None,
        *,
        is_last: bool,
    ) -> bytes | None:
        """The three steps.

        Args:
            waited_for: the `fwd` reason for which this request waited for another one, if it did.

        Returns:
            None when the request is answered; else it has waited for another one, and looks again.
        """
        found, plan = self._decide(exchange, request, is_last=is_last)
        if found is not None and found.is_in_doubt:
            await self._storage.check(found)
            found, plan = self._decide(exchange, request, is_last=is_last)
        try:
            source = await self._get(exchange, request, plan, found, waited_for, is_last)
            if isinstance(source, Waited):
                return source.forward
            if source is not None:
                await self._responder.respond(exchange, request, plan, found, source)
            return None
        except SliceChanged as error:
            if not is_last:
                return _AGAIN
            failure = UpstreamError(str(error), origin=self.origins.choose(exchange.request).url)
            send_origin_error(exchange, failure, now_s=self._clock.wall_s())
            return None
        finally:
            if found is not None:
                found.release()

    # ------------------------------------------------- what is to be done

    def _decide(
        self, exchange: ClientExchange, request: CacheRequest, *, is_last: bool
    ) -> tuple[LookupResult | None, Plan]:
        """What is stored, and the plan; the caller releases what was found."""
        facts = exchange.request
        if facts.is_upgrade:  # the client wants to leave HTTP: its origin decides
            if not self._tunnels.has_slot(facts.client_address):
                return None, Reject(503, TUNNELS_FULL)
            return None, PassThrough(request.method, request.fields, b"bypass", "upgrade")
        if self.rules.decide(facts).bypasses_cache:
            return None, PassThrough(facts.method, request.fields, b"bypass", "rule")
        # Where each answer is in another version, only one that has all of it helps in the end.
        # A node wants what it asks for: it has looked for the page itself.
        is_client = peer_operation(facts) is None
        # Who has an answer of its own on the way does not follow a fill, which may break off.
        return self.look_up(
            request,
            joins_fills=not facts.fetch,
            has_slices=not is_last,
            may_take_page=is_client,
            is_for_peer=not is_client,
        )

    def look_up(
        self,
        request: CacheRequest,
        *,
        joins_fills: bool = True,
        has_slices: bool = True,
        may_take_page: bool = True,
        is_for_peer: bool = False,
    ) -> tuple[LookupResult | None, Plan]:
        """What is stored for a request, and what is to be done with it now; the caller releases.

        Args:
            may_take_page: whether a prefetch may have what is stored for visitors.
        """
        may_take_page = may_take_page and has_implicit_vary(request.key)
        if may_take_page and is_browser_prefetch(request.fields, self.rules.vary_names):
            found, plan = self.look_up(replace(request, key=url_of(request.key)))
            if isinstance(plan, Serve) and plan.outcome is Outcome.HIT:
                return found, plan
            if found is not None:
                found.release()
        languages = self.policy.selects_language
        found = self._storage.find(
            request, joins_fills=joins_fills, is_for_peer=is_for_peer, selects_language=languages
        )
        plan = plan_request(
            request,
            None if found is None else found.stored,
            self._clock.wall_s(),
            self.policy,
            is_uncacheable=self._flights.is_uncacheable(request.flight_key),
            refuses_slices=not has_slices or self._slices.refuses(request),
        )
        if found is not None and found.is_filling and not isinstance(plan, Serve):
            # Only a stored object can be validated or fallen back to.
            found.release()
            return self.look_up(
                request, joins_fills=False, has_slices=has_slices, may_take_page=False
            )
        return found, plan

    def _is_origin_hung(self, exchange: ClientExchange) -> bool:
        """Whether the request would start an origin fetch that is likely to time out."""
        info = exchange.request
        return not (info.fetch or is_lookup(info)) and self.origins.choose(info).is_unresponsive

    def _is_over_concurrency_limit(self, exchange: ClientExchange) -> bool:
        """Count a request that needs the origin, unless its client has too many in flight."""
        facts = exchange.request
        if self.rules.config.limits.client_in_flight_max is None or peer_operation(facts):
            return False  # A peer's request was counted by the node that its client asked.
        if not any(self.rules.decide(facts).find("limits")):
            return False
        return not self.forwarder.concurrency.enter(facts.request, facts.client_address)

    # ---------------------------------------------------------- with what

    async def _get(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Plan,
        found: LookupResult | None,
        waited_for: bytes | None,
        is_last: bool,
    ) -> Source | Waited | None:
        """What the request is answered with; None: its client has left."""
        if (
            isinstance(plan, Fetch | Revalidate)
            and found is not None
            and self._is_origin_hung(exchange)
        ):
            plan = plan_for_hung_origin(request, plan, self._clock.wall_s(), self.policy) or plan
        is_stored = isinstance(plan, Serve) and not self._slices.lacks(plan.stored, plan.reply)
        if not is_stored and self._is_over_concurrency_limit(exchange):
            return Rejected(429, "rate-limited")
        if isinstance(plan, Serve):
            if plan.refresh is not None and found is not None:
                self.revalidator.refresh(exchange.request, request, plan.refresh, found)
            return Stored(plan, waited_for)
        if isinstance(plan, Reject):
            return Rejected(plan.status, plan.reason)
        if isinstance(plan, PassThrough):
            return await self._pass(exchange, request, plan, found)
        return await self._join_or_fetch(exchange, request, plan, found, is_last)

    async def _join_or_fetch(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: LookupResult | None,
        is_last: bool,
    ) -> Source | Waited | None:
        if self._is_first_head(exchange, request, plan):
            return await self._forward_head(exchange, request, plan, found)
        number = exchange.request.request
        role = Role.ALONE
        # A question for what is here leads nobody, as it goes nowhere, and waits for nobody: two
        # nodes that ask each other would wait for each other.
        if plan.may_collapse and not is_last and not is_lookup(exchange.request):
            role = self._flights.join(request.flight_key, number, is_cold=found is None)
        if role is Role.FOLLOWER:
            self.line.donate_priority(exchange.request)
            landing = await self._flights.wait(request.flight_key, number)
            if landing.action is not WakeAction.LEAD:
                # All followers wake at once. A new leader goes on, because the rest wait for it.
                await exchange.wait_for_turn()
            if isinstance(landing.failure, RequestShed):  # nobody is for what another one is
                return Waited(plan.forward)
            if landing.failure is not None:
                return Failed(landing.failure)
            if landing.action is WakeAction.USE:
                return Waited(plan.forward)
            role = Role.LEADER if landing.action is WakeAction.LEAD else Role.ALONE
        return await self._fetch(exchange, request, plan, found, role)

    def _is_first_head(
        self, exchange: ClientExchange, request: CacheRequest, plan: Fetch | Revalidate
    ) -> bool:
        """Whether a client's HEAD finds no response to revalidate and no fetch to wait for."""
        return (
            request.method == b"HEAD"
            and plan.may_collapse
            # Only the body yields the type and length of a converted image.
            and (not request.is_image or request.is_personal)
            and (plan.stored is None or plan.forward == b"bypass")
            and peer_operation(exchange.request) is None
            and self._flights.waiting(request.flight_key) is None
        )

    async def _forward_head(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: LookupResult | None,
    ) -> Source | None:
        """Send a HEAD unchanged, because a GET could use up a one-time link or fail a signature.

        If the response is cacheable, a background GET stores it for the next client.
        """
        head = Fetch(b"HEAD", request.fields, plan.forward, plan.reason, False)
        source = await self._fetch(exchange, request, head, found, Role.ALONE)
        if (
            isinstance(source, Streaming)
            and source.reason == "head-miss"
            and source.response.head.status == 200
        ):
            get = replace(request.anonymize(self.policy.selecting_names), method=b"GET")
            info = cast("RequestEvent", make_background_request(exchange.request))
            self.revalidator.start(info, get, replace(plan, fields=get.fields), found)
        return source

    async def _fetch(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: LookupResult | None,
        role: Role,
    ) -> Source | None:
        def inform(status: int, lines: list[Header]) -> None:
            exchange.inform(status, remove_own_hop(Headers(lines)))

        facts = exchange.request
        if role is not Role.LEADER:
            return await self.fetcher.fetch(facts, request, plan, found, inform)
        exchange.keep = functools.partial(self._keep, exchange)
        try:
            result = await self.fetcher.lead(facts, request, plan, found, facts.request, inform)
        finally:
            exchange.keep = None
        if exchange.is_gone:
            self.fetcher.settle(result)
            return None
        return result

    def _keep(self, exchange: ClientExchange, task: asyncio.Task[None]) -> None:
        """The client has left, the fetch goes on: others may wait for it."""
        self._flights.record_leader_left(exchange.request.request)
        self.fetcher.background.adopt(task)

    async def _pass(
        self,
        exchange: ClientExchange,
        request: CacheRequest,
        plan: PassThrough,
        found: LookupResult | None,
    ) -> Source:
        """Asks the origin what no stored response may answer."""
        facts = exchange.request
        body = exchange.read_body() if facts.has_body else None
        # What is never stored is sent as it came: the origin may want what no key needs.
        upstream = self.forwarder.request(
            facts, plan.method, plan.fields, body, is_cached=plan.reason == "origin-precondition"
        )
        upstream.on_informational = lambda status, lines: exchange.inform(
            status, remove_own_hop(Headers(lines))
        )
        try:
            reply, sent_ms, mark = await self.fetcher.send_request(facts, upstream, found)
        except UpstreamError as error:
            return Failed(error)
        if reply.head.status == SWITCHING_PROTOCOLS:
            lines = self.forwarder.response_fields(facts, reply, self._clock.wall_s())
            return Switched(reply, lines.extend(UPGRADE))
        try:
            response: BodySource
            after, response, fields = self.fetcher.evaluate(
                facts, request, reply, plan, sent_ms, found
            )
            etag = find_current_etag(plan.method, reply.head.status, fields)
            if etag is not None and isinstance(after, StreamOnly):
                own = all_keys(request.key)
                kept = [
                    key for key in after.delete if key in own and self._storage.has_etag(key, etag)
                ]
                after = replace(after, delete=tuple(key for key in after.delete if key not in kept))
            if isinstance(after, StorePlan | StreamOnly) and (after.delete or after.delete_groups):
                self._invalidate(after)
                self.stale_server.record_edit(after.delete)
                mark = self._storage.purges.mark  # this answer is newer
                await self._storage.make_durable()
            if isinstance(after, StorePlan):
                result = await self.fetcher.keep(after, request, response, fields, found, mark)
                if isinstance(result, Filling):
                    return result
            return Streaming(response, fields.without(b"content-length"), plan.reason)
        except BaseException:
            reply.close()
            raise

    def _invalidate(self, plan: StorePlan | StreamOnly) -> None:
        """Drops what a request has changed, and what was asked for before it did."""
        keys = [*plan.delete, *self._storage.take_members(plan.delete_groups)]
        for key in keys:  # first: a thread of the engine may be about to store it
            if self._flights.strike(key):
                self._storage.purges.add((Selector(SelectorKind.URL, key),))
        self._storage.delete(keys)
