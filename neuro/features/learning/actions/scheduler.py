"""Prefetches from the origin the URLs that clients are predicted to request.

The scheduler takes proposals from the predictors. It passes those that `admission` finds likely
enough to their site's queue of background requests, and records their results. Hits are counted in
bulk in native code.

In a cluster, each key has one *owner* (`neuro.engine.cache.rendezvous_hash`). Only that node
prefetches it, so the origin gets one request. Other nodes pass it their proposals and hit counts
(`owner_relay`), and fetch from it on a miss.
"""

from __future__ import annotations

import logging
from collections import Counter
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.abi.records import FetchOutcome
from neuro.edge.background_fetcher import STALE_HIT_S, PrefetchValue
from neuro.engine.cpu_budget import Level
from neuro.features.learning.actions.admission import Admission, MovingMean, Outcomes
from neuro.features.learning.actions.expiry import count_requests_min
from neuro.features.learning.actions.owner_relay import Offer, OwnerRelay
from neuro.util.scaled_clock import to_real_s
from neuro.util.service import Service
from neuro.util.tasks import run_in_slices

if TYPE_CHECKING:
    import asyncio
    from collections.abc import AsyncIterator, Callable, Iterator

    from neuro.edge.peers.service import PeerService
    from neuro.engine.background_fetches import FetchResult
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.engine.http.headers import Headers
    from neuro.engine.settings import PredictionSettings, PrefetchParameters
    from neuro.engine.storage import ObjectStore
    from neuro.features.learning.actions.admission import PrefetchRecord
    from neuro.features.learning.actions.owner_relay import RemoteRequest
    from neuro.features.learning.freshness_interface import Freshness
    from neuro.features.learning.status.prediction import FetchQueue, Prediction
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

SOURCES: Final = ("next", "model", "links", "subresources", "sequences", "purged")
"""The names of the predictors that propose prefetches. Each has its own statistics. The names are
also part of the messages between nodes.
"""
TRACKED_OBJECT_BYTES: Final = 2_048
"""Refresh-ahead, which revalidates objects before they expire, may track one object for every this
many bytes of the memory limit for prediction tables.
"""
CLIENT_OBJECTS_MAX: Final = 512
OVERLOAD_CLIENT_OBJECTS_MAX: Final = 16
"""How many new objects one client's requests can make refresh-ahead track, per block of access log
records: normally, and in overload. This keeps a crawler from displacing the popular objects.
"""
CLIENT_FETCHES_MAX: Final = 20
"""The number of origin prefetches that one client's requests can cause per `CLIENT_WINDOW_S`. A
prefetch that has avoided a miss no longer counts toward the limit.
"""
CLIENT_WINDOW_S: Final = 60.0
WAIT_S: Final = 30.0
"""How long a prefetch may wait in its queue. It is then dropped, because the prediction is
outdated.
"""
SUBRESOURCE_PRIOR_USES: Final = 10
"""The estimate of how often prefetched stylesheets, scripts and images are used starts as if this
many had been used and one wasted. It starts high because browsers load nearly all of them.
"""
_COUNTERS_PER_OBJECT: Final = 4
_MS_PER_S: Final = 1_000


class PrefetchScheduler(Service):
    """Decides which of the predicted URLs a node prefetches from the origin, queues those requests,
    and records their results.
    """

    def __init__(
        self,
        settings: PredictionSettings,
        store: ObjectStore,
        freshness: Freshness,
        cpu: CpuBudget,
        clock: Clock,
        *,
        peers: PeerService | None,
        on_prefetched: Callable[[PrefetchJob, int], None],
        on_remote_request: Callable[[RemoteRequest], None],
    ) -> None:
        """Create the scheduler of origin prefetches.

        Args:
            on_prefetched: Receives each prefetch that has stored an object, with the object's
                handle.
            on_remote_request: Receives each client request that a peer reports, for this node's
                predictor to learn from.
        """
        self.objects_max = settings.table_bytes // TRACKED_OBJECT_BYTES
        self.changed_share = MovingMean(1.0)
        """The fraction of background revalidations that transferred the whole body again, instead
        of getting a 304. It predicts the bytes that the next one will cost.
        """
        self.outcomes = {source: Outcomes() for source in SOURCES}
        self._on_prefetched = on_prefetched
        self._slab = store.slab
        self.fetcher = freshness.fetcher
        self.sender = freshness.sender
        self._cpu = cpu
        self._clock = clock
        self.hit_counters = native.RequestCountTable(_COUNTERS_PER_OBJECT * self.objects_max)
        self.relay = OwnerRelay(store.slab, self.hit_counters, cpu, peers, on_remote_request)
        self.admission = Admission(self.sender.open_budget)
        self._keys: set[bytes] = set()
        """The cache keys of the prefetches that are queued or in flight, to avoid duplicates."""
        self._unused_counts = Counter[int]()
        """For each client, the prefetches that its requests have caused in the current rate-limit
        window, and that have not avoided a miss.
        """
        self._counted_s = 0.0
        self._has_been_full = False
        self._client_limited_count = 0
        self.is_stopped = False
        self.apply_settings(settings.parameters)

    def apply_settings(self, parameters: PrefetchParameters) -> None:
        """Apply the configured cost of an origin request, and which background fetches are off."""
        self.admission.configure(parameters)

    def limit_growth(self, table_bytes: int) -> None:
        """Stop the table of per-object hit counters from growing beyond the size that matches
        `table_bytes`, a reduced memory limit for the prediction tables.
        """
        objects_max = table_bytes // TRACKED_OBJECT_BYTES
        self.hit_counters.growth_slots_max = _COUNTERS_PER_OBJECT * objects_max

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self.relay:
            yield
            self.is_stopped = True  # Requests in flight are not canceled.

    def describe(self) -> Prediction:
        """Return the state of prefetching as JSON data: the queues, and for the site with the least
        prefetch budget left, that budget and the odds of use that a prefetch needs.
        """
        fill = min(self.sender.list_prefetch_fills().values(), default=1.0)
        return {
            "enabled": True,
            "threshold": round(self.admission.compute_threshold(fill), 3),
            "hits_lost": self.admission.hits_lost,
            "budget": round(max(0.0, fill), 3),
            "queue": self._describe_queue(),
        }

    def _describe_queue(self) -> FetchQueue:
        origins = self.sender.list_origins()
        waiting_count = self.sender.count_waiting()
        return {
            "waiting": waiting_count,
            "running": sum(job_count for _, job_count, _, _ in origins),
            "held": waiting_count if self.sender.is_limited else 0,
            "rejected": {**self.sender.dropped, "client": self._client_limited_count},
            "origins": [
                {"url": url, "window": parallel_max, "paused_for_s": round(pause_s)}
                for url, _, parallel_max, pause_s in origins
            ],
        }

    def get_now_s(self) -> float:
        """Return the Unix time."""
        return self._clock.wall_ms() / _MS_PER_S

    def record_accesses(self, block: bytes) -> None:
        """Count the hits per object in a block of access log records, to find the objects that are
        worth revalidating before they expire. This also measures the mean object size.
        """
        load = self._cpu.get_load()
        self.hit_counters.requests_min = min(count_requests_min(load), 1 << 16)
        is_overloaded = load.level == Level.OVERLOAD
        objects_max = OVERLOAD_CLIENT_OBJECTS_MAX if is_overloaded else CLIENT_OBJECTS_MAX
        self.hit_counters.count(block, native.ClientQuota(objects_max))
        self.relay.record_accesses(block)

    def count_first_request(self, handle: int) -> None:
        """Make an object eligible for revalidation ahead of expiry after a single request.

        Under load, an object normally needs several requests. Call this for a quiet site, which
        another site's traffic should not affect.
        """
        if self.hit_counters.requests_min > 1:
            self.hit_counters.report_now(handle)

    async def tick(self) -> None:
        """Send the pending prefetch proposals and hit counts to the peers, and consider the
        proposals that they have sent. Call this once per round of the prediction loop.
        """
        await run_in_slices(self._tick_in_steps(), self._cpu)

    def _tick_in_steps(self) -> Iterator[None]:
        self._has_been_full = bool(self._slab.eviction()["has_been_full"])
        yield from self.relay.flush()
        requests, size_bytes = self.hit_counters.take_totals()
        if requests:
            self.admission.mean_bytes.add(size_bytes / requests, requests)
        for offer in self.relay.pop_offers():
            self._consider_own(offer)
            yield

    # ----------------------------------------------------------- candidates

    def consider(self, offer: Offer) -> float:
        """Prefetch a proposed URL if it is likely enough to be requested.

        If a peer is responsible for fetching the URL from the origin, pass the proposal to it.

        Returns:
            The Unix time until which the same URL need not be proposed again, for example because
            it is cached until then. Otherwise 0.
        """
        if self._cpu.is_saturated:
            return 0
        if offer.is_listed:
            is_likely = not self._has_been_full or offer.p >= self.admission.probability_min
        else:
            is_likely = self.admission.meets_lowest_price(offer.p, offer.size_bytes)
        if not is_likely:
            return 0
        if (owner := self.relay.find_owner(offer.key)) is None:
            return self._consider_own(offer)
        value = self._assess(offer)
        if value.gain:
            self.relay.pass_offer(owner, offer)
        return value.until_s

    def consider_subresource(self, key: bytes, headers: Headers) -> None:
        """Consider prefetching a stylesheet, script or image that a page loads.

        Its probability of use is taken to be the share of such prefetches that were used so far.
        """
        outcomes = self.outcomes["subresources"]
        used = outcomes.used + SUBRESOURCE_PRIOR_USES
        p = used / (used + outcomes.wasted + 1)
        size_bytes = round(self.admission.mean_bytes.value)
        self.consider(Offer(key, p, size_bytes, 0, "subresources", headers))

    def _consider_own(self, offer: Offer) -> float:
        """Queue a prefetch of a URL that this node, and not a peer, fetches from the origin.

        The URL must be likely enough to be requested, and both the site's prefetch budget and the
        client's rate limit must allow it. Returns the Unix time until which it need not be proposed
        again, or 0.
        """
        if offer.source not in self.outcomes:  # A peer has named an unknown source.
            return 0
        if self._cpu.is_saturated or not self._meets_price(offer):
            return 0
        if self.relay.find_owner(offer.key):
            return 0
        value = self._assess(offer)
        offer = offer._replace(p=value.gain * offer.p)
        if not (value.gain and self._meets_price(offer, is_cached=value.is_cached)):
            return value.until_s
        self._start_client_window()
        if self._unused_counts[offer.client] >= CLIENT_FETCHES_MAX:
            self._client_limited_count += 1
            return 0
        if (record := self.admission.try_charge(offer.key, offer.p)) is None:
            return 0
        if offer.client:
            self._unused_counts[offer.client] += 1
            record.on_saved = partial(self._discount_client, offer.client)
        self._keys.add(offer.key)
        job = PrefetchJob(offer, record, self.outcomes[offer.source], self)
        self.sender.prefetch(offer.key, job, offer.p, WAIT_S)
        return 0

    def _meets_price(self, offer: Offer, *, is_cached: bool = False) -> bool:
        if offer.is_listed:
            fills_unused_space = not (is_cached or self._has_been_full)
            return offer.p >= self.admission.compute_listed_p_min(
                offer.key, fills_unused_space=fills_unused_space
            )
        return self.admission.meets_price(offer.key, offer.p, offer.size_bytes)

    def _assess(self, offer: Offer) -> PrefetchValue:
        """Return what a prefetch would gain. The first two cases save a dry run in the engine."""
        now_s = self.get_now_s()
        if offer.key in self._keys:
            return PrefetchValue(now_s + STALE_HIT_S)
        if (stored := self._slab.acquire(offer.key, touch=False)) is not None:
            expires_s = 0 if stored.flags & native.VARIANTS else stored.expires
            stored.release()
            if expires_s > now_s and not self.fetcher.is_outdated(offer.key):
                return PrefetchValue(expires_s)
        return self.fetcher.assess_prefetch(offer.key, offer.headers, is_listed=offer.is_listed)

    def _start_client_window(self) -> None:
        if abs(self.get_now_s() - self._counted_s) >= to_real_s(CLIENT_WINDOW_S):
            self._counted_s = self.get_now_s()
            self._unused_counts.clear()

    def _discount_client(self, client: int) -> None:
        if self._unused_counts[client]:
            self._unused_counts[client] -= 1

    # -------------------------------------------------------------- results

    def record_result(self, job: PrefetchJob, result: FetchResult, duration_s: float) -> None:
        """Record whether a prefetch has stored its object, has failed or was not sent."""
        self._keys.discard(job.offer.key)
        if result.outcome == FetchOutcome.SKIPPED:
            job.record.payment.cancel()
            return
        job.record.payment.record_duration(duration_s)
        if result.outcome == FetchOutcome.FAILED:
            status = result.status
            reason = f"unusable response with status {status}" if status else "no response"
            _log.info("prefetch failed", extra={"reason": reason})
            job.outcomes.failed += 1
            return
        job.record.first_byte_s = result.first_byte_s
        was_awaited = bool(result.was_awaited)
        job.outcomes.record_response(job.record, result.body_bytes, was_waited_for=was_awaited)
        if not self.is_stopped:
            self._on_prefetched(job, result.handle)


@dataclass(frozen=True, slots=True)
class PrefetchJob:
    """Prefetch of an uncached object that clients are predicted to request."""

    offer: Offer
    record: PrefetchRecord
    outcomes: Outcomes
    scheduler: PrefetchScheduler

    def begin(self) -> asyncio.Future[FetchResult] | None:
        """Start fetching the object as a client would."""
        offer = self.offer
        if self.scheduler.is_stopped:
            return None
        return self.scheduler.fetcher.fetch(offer.key, offer.headers, is_listed=offer.is_listed)

    def end(self, result: FetchResult, duration_s: float) -> None:
        """Record how this background fetch has ended, and how long it has taken."""
        self.scheduler.record_result(self, result, duration_s)
