"""Origin prefetch on one node.

The scheduler passes candidates through the budget and the queue, sends the background requests and
records their results. Hits are counted in bulk in native code.

In a cluster, only a key's owner prefetches it (`neuro.engine.cache.rendezvous_hash`), so the origin
gets one request. Other nodes pass it their candidates and hits (`owner_relay`), and fetch from it
on a miss.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from neuro import native
from neuro.engine.background_fetches import FetchOutcome, FetchResult
from neuro.features.learning.actions.owner_relay import Offer, OwnerRelay
from neuro.features.learning.actions.prefetch_budget import Outcomes, PrefetchBudget
from neuro.features.learning.actions.prefetch_queue import PrefetchQueue, PrefetchRequest
from neuro.features.learning.sessions import object_reader
from neuro.util.service import Service
from neuro.util.tasks import run_in_slices

if TYPE_CHECKING:
    import asyncio
    from collections.abc import AsyncIterator, Callable, Iterator

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.peers.service import PeerService
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.engine.http.headers import Headers
    from neuro.engine.learned_values import LearnedValues
    from neuro.engine.settings import PredictionSettings, PrefetchParameters
    from neuro.engine.storage import ObjectStore
    from neuro.features.learning.actions.owner_relay import RemoteRequest
    from neuro.features.learning.actions.prefetch_budget import PrefetchRecord
    from neuro.features.learning.status.prediction import Prediction
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

SOURCES: Final = ("next", "model", "subresources", "sequences", "purged")
"""Sources of prefetch candidates. Peers send these names."""
TRACKED_OBJECT_BYTES: Final = 2_048
"""Bytes of the prediction tables for each object that refresh-ahead may track."""
CLIENT_OBJECTS_MAX: Final = 512
SCARCE_CLIENT_OBJECTS_MAX: Final = 16
"""Objects that one client can add to refresh-ahead in a block of access records, with and without
spare CPU budget.
"""
NEXT_DEADLINE_S: Final = 10.0
"""Maximum queue time of a predicted request, after which the client has moved on."""
RECONSIDER_S: Final = 2.0
"""Time for which a candidate is not considered again after it was queued or passed on."""
PURGED_DEADLINE_S: Final = 120.0
SUBRESOURCE_PRIOR: Final = 0.9
SUBRESOURCE_PRIOR_WEIGHT: Final = 20
"""Weight, in observations, of the prior that browsers load a page's subresources."""
_COUNTERS_PER_OBJECT: Final = 4
_CHANGED_START: Final = 0.25
_CHANGED_WEIGHT: Final = 0.02
_MS_PER_S: Final = 1_000
_US_PER_S: Final = 1_000_000


class PrefetchScheduler(Service):
    """Admits, queues and sends a node's prefetches."""

    def __init__(
        self,
        settings: PredictionSettings,
        store: ObjectStore,
        fetcher: BackgroundFetcher,
        cpu: CpuBudget,
        clock: Clock,
        learned: LearnedValues,
        *,
        peers: PeerService | None,
        on_prefetched: Callable[[PrefetchJob, int], None],
        on_remote_request: Callable[[RemoteRequest], None],
    ) -> None:
        """Create the scheduler.

        Args:
            on_prefetched: Receives each job that has stored an object, with the object's handle. It
                must settle the job's record.
            on_remote_request: Receives each request that a peer has learned from.
        """
        self.objects_max = settings.table_bytes // TRACKED_OBJECT_BYTES
        self.changed_share = _CHANGED_START
        """Moving average of the fraction of revalidations that transferred the body again."""
        self.outcomes = {source: Outcomes() for source in SOURCES}
        self._on_prefetched = on_prefetched
        self._learned = learned
        self._slab = store.slab
        self._fetcher = fetcher
        self._cpu = cpu
        self._clock = clock
        self.hit_counters = native.RequestCountTable(_COUNTERS_PER_OBJECT * self.objects_max)
        self._demand_fetches = 0
        self.relay = OwnerRelay(store.slab, self.hit_counters, cpu, peers, on_remote_request)
        self.budget = PrefetchBudget()
        self.queue = PrefetchQueue()
        self._jobs: dict[bytes, Job] = {}
        self._is_stopped = False
        self.apply_settings(settings.parameters)

    def apply_settings(self, limits: PrefetchParameters) -> None:
        """Apply new prefetch budgets and rate limits."""
        self.budget.configure(limits)
        self.queue.set_limits(limits.requests_per_s_max, limits.bytes_per_min_max)

    def limit_growth(self, table_bytes: int) -> None:
        """Let the hit counters grow only as far as a smaller size of the tables requires."""
        objects_max = table_bytes // TRACKED_OBJECT_BYTES
        self.hit_counters.growth_slots_max = _COUNTERS_PER_OBJECT * objects_max

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self.relay:
            yield
            self._is_stopped = True  # Requests in flight are not canceled.

    def describe(self) -> Prediction:
        """Return the budgets, the threshold and the queue as JSON data."""
        extra, growth, wasted = self.budget.fills
        return {
            "enabled": True,
            "threshold": round(self.budget.threshold, 3),
            "hits_lost": self.hits_lost,
            "budgets": {
                "extra_requests": round(extra, 3),
                "origin_growth": round(growth, 3),
                "wasted_bytes": round(wasted, 3),
            },
            "queue": self.queue.describe(self._now_s()),
        }

    @property
    def hits_lost(self) -> int:
        """Number of misses that would have been hits if an object had not been fetched early."""
        return self.budget.hits_lost

    @property
    def probability_min(self) -> float:
        """The probability below which no node would admit a candidate, however small it is."""
        return self.budget.compute_probability_min(is_for_peers=self.relay.has_peers)

    @property
    def is_pending(self) -> bool:
        """Whether `tick` has work even without new requests."""
        return bool(self._jobs) or self.relay.is_pending

    def record_revalidation(self, *, is_changed: bool) -> None:
        """Update the estimate of how often a revalidation finds that the object has changed."""
        sample = 1.0 if is_changed else 0.0
        self.changed_share += (sample - self.changed_share) * _CHANGED_WEIGHT

    def record_accesses(self, block: bytes) -> None:
        """Count the requests in a block of access records, for refresh-ahead and the budgets."""
        allowance = self._cpu.get_allowance()
        # In overload, only the most requested objects are tracked.
        requests_min = max(round(1 / allowance.share), 2 if self._cpu.is_reduced else 1)
        self.hit_counters.requests_min = min(requests_min, 1 << 16)
        objects_max = CLIENT_OBJECTS_MAX if allowance.has_spare else SCARCE_CLIENT_OBJECTS_MAX
        self.hit_counters.count(block, native.ClientQuota(objects_max))
        self.relay.record_accesses(block)

    async def tick(self) -> None:
        """Refill the budgets, admit the offers of peers and start requests."""
        await run_in_slices(self._tick_in_steps(), self._cpu)

    def _tick_in_steps(self) -> Iterator[None]:
        yield from self.relay.flush()
        self._refill_budget()
        for offer in self.relay.pop_offers():
            self._consider_own(offer)
            yield
        self.start_ready()

    # ----------------------------------------------------------- candidates

    def consider(self, offer: Offer) -> float:
        """Prefetch a candidate if that is worthwhile, or pass it to the peer that owns its key.

        Returns:
            The Unix time until which the same candidate need not be offered again, or 0.
        """
        if not self.budget.meets_lowest_threshold(offer.p, offer.size_bytes):
            return 0
        if (owner := self.relay.find_owner(offer.key)) is None:
            return self._consider_own(offer)
        until_s, _ = self._inspect(offer)
        if until_s:
            return until_s
        self.relay.pass_offer(owner, offer)
        return 0

    def consider_subresource(self, key: bytes, headers: Headers) -> None:
        """Consider a URL that a page loads. Its probability is the usage rate observed so far."""
        outcomes = self.outcomes["subresources"]
        used = outcomes.used + SUBRESOURCE_PRIOR * SUBRESOURCE_PRIOR_WEIGHT
        observed = outcomes.used + outcomes.wasted + SUBRESOURCE_PRIOR_WEIGHT
        p = used / observed
        self.consider(Offer(key, p, round(self.budget.mean_bytes), 0, "subresources", headers))

    def _consider_own(self, offer: Offer) -> float:
        """Queue a prefetch of one of this node's keys if it meets the threshold."""
        outcomes = self.outcomes.get(offer.source)
        if not outcomes:  # A peer has named an unknown source.
            return 0
        is_page = object_reader.is_page(offer.key)
        if not self.budget.meets_threshold(offer.p, offer.size_bytes, "prefetch", is_page=is_page):
            return 0
        until_s, transfer_bytes = self._inspect(offer)
        if until_s:
            return until_s
        record = self.budget.try_charge(offer.p, transfer_bytes, 0, "prefetch", is_page=is_page)
        if record is None:
            return 0
        job = PrefetchJob(offer, record, self.budget, outcomes)
        wait_s = PURGED_DEADLINE_S if offer.source == "purged" else NEXT_DEADLINE_S
        self.enqueue(job, offer.key, offer.p, self._now_s() + wait_s, offer.client)
        return 0

    def _inspect(self, offer: Offer) -> tuple[float, int]:
        """Return until when a prefetch would avoid no wait or else 0, and its transfer size."""
        size_bytes = offer.size_bytes
        now_s = self._now_s()
        if offer.key in self._jobs:
            return now_s + RECONSIDER_S, size_bytes
        if (stored := self._slab.acquire(offer.key, touch=False)) is not None:
            expires_s = 0 if stored.flags & native.VARIANTS else stored.expires
            if stored.etag or stored.last_modified:  # The origin may return 304.
                size_bytes = round(size_bytes * self.changed_share)
            stored.release()
            if expires_s > now_s:
                return expires_s, size_bytes
        return self._fetcher.find_covered_s(offer.key, offer.headers), size_bytes

    # ------------------------------------------------------------- requests

    def _refill_budget(self) -> None:
        served_requests, served_bytes = self.hit_counters.take_totals()
        requests, size_bytes = self.relay.balance(served_requests, served_bytes)
        demand_fetches = self._learned.count_demand_fetches()
        misses = demand_fetches - self._demand_fetches
        self._demand_fetches = demand_fetches
        self.queue.record_client_requests(requests, self._now_s())
        self.budget.record_requests(requests, size_bytes, misses, self._now_s())

    def _now_s(self) -> float:
        return self._clock.wall_ms() / _MS_PER_S

    def enqueue(self, job: Job, key: bytes, p: float, deadline_s: float, client: int = 0) -> None:
        """Queue an admitted request by its probability of use, or cancel it."""
        origin = self._fetcher.find_origin(key)
        if origin is None or key in self._jobs or self.relay.find_owner(key):
            job.cancel()
            return
        self._jobs[key] = job
        request = PrefetchRequest(key, origin, p, deadline_s, client)
        rejected = self.queue.offer(request, self._now_s())
        if rejected is not None:
            self._jobs.pop(rejected.key).cancel()

    def start_ready(self) -> None:
        """Start the queued requests that the limits allow now."""
        begun, dropped = self.queue.pop_ready(self._now_s())
        for request in dropped:
            self._jobs.pop(request.key).cancel()
        for request in begun:
            result = self._jobs[request.key].begin(self._fetcher)
            if result is None:
                self._end(request, FetchResult())
            else:
                result.add_done_callback(partial(self._on_done, request))

    def _on_done(self, request: PrefetchRequest, done: asyncio.Future[FetchResult]) -> None:
        with self._cpu:
            result = done.result()
            self._end(request, result)
            # Requests start in groups, because each group costs a pass over the queue.
            was_sent = result.outcome != FetchOutcome.SKIPPED
            if was_sent and not self._is_stopped and self.queue.has_room(request.origin):
                self.start_ready()

    def _end(self, request: PrefetchRequest, result: FetchResult) -> None:
        job = self._jobs.pop(request.key)
        now_s = self._now_s()
        if result.outcome == FetchOutcome.SKIPPED:
            self.queue.cancel(request)
            job.cancel()
            return
        has_failed = result.outcome == FetchOutcome.FAILED
        if has_failed:
            status = result.status
            reason = f"unusable response with status {status}" if status else "no response"
            _log.info("prefetch failed", extra={"reason": reason})
        self.queue.end(
            request,
            now_s,
            status=result.status,
            latency_s=result.first_byte_us / _US_PER_S,
            retry_after_s=result.retry_after_s if has_failed else 0,
            size_bytes=result.body_bytes,
        )
        job.end(result, now_s)
        if isinstance(job, PrefetchJob) and not has_failed:
            self._on_prefetched(job, result.handle)


class Job(Protocol):
    """An admitted background request: a refresh-ahead or a prefetch."""

    def begin(self, fetcher: BackgroundFetcher) -> asyncio.Future[FetchResult] | None:
        """Start the origin request. Returns None if that is not allowed."""
        ...

    def cancel(self) -> None:
        """Refund the budget of a request that was not sent."""
        ...

    def end(self, result: FetchResult, now_s: float, /) -> None:
        """Record the result of a request that was sent."""
        ...


class PrefetchJob:
    """Prefetch of an uncached object that clients are predicted to request."""

    def __init__(
        self, offer: Offer, record: PrefetchRecord, budget: PrefetchBudget, outcomes: Outcomes
    ) -> None:
        self.record = record
        self.offer = offer
        self._budget = budget
        self.outcomes = outcomes

    def begin(self, fetcher: BackgroundFetcher) -> asyncio.Future[FetchResult] | None:
        """Start fetching the object as a client would."""
        return fetcher.fetch(self.offer.key, self.offer.headers)

    def cancel(self) -> None:
        """Refund the budget of a prefetch that was not sent."""
        self._budget.cancel(self.record)

    def end(self, result: FetchResult, _: float) -> None:
        """Count the result of the prefetch's origin request.

        If nothing is stored, no client can benefit, so the full cost is charged to the budget at
        once.
        """
        if result.outcome == FetchOutcome.FAILED:
            self.outcomes.failed += 1
            self._budget.settle(self.record)
            return
        self.outcomes.record_response(
            self.record, result.body_bytes, was_waited_for=bool(result.was_awaited)
        )
