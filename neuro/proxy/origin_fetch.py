"""Asking the origin, and what becomes of its answer.

Owns: one fetch from the plan to the decision about the response, and fetches that others wait for.
Never: answering clients, which is neuro.proxy's part.
"""

from __future__ import annotations

import secrets
from dataclasses import replace
from itertools import count
from typing import TYPE_CHECKING, Final

from neuro.cache import (
    Freshen,
    OriginResponse,
    PassThrough,
    Refetch,
    Serve,
    SlicePlan,
    StorePlan,
    StreamOnly,
)
from neuro.cache.slices.slicing_decision import plan_refetch, refuses_slices
from neuro.engine.internal_request_info import is_background_request
from neuro.errors import ObjectTooLarge, RequestShed, SlabFull, UpstreamError
from neuro.peers.client import PeerPlain, may_query_peers
from neuro.peers.inbound_request import is_lookup
from neuro.peers.response_handler import Copying, Relaying
from neuro.proxy.background_request import (
    BackgroundFetchRejected,
    accept_background_response,
    as_background_request,
    check_status,
)
from neuro.proxy.cache_fill import UNREAD_IDLE_S_MAX, UNREAD_S_MAX, FillRun, make_join
from neuro.proxy.fetch_result import (
    Failed,
    Fallback,
    FetchResult,
    Filling,
    Freshened,
    Relayed,
    Sliced,
    Streaming,
)
from neuro.proxy.image_filter import ImageResponse, adapt_update, needs_conversion
from neuro.proxy.passthrough import discard

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cache import (
        CacheRequest,
        Fetch,
        ResponsePlan,
        Revalidate,
        SharedCachePolicy,
        StoredResponse,
    )
    from neuro.clock import Clock
    from neuro.engine.background_tasks import BackgroundTasks
    from neuro.engine.settings import EdgeLimits
    from neuro.http.headers import Header, Headers
    from neuro.images.converter import ImageConverter
    from neuro.native import RequestEvent
    from neuro.peers.response_handler import PeerFetcher
    from neuro.prefetch.early_hints import SiteHints
    from neuro.proxy.cache_storage import CacheStorage
    from neuro.proxy.collapsed_requests import CollapsedRequests
    from neuro.proxy.forwarded_message_builder import Forwarder
    from neuro.proxy.lookup_result import LookupResult
    from neuro.proxy.site_origins import SiteOrigins
    from neuro.proxy.slices.storage import SliceStore
    from neuro.rules.response_transform import BodySource
    from neuro.rules.site_rules import Shaped, SiteRules
    from neuro.stale.serve_stale import SiteStaleness
    from neuro.upstream.request import UpstreamRequest
    from neuro.upstream.response import UpstreamResponse

REQUESTS_MAX: Final = 2
"""How often the origin is asked: again once, when it sent a part that fits nothing."""
_MS_PER_S: Final = 1_000
_ALONE: Final = 0  # in place of a leader's number: no exchange has it


def _with_own_cookies(stored: StoredResponse, not_modified: Headers) -> StoredResponse:
    """Add the cookies that a 304 sets to the copy of a response that only its client gets."""
    cookies = not_modified.only({b"set-cookie"})
    if not cookies:
        return stored
    return stored.with_fields(stored.fields.without(b"set-cookie").extend(cookies))


def _counts_as_revalidation(facts: RequestEvent, result: FetchResult) -> bool:
    """Whether the origin confirmed the stored response, or failed and should not be retried yet."""
    if isinstance(result, Failed):
        is_sent = not is_lookup(facts) and not isinstance(result.error, RequestShed)
        return is_sent and not is_background_request(facts)
    return isinstance(result, Freshened | Fallback)


class OriginFetcher:
    """Fetches for one site."""

    def __init__(
        self,
        *,
        origins: SiteOrigins,
        forwarder: Forwarder,
        rules: SiteRules,
        policy: SharedCachePolicy,
        storage: CacheStorage,
        flights: CollapsedRequests,
        background: BackgroundTasks,
        limits: EdgeLimits,
        clock: Clock,
        notify_fill: Callable[[int], None],
        set_joinable: Callable[[int, bool], None],
        slices: SliceStore,
        hints: SiteHints,
        stale_server: SiteStaleness,
        images: ImageConverter,
        peers: PeerFetcher | None = None,
    ) -> None:
        self._hints = hints
        self._images = images
        self.stale_server = stale_server
        self._peers = peers
        self._slices = slices
        self._set_joinable = set_joinable
        self._origins = origins
        self._forwarder = forwarder
        self._rules = rules
        self._policy = policy
        self._storage = storage
        self._flights = flights
        self.background = background
        self._limits = limits
        self._clock = clock
        self._notify_fill = notify_fill
        self._nonces = count(secrets.randbits(62))  # no two starts come near each other

    async def lead(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: LookupResult | None,
        leader: int,
        inform: Callable[[int, list[Header]], None] | None,
    ) -> FetchResult:
        """A fetch whose end is told to those who wait for it."""
        try:
            result = await self.fetch(facts, request, plan, found, inform, leader)
            if isinstance(result, Failed) and not is_background_request(facts):
                self._flights.fail(request.flight_key, leader, result.error)
            elif isinstance(result, Failed):
                self._flights.hand_on(request.flight_key, leader)
            return result
        finally:
            self._flights.end_lead(request.flight_key, leader)  # releases nobody after a landing

    async def fetch(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: LookupResult | None,
        inform: Callable[[int, list[Header]], None] | None,
        leader: int = _ALONE,
    ) -> FetchResult:
        """Asks other nodes, then the origin, and carries out what neuro.cache decides."""
        started_ms = self._clock.monotonic_ms()
        result = await self._fetch(facts, request, plan, found, inform, leader)
        latency_s = (self._clock.monotonic_ms() - started_ms) / 1_000
        replaced = found if found is not None and found.stored is plan.stored else None
        if replaced is not None and _counts_as_revalidation(facts, result):
            replaced.mark_revalidated()
        return result

    async def _fetch(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: LookupResult | None,
        inform: Callable[[int, list[Header]], None] | None,
        leader: int,
    ) -> FetchResult:
        began_ms = self._clock.monotonic_ms()
        if (copied := await self._fetch_from_peer(facts, request, plan, found, leader)) is not None:
            return copied
        waited_ms = self._clock.monotonic_ms() - began_ms
        origins = self._origins.choose(facts)
        if is_lookup(facts):
            return Failed(UpstreamError("object not cached on this node", origin=origins.url))
        requested: Fetch | Revalidate = plan
        for _ in range(REQUESTS_MAX):
            upstream = self._forwarder.request(facts, requested.method, requested.fields)
            upstream.on_informational, upstream.waited_ms = inform, waited_ms
            if requested.stored is not None:
                upstream.avoids = self._slices.source.find_others(requested.stored, origins)
            if leader != _ALONE:
                upstream.is_left = lambda: self._flights.is_left(request.flight_key, leader)
            response: BodySource
            try:
                response, sent_ms, mark = await self.send_request(facts, upstream, found)
                if request.is_image:
                    response = await self._convert_image(facts, request, response, requested)
            except UpstreamError as error:
                self._storage.decisions.record_failure(request.key, error, origins.url)
                return Failed(error)
            try:
                if (own := as_background_request(facts)) is not None:
                    own.waited = self._flights.waiting(request.flight_key) or 0
                    own.taken_ms = self._clock.monotonic_ms() - sent_ms
                if is_background_request(facts):
                    check_status(response, requested)
                after, response, fields = self.evaluate(
                    facts, request, response, requested, sent_ms, found
                )
                if is_background_request(facts):
                    after = accept_background_response(own, after, response)
                if refuses_slices(requested, response.head.status, after):
                    self._slices.refuse(request)
                if isinstance(after, SlicePlan):
                    marker = None if found is None else found.marker
                    begun = await self._slices.begin(after, request, response, marker, mark)
                    if begun is not None:
                        if after.manifest.may_share:
                            self._flights.share(request.flight_key, leader)
                        return Sliced(begun, response.head.status)
                    after = after.otherwise
                result = await self._carry_out(
                    after, requested, request, response, fields, found, leader, mark
                )
                if not isinstance(result, Refetch):
                    return result
                self._storage.delete(result.delete)
                requested = result.plan
                await discard(response)
            except BackgroundFetchRejected as rejection:
                response.close()
                self._storage.decisions.record_failure(request.key, rejection, response.origin)
                return Failed(rejection)
            except BaseException:
                response.close()
                raise
        reason = "origin sent partial content that was not requested"
        return Failed(UpstreamError(reason, origin=origins.url))

    async def _convert_image(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        response: BodySource,
        requested: Fetch | Revalidate,
    ) -> BodySource:
        """Convert an image if the cache will store it. `evaluate` then substitutes the result.

        Raises:
            UpstreamError: The origin did not send the complete image.
        """
        if response.head.status != 200 or requested.method != b"GET":
            return response
        image, now_s = ImageResponse(response), self._clock.wall_s()
        try:
            shaped = self.shape(facts, request, image, requested, now_s)
            plan, _ = shaped.plan(request, requested, (now_s, now_s), self._policy, nonce=0)
            if needs_conversion(request, plan):
                timeout_s = self._rules.config.images.timeout_ms / _MS_PER_S
                await image.convert(request, self._images, timeout_s)
                return image
        except BaseException:
            response.close()
            raise
        return response

    async def _fetch_from_peer(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: LookupResult | None,
        leader: int,
    ) -> FetchResult | None:
        peers, mark = self._peers, self._storage.purges.mark
        if peers is None or peers.is_alone or facts.fetch:
            return None
        if self._storage.may_miss_purges:
            return None  # A peer may be missing the same purges.
        if not may_query_peers(facts, request, plan):
            return None
        if (reply := await peers.fetch(facts, request, found, self._storage)) is None:
            return None
        if isinstance(reply, UpstreamError):
            return Failed(reply)
        if isinstance(reply, Copying):
            begun = await self._begin_fill(request, reply.body, reply.plan, found, mark)
            if not isinstance(begun, StreamOnly):
                if reply.plan.may_share:
                    self._flights.share(request.flight_key, leader)
                return Filling(begun, begun.stored.fields, reply.plan.status, peer=reply.node)
            reply = Relaying(reply.node, reply.plan.as_stored(), reply.body)
        is_uncacheable = isinstance(reply, PeerPlain) and reply.is_uncacheable
        if leader != _ALONE:
            self._flights.release(request.flight_key, leader, is_uncacheable=is_uncacheable)
        if isinstance(reply, Relaying):
            return Relayed(reply.stored, reply.body, reply.node)
        return Streaming(reply.response, reply.fields, f"peer-{reply.node}")

    async def send_request(
        self, facts: RequestEvent, upstream: UpstreamRequest, found: LookupResult | None
    ) -> tuple[UpstreamResponse, int, int]:
        """The origin's response; when it was asked, by the monotonic clock; the newest purge then.

        Raises:
            UpstreamError: there is none.
        """
        sent_ms, mark = self._clock.monotonic_ms(), self._storage.purges.mark
        response = await self._origins.choose(facts).fetch(upstream)
        if (begun := response.begun) is not None:
            sent_ms, mark = sent_ms - begun.elapsed_ms, begun.mark
            if found is not None:
                found.mark = min(found.mark, mark)
        return response, sent_ms, mark

    def shape(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        response: BodySource,
        requested: Fetch | Revalidate | PassThrough,
        now_s: int,
    ) -> Shaped:
        """Apply the site's rules to a response, without changing the cache."""
        stored = None if isinstance(requested, PassThrough) else requested.stored
        headers = self._forwarder.response_fields(facts, response, now_s)
        if request.is_image and stored is not None and response.head.status == 304:
            headers = adapt_update(headers, stored.fields)
        shaped = self._rules.shape(
            facts,
            request,
            response,
            headers,
            now_s,
            method=requested.method,
            stored_status=0 if stored is None else stored.status,
            stored=None if stored is None else stored.fields,
        )
        return shaped.with_vary(b"Accept") if request.is_image else shaped

    def evaluate(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        response: BodySource,
        requested: Fetch | Revalidate | PassThrough,
        sent_ms: int,
        found: LookupResult | None,
    ) -> tuple[ResponsePlan, BodySource, Headers]:
        """Return the cache's plan for a response, the body to read, and the client's headers."""
        now_s = self._clock.wall_s()
        # Whole seconds that passed: two readings of a clock of seconds would add one at each tick.
        elapsed_s = (self._clock.monotonic_ms() - sent_ms) // _MS_PER_S
        shaped = self.shape(facts, request, response, requested, now_s)
        times, marker = (now_s - elapsed_s, now_s), None if found is None else found.marker
        if response.head.status != 304 and requested.method != b"HEAD":  # These may omit Vary.
            marker = self._storage.choose_marker(found, shaped.evaluated, now_s, self._policy)
        nonce = next(self._nonces)
        if request.is_image:
            marker, shared_nonce = self._storage.find_current_marker(request.key)
            nonce = shared_nonce or nonce
        after, fields = shaped.plan(
            request, requested, times, self._policy, marker=marker, nonce=nonce
        )
        status, is_kept = response.head.status, not isinstance(after, StreamOnly)
        self._storage.decisions.record_response(request.key, after, status, response.origin)
        self._storage.costs.record(
            request.key, self._clock.monotonic_ms() - sent_ms, is_cacheable=is_kept
        )
        if not is_background_request(facts):
            self._storage.costs.record_miss(request.key, status, is_cacheable=is_kept)
        if isinstance(after, StorePlan) and isinstance(shaped.response, ImageResponse):
            return shaped.response.apply(after, fields)
        return after, shaped.response, fields

    async def _carry_out(
        self,
        plan: StorePlan | StreamOnly | Freshen | Serve | Refetch,
        requested: Fetch | Revalidate,
        request: CacheRequest,
        response: BodySource,
        fields: Headers,
        found: LookupResult | None,
        leader: int,
        mark: int,
    ) -> FetchResult | Refetch:
        if isinstance(plan, Refetch):
            return plan
        status = response.head.status
        if isinstance(plan, StorePlan):
            begun = await self.keep(plan, request, response, fields, found, mark)
            if isinstance(begun, Filling):
                if plan.may_share:
                    self._flights.forget_uncacheable(request.flight_key)
                    self._flights.share(request.flight_key, leader)
                return begun
            plan = begun
        if isinstance(plan, Freshen):
            await discard(response)
            await self._freshen(request, plan, found, leader)
            return Freshened(_with_own_cookies(plan.stored, fields), status)
        if isinstance(plan, Serve):
            await discard(response)
            failure = UpstreamError(f"origin returned status {status}", origin=response.origin)
            self._flights.fail(request.flight_key, leader, failure)
            return Fallback(plan)
        self._storage.delete(plan.delete)
        if (
            instead := plan_refetch(request, OriginResponse(status, fields), requested)
        ) is not None:
            return instead
        if leader != _ALONE:
            self._flights.release(request.flight_key, leader, is_uncacheable=plan.is_uncacheable)
        elif plan.is_uncacheable:
            self._flights.remember_uncacheable(request.flight_key)
        return Streaming(response, fields.without(b"content-length"), plan.reason)

    async def keep(
        self,
        plan: StorePlan,
        request: CacheRequest,
        response: BodySource,
        fields: Headers,
        found: LookupResult | None,
        mark: int,
    ) -> Filling | StreamOnly:
        """A fill, not started yet; `mark` is the newest purge when the origin was asked."""
        begun = await self._begin_fill(request, response, plan, found, mark)
        if isinstance(begun, StreamOnly):
            self._storage.decisions.record(request.key, "NOT-STORED", begun.reason)
            return begun
        shown = None if plan.join is None else plan.join.shown
        if response.head.status == 206 and plan.join is None:
            fields = fields.without(b"content-range")  # all of it came as the first slice
        return Filling(begun, fields, response.head.status, shown)

    async def _freshen(
        self, request: CacheRequest, plan: Freshen, found: LookupResult | None, leader: int
    ) -> None:
        await self._storage.freshen(found, plan, request.key)
        self._storage.delete(plan.delete)
        if plan.may_share:
            self._flights.share(request.flight_key, leader)

    async def _begin_fill(
        self,
        request: CacheRequest,
        response: BodySource,
        plan: StorePlan,
        found: LookupResult | None,
        mark: int,
    ) -> FillRun | StreamOnly:
        """A fill for the response; without room for it the response is streamed only."""
        if self._storage.fill_count >= self._limits.fills_max:
            return StreamOnly("too-many-fills")
        if plan.delete:
            self._storage.delete(plan.delete)
        fill = marker = None
        try:
            marker = await self._storage.begin_marker(plan.marker)
            fill = await self._storage.begin(plan)
        except SlabFull:
            return StreamOnly("slab-full")
        except ObjectTooLarge:
            return StreamOnly("too-large", is_uncacheable=True)
        except BaseException:
            response.close()
            raise
        finally:
            if fill is None:
                self._storage.end_marker(marker, is_stored=False)

        def end(run: FillRun, is_stored: bool) -> None:
            self._storage.end()
            self._storage.remove_run(request.key, run, is_stored=is_stored)
            self._storage.end_marker(marker, is_stored=is_stored)
            self._flights.let_go(request.key)

        is_refresh = found is not None and found.pinned is not None
        run = FillRun(
            response,
            fill,
            plan.as_stored(),
            transfers=self._storage.transfers,
            marker=None if found is None else found.marker,
            is_shared=plan.may_share,
            notify=self._notify_fill,
            charge=self._storage.charge,
            on_end=end,
            on_overflow=lambda: self._flights.remember_uncacheable(request.flight_key),
            join=make_join(plan, found),
            # A refresh has no reader, and is wanted all the same.
            unread_idle_s_max=UNREAD_S_MAX if is_refresh else UNREAD_IDLE_S_MAX,
        )
        if plan.join is not None and found is not None:
            mark = min(mark, found.mark)  # its bytes are as old as what was found
        self._flights.hold(request.key)  # who comes meanwhile may join it
        self._storage.add_run(request.key, run, mark)
        if not run.try_finish() and plan.may_share and plan.key == request.key:
            run.allow_readers(self._set_joinable)
        return run

    def start_run(self, run: FillRun) -> None:
        """Starts a fill that `fetch` gave, or ends one that is complete; exactly once."""
        if not run.let_go():
            self.background.spawn(run.run()).add_done_callback(run.end)

    def settle(self, result: FetchResult) -> None:
        """Ends what a fetch began whose client has left."""
        if isinstance(result, Filling):
            self.start_run(result.run)
        elif isinstance(result, Relayed):
            result.body.close()
        elif isinstance(result, Streaming):
            result.response.close()
        elif isinstance(result, Sliced):
            result.found.release()
