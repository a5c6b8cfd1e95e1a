"""Main loop of prefetch and refresh-ahead on one node.

It passes candidates through the budget and the queue, sends the background requests and records
their results. The decisions are made in `neuro.learning.prefetch.predictors`. Hits are counted in
bulk in native code.

In a cluster, only a key's owner prefetches it (`neuro.engine.cache.rendezvous_hash`), so the origin
gets one request. Other nodes pass it their candidates and hits (`owner_relay`), and fetch from it
on a miss.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
from math import ceil
from typing import TYPE_CHECKING, Final, Protocol

from neuro import native
from neuro.engine.background_fetches import FetchOutcome, FetchResult
from neuro.engine.cache.key import both_schemes
from neuro.engine.work_budget import Consumer, WorkBudget
from neuro.explain.query_parser import ExplainInvalid
from neuro.learning.ppo.observation import Action
from neuro.learning.prefetch.cached_links import CachedLinks
from neuro.learning.prefetch.early_hints import EarlyHints
from neuro.learning.prefetch.owner_relay import Offer, OwnerRelay
from neuro.learning.prefetch.predictor_thread import PredictorThread
from neuro.learning.prefetch.predictors.online_predictor import Candidate
from neuro.learning.prefetch.predictors.prefetch_budget import Budgets, Outcomes, PrefetchBudget
from neuro.learning.prefetch.predictors.prefetch_queue import PrefetchQueue, PrefetchRequest
from neuro.learning.prefetch.predictors.refresh_ahead import RefreshAhead
from neuro.learning.prefetch.purge_refetch import PurgeRefetch
from neuro.learning.prefetch.refresh_candidates import RefreshCandidates
from neuro.learning.prefetch.refresh_policy_feed import CLIENT_OBJECTS_MAX, RefreshPolicyFeed
from neuro.learning.prefetch.speculation_rules import SpeculationRules
from neuro.util.tasks import keep_running, sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.engine.access_log_feed import AccessFeed
    from neuro.engine.learned_values import LearnedValues
    from neuro.engine.settings import PredictionSettings, PrefetchParameters
    from neuro.engine.storage import ObjectStore
    from neuro.explain.query_parser import ExplainQuery
    from neuro.learning.prefetch.fetcher import PrefetchFetcher
    from neuro.learning.prefetch.predictors.prefetch_budget import Ledger, PrefetchRecord
    from neuro.learning.prefetch.predictors.refresh_ahead import DueRefresh
    from neuro.learning.prefetch.predictors.sequential_prefetch import SequencePredictor
    from neuro.learning.prefetch.predictors.successor_table import Access
    from neuro.telemetry.schemas.prediction import Forgotten, Prediction, Successor, Successors
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

SOURCES: Final = ("next", "model", "subresources", "sequences", "purged")
"""Sources of prefetch candidates. Peers send these names."""
TICK_S: Final = 0.25
TICK_S_MIN: Final = 0.02
"""Shortest tick interval when a log is replayed at high speed."""
TRACKED_AT_ONCE: Final = 256
"""New objects examined before yielding to the event loop, which takes about 1 ms."""
CONSIDERED_AT_ONCE: Final = 32
"""Candidates examined before yielding to the event loop. Each may need a cache lookup."""
RECONSIDER_S: Final = 10.0
"""Under load, a URL is considered once in this time. The likeliest are usually cached."""
NEXT_DEADLINE_S: Final = 10.0
"""Maximum queue time of a predicted request, after which the client has moved on."""
REFETCH_BACKLOG_MAX: Final = 8
"""Queue length from which purged pages are held back, so that they do not miss their deadline."""
SUBRESOURCE_PRIOR: Final = 0.9
SUBRESOURCE_PRIOR_WEIGHT: Final = 20
"""Weight, in observations, of the prior that browsers load a page's subresources."""
_MS_PER_S: Final = 1_000
_US_PER_S: Final = 1_000_000


class PrefetchScheduler:
    """Background service that runs a node's prefetches and refresh-ahead revalidations."""

    def __init__(
        self,
        settings: PredictionSettings,
        feed: AccessFeed,
        store: ObjectStore,
        fetcher: PrefetchFetcher,
        clock: Clock,
        learned: LearnedValues,
    ) -> None:
        self._learned = learned
        self._settings = settings
        self._feed = feed
        self._slab = store.slab
        self._fetcher = fetcher
        self._clock = clock
        self._hit_counters = native.RequestCountTable()
        self._demand_fetches = 0

        def add_budget(consumer: Consumer) -> WorkBudget:
            return feed.add_budget(WorkBudget(consumer, settings.config.time_scale))

        self._tracking_work = add_budget("refresh_ahead")
        self._candidate_work = add_budget("candidates")
        self._considered: set[str] = set()
        self._considered_s = 0.0
        self.relay = OwnerRelay(store.slab, self._hit_counters, add_budget("owner_hits"))
        self._objects = RefreshCandidates(store, self._hit_counters, self.relay)
        self._budget = PrefetchBudget()
        self._refresh_ahead = RefreshAhead(
            self._objects, self._budget, time_scale=settings.config.time_scale
        )
        self._refresh_ahead.is_covered = fetcher.can_serve_stale_after_expiry
        self._refresh_ahead.on_hit_count = learned.set_hit_count
        self.refresh_policy = self._refresh_ahead.policy
        self._policy_feed = RefreshPolicyFeed(
            self._refresh_ahead, store.slab, add_budget("refresh_policy")
        )
        self.relay.on_hits = self._count_peer_hits
        self._tick_s = max(TICK_S_MIN, TICK_S / settings.config.time_scale)
        self._outcomes = {source: Outcomes() for source in SOURCES}
        """The counters of each source of candidates."""
        self.refetch = PurgeRefetch(store.slab, clock)
        self.early_hints = EarlyHints(store.slab, fetcher, learned, settings.patterns.exclude or ())
        links = CachedLinks(store.slab, fetcher, add_budget("links"), clock)
        self.speculation = SpeculationRules(store.slab, feed, fetcher, links, clock)
        self._queue = PrefetchQueue(settings.config.time_scale)
        self._jobs: dict[bytes, Job] = {}
        self.worker: PredictorThread | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self.apply_settings(settings.parameters)

    def apply_settings(self, limits: PrefetchParameters) -> None:
        """Apply new prefetch thresholds, budgets and rate limits from the tuning policy."""
        self._budget.floor = limits.origin_cost
        self._budget.set_budgets(Budgets(limits.extra_requests, wasted_bytes=limits.wasted_bytes))
        self._budget.multipliers["refresh"] = limits.refresh_threshold
        self._budget.multipliers["prefetch"] = limits.prefetch_threshold
        self._queue.set_limits(limits.requests_per_s_max, limits.bytes_per_min_max)

    def set_ledger(self, ledger: Ledger) -> None:
        """Set the ledger that is notified of each admitted prefetch and its result."""
        self._budget.ledger = ledger

    def start(self) -> None:
        """Start the refresh-ahead loop and, if enabled, next-request prediction."""
        self._tasks.append(keep_running(self._run, "prefetch"))
        if self._settings.config.next_pages:
            self.worker = PredictorThread(self._settings, self._feed, self._slab)
            self.worker.pages.on_page_view = self.refetch.record_request
            self.worker.on_access = self.relay.pass_access
            self.relay.on_access = self.worker.record_remote
            self.speculation.table = self.worker.predictor.table
            self._tasks.append(keep_running(self._run_predictions, "predict"))

    async def stop(self) -> None:
        """Stop scheduling prefetches. Requests in flight are not cancelled. Idempotent."""
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        await self.relay.stop()
        if self.worker is not None:
            await asyncio.to_thread(self.worker.close)

    def describe(self) -> Prediction:
        """Return the prefetch counters, budgets, threshold and queue state as JSON data."""
        extra, growth, wasted = self._budget.fills
        state: Prediction = {
            "enabled": True,
            "threshold": round(self._budget.threshold, 3),
            "budgets": {
                "extra_requests": round(extra, 3),
                "origin_growth": round(growth, 3),
                "wasted_bytes": round(wasted, 3),
            },
            "refresh": {
                "followed": len(self._refresh_ahead),
                "changed_share": round(self._objects.changed_share, 3),
                **self._refresh_ahead.outcomes.describe(self.refresh_policy.outcomes),
                "probabilities": self._refresh_ahead.table.rows(),
            },
            "from_policy": {
                **self.refresh_policy.outcomes.describe(),
                "kept": self._refresh_ahead.actions[Action.KEEP],
                "evicted": self._refresh_ahead.actions[Action.EVICT],
            },
        }
        if self.worker is not None:
            state["next"] = {
                **self._outcomes["next"].describe(self._outcomes["model"]),
                **self.worker.report,
            }
            state["from_model"] = self._outcomes["model"].describe()
            state["requests"] = self.worker.count_requests()
            state["subresources"] = self._outcomes["subresources"].describe()
            state["sequences"] = self._outcomes["sequences"].describe()
            state["purged"] = self._outcomes["purged"].describe()
        state["hints"] = {"early": self._learned.count_early_hints(), **self.speculation.counts}
        return state | {"queue": self._queue.describe(self._now_s())}

    @property
    def hits_lost(self) -> int:
        """Number of misses that would have been hits if an object had not been fetched early."""
        return self._budget.hits_lost

    async def describe_successors(self, query: ExplainQuery) -> Successors | None:
        """Return the URLs that clients request after a given URL, with their cache state.

        Returns None if next-request prediction is disabled.
        """
        key = self._fetcher.make_key(query)
        if self.worker is None:
            return None
        url = key.decode("latin-1")
        successors: list[Successor] = []
        for each in self.worker.predictor.table.find_next_pages(url):
            is_missing = self._fetcher.needs_prefetch(each.url.encode("latin-1"))
            successors.append(
                {
                    "url": each.url,
                    "sessions": each.sessions,
                    "share": each.share,
                    "state": "missing" if is_missing else "stored",
                    "may_fetch": self.worker.pages.may_fetch(each.url),
                }
            )
        return {"url": url, "successors": successors}

    async def forget_urls(self, prefix: str) -> Forgotten | None:
        """Erase what was learned about a URL prefix, for both HTTP and HTTPS.

        Returns the number of URLs under `forgotten`, or None if prediction is disabled.
        """
        if self.worker is None:
            return None
        starts = both_schemes(prefix.encode("latin-1", "replace"))
        self.refetch.forget(tuple(starts))
        self.early_hints.forget(tuple(starts))
        counts = [await self.worker.forget_urls(start.decode("latin-1")) for start in starts]
        return {"forgotten": sum(counts)}

    async def forget_client(self, address: str) -> Forgotten | None:
        """Erase a client's session; for IPv6, that of its network.

        Returns the number of sessions under `forgotten`, or None if prediction is disabled.

        Raises:
            ExplainInvalid: `address` is not an IP address.
        """
        if self.worker is None:
            return None
        try:
            packed = ipaddress.ip_address(address).packed
        except ValueError as error:
            raise ExplainInvalid(f"invalid IP address `{address[:64]}`") from error
        return {"forgotten": int(await self.worker.forget_client(packed))}

    # ------------------------------------------------------------ the loops

    async def _run(self) -> None:
        subscription = self._feed.subscribe(pick=self._count_hits)
        try:
            while True:
                await sleep_until_tick(self._tick_s)
                await self._tick()
        finally:
            self._feed.unsubscribe(subscription)

    def _count_hits(self, block: bytes) -> bytes:
        self.relay.record_accesses(block)
        # Under load, only the most requested objects are tracked.
        requests_min = self._hit_counters.requests_min = round(1 / self._tracking_work.share)
        self._refresh_ahead.hits_min = requests_min if requests_min > 1 else 0
        self._hit_counters.count(block, self._tracking_work.get_client_quota(CLIENT_OBJECTS_MAX))
        self.speculation.record_prefetches(block)
        self._policy_feed.record(block, self._now_s())
        return b""

    def _count_peer_hits(self, handle: int, count: int) -> None:
        self._hit_counters.add(handle, count)
        self._refresh_ahead.record_requests(handle, count, 0, self._now_s())

    async def _tick(self) -> None:
        if not self._feed.is_sampling:
            self._feed.drain()
        self.relay.flush()
        self._refill_budget()
        for index, offer in enumerate(self.relay.pop_offers(), 1):
            self._consider_offer(offer)
            if index % CONSIDERED_AT_ONCE == 0:
                await asyncio.sleep(0)
        handles = self._hit_counters.take_new()
        self._tracking_work.take(len(handles))
        for index, handle in enumerate(handles, 1):
            if index % TRACKED_AT_ONCE == 0:
                await asyncio.sleep(0)
            self._refresh_ahead.track(handle, self._now_s())
        now_s = self._now_s()
        for due in self._refresh_ahead.pop_due(now_s):
            job = RefreshJob(due, self._refresh_ahead, self._objects)
            if due.tracked.record is not None:
                self._offer(job, due.key, due.tracked.record.p, due.deadline_s)
        if len(self._queue) < REFETCH_BACKLOG_MAX and (page := self.refetch.pop_due()):
            self._consider(0, Candidate(*page), "purged")
        begun, dropped = self._queue.pop_ready(now_s)
        for request in dropped:
            self._jobs.pop(request.key).cancel()
        for request in begun:
            self._begin(request)

    def _refill_budget(self) -> None:
        requests, size_bytes = self.relay.balance(*self._hit_counters.take_totals())
        before, self._demand_fetches = self._demand_fetches, self._learned.count_demand_fetches()
        self._budget.record_requests(requests, size_bytes, self._demand_fetches - before)

    async def _run_predictions(self) -> None:
        predictor = self.worker
        while predictor is not None:
            await sleep_until_tick(self._tick_s)
            candidates = await predictor.tick()
            subresources = predictor.pages.pop_new_subresources()
            if predictor.work.share < 1:
                candidates, subresources = self._select(candidates, subresources)
            for index, (client, candidate) in enumerate(candidates, 1):
                self._consider(client, candidate, "model" if candidate.is_from_model else "next")
                if index % CONSIDERED_AT_ONCE == 0:
                    await asyncio.sleep(0)
            for index, access in enumerate(predictor.pop_successors(), 1):
                self._consider_successor(access, predictor.pages.sequences)
                if index % CONSIDERED_AT_ONCE == 0:
                    await asyncio.sleep(0)
            for index, url in enumerate(subresources, 1):
                subresource = self._make_subresource(self._fetcher.normalize(url))
                self._consider(0, subresource, "subresources")
                if index % CONSIDERED_AT_ONCE == 0:
                    await asyncio.sleep(0)

    # ----------------------------------------------------------- candidates

    def _select(
        self, candidates: list[tuple[int, Candidate]], subresources: list[str]
    ) -> tuple[list[tuple[int, Candidate]], list[str]]:
        """Reduce a tick's candidates to the likeliest that were not considered recently."""
        considered, work = self._considered, self._candidate_work
        if abs(self._now_s() - self._considered_s) >= RECONSIDER_S:
            self._considered_s = self._now_s()
            considered.clear()
        ranked = {each[1].url: each for each in sorted(candidates, key=lambda each: each[1].p)}

        def select(urls: Iterable[str]) -> list[str]:
            new = [url for url in urls if url not in considered]
            del new[work.take(ceil(len(new) * work.share)) :]
            considered.update(new)
            return new

        likeliest = sorted(ranked, key=lambda url: -ranked[url][1].p)
        return [ranked[url] for url in select(likeliest)], select(dict.fromkeys(subresources))

    def _make_subresource(self, url: str) -> Candidate:
        """Build a subresource candidate whose probability is the usage rate observed so far."""
        used, wasted = self._outcomes["subresources"].used, self._outcomes["subresources"].wasted
        probability = (used + SUBRESOURCE_PRIOR * SUBRESOURCE_PRIOR_WEIGHT) / (
            used + wasted + SUBRESOURCE_PRIOR_WEIGHT
        )
        return Candidate(url, probability, round(self._budget.mean_bytes))

    def _consider_successor(self, access: Access, sequences: SequencePredictor) -> None:
        url = self._fetcher.normalize(access.url)
        if self._fetcher.needs_prefetch(url.encode("latin-1")):
            probability = sequences.expect(url, access.at_s, is_document=access.is_document)
            candidate = Candidate(url, probability, access.size_bytes)
            self._consider(access.client, candidate, "sequences")

    def _consider(self, client: int, candidate: Candidate, source: str) -> None:
        """Prefetch a candidate if that is worthwhile, or pass it to the peer that owns its key."""
        key, p, size_bytes = candidate.url.encode("latin-1"), candidate.p, candidate.size_bytes
        if not self._budget.meets_lowest_threshold(p, size_bytes):
            return
        offer = Offer(key, float(p), size_bytes, client, source)
        if (owner := self.relay.find_owner(key)) is None:
            self._consider_offer(offer)
        elif self._inspect(key, size_bytes)[0]:
            self.relay.pass_offer(owner, offer)

    def _consider_offer(self, offer: Offer) -> None:
        """Queue a prefetch of one of this node's keys if it meets the threshold."""
        outcomes = self._outcomes.get(offer.source)
        if outcomes and self._budget.meets_threshold(offer.p, offer.size_bytes, "prefetch"):
            is_needed, transfer_bytes = self._inspect(offer.key, offer.size_bytes)
            if is_needed:
                self._admit(offer.client, offer.key, offer.p, transfer_bytes, outcomes)

    def _inspect(self, key: bytes, size_bytes: int) -> tuple[bool, int]:
        """Return whether a prefetch would avoid a wait, and its expected transfer size."""
        is_fresh = False
        if (stored := self._slab.acquire(key, touch=False)) is not None:
            is_fresh = stored.expires > self._now_s() and not stored.flags & native.VARIANTS
            if stored.etag or stored.last_modified:  # The origin may return 304.
                size_bytes = round(size_bytes * self._objects.changed_share)
            stored.release()
        is_needed = not is_fresh and key not in self._jobs and self._fetcher.needs_prefetch(key)
        return is_needed, size_bytes

    def _admit(
        self, client: int, key: bytes, p: float, size_bytes: int, outcomes: Outcomes
    ) -> None:
        """Queue a prefetch if the budgets can pay for it."""
        record = self._budget.try_charge(p, size_bytes, 0)
        if record is not None:
            job = PrefetchJob(key, record, self._budget, outcomes)
            self._offer(job, key, p, self._now_s() + NEXT_DEADLINE_S, client)

    def _track_prefetched(self, job: PrefetchJob, handle: int, now_s: float) -> None:
        """Track a prefetched object until it is known whether a client has used it."""
        if not self._refresh_ahead.adopt(handle, job.record, job.outcomes, now_s):
            job.outcomes.record_end(job.record)
            self._budget.settle(job.record)
        elif self.worker is not None and (
            job.outcomes is self._outcomes["next"] or job.outcomes is self._outcomes["model"]
        ):
            # A client that requests the page will also need its subresources.
            self.worker.pages.read(handle, was_served=False)

    # ------------------------------------------------------------- requests

    def _now_s(self) -> float:
        return self._clock.wall_ms() / _MS_PER_S

    def _offer(self, job: Job, key: bytes, p: float, deadline_s: float, client: int = 0) -> None:
        origin = self._fetcher.find_origin(key)
        if origin is None or key in self._jobs or self.relay.find_owner(key):
            job.cancel()
            return
        self._jobs[key] = job
        rejected = self._queue.offer(
            PrefetchRequest(key, origin, p, deadline_s, client), self._now_s()
        )
        if rejected is not None:
            self._jobs.pop(rejected.key).cancel()

    def _begin(self, request: PrefetchRequest) -> None:
        if (result := self._jobs[request.key].begin(self._fetcher)) is None:
            self._end(request, FetchResult())
        else:
            result.add_done_callback(lambda done: self._end(request, done.result()))

    def _end(self, request: PrefetchRequest, result: FetchResult) -> None:
        job, now_s = self._jobs.pop(request.key), self._now_s()
        if result.outcome == FetchOutcome.SKIPPED:
            self._queue.cancel(request)
            job.cancel()
            return
        has_failed = result.outcome == FetchOutcome.FAILED
        if has_failed:
            reason = f"unusable response with status {result.status}"
            _log.info(
                "prefetch failed", extra={"reason": reason if result.status else "no response"}
            )
        self._queue.end(
            request,
            now_s,
            status=result.status,
            latency_s=result.first_byte_us / _US_PER_S,
            retry_after_s=result.retry_after_s if has_failed else 0,
            size_bytes=result.body_bytes,
        )
        job.end(result, now_s)
        if isinstance(job, PrefetchJob) and not has_failed:
            self._track_prefetched(job, result.handle, now_s)


# Jobs for the two kinds of background request.


class Job(Protocol):
    """An admitted background request: a refresh-ahead or a prefetch."""

    def begin(self, fetcher: PrefetchFetcher) -> asyncio.Future[FetchResult] | None:
        """Start the origin request. Returns None if that is not allowed."""
        ...

    def cancel(self) -> None:
        """Refund the budget of a request that was not sent."""
        ...

    def end(self, result: FetchResult, now_s: float, /) -> None:
        """Record the result of a request that was sent."""
        ...


class RefreshJob:
    """Background revalidation of a popular object that is about to expire."""

    def __init__(
        self, due: DueRefresh, refresh_ahead: RefreshAhead, objects: RefreshCandidates
    ) -> None:
        self._due = due
        self._refresh_ahead = refresh_ahead
        self._objects = objects

    def begin(self, fetcher: PrefetchFetcher) -> asyncio.Future[FetchResult] | None:
        """Start revalidating the object."""
        return fetcher.revalidate(self._due.key)

    def cancel(self) -> None:
        """Refund the refresh's budget and let the object expire normally."""
        self._refresh_ahead.record_cancelled(self._due)

    def end(self, result: FetchResult, now_s: float) -> None:
        """Record whether the refresh extended the object, replaced it or failed."""
        if result.outcome == FetchOutcome.FAILED:
            self._refresh_ahead.record_failed(self._due)
            return
        is_changed = result.outcome == FetchOutcome.STORED
        self._objects.record_revalidation(is_changed=is_changed)
        outcomes, record = self._due.outcomes, self._due.tracked.record
        outcomes.record_response(record, result.body_bytes, was_waited_for=bool(result.was_awaited))
        if result.handle != self._due.handle:  # A 304 with new headers also replaces the object.
            self._refresh_ahead.track(result.handle, now_s)
        else:
            self._refresh_ahead.record_refreshed(self._due, now_s)


class PrefetchJob:
    """Prefetch of an uncached object that clients are predicted to request."""

    def __init__(
        self, key: bytes, record: PrefetchRecord, budget: PrefetchBudget, outcomes: Outcomes
    ) -> None:
        self.record = record
        self._key = key
        self._budget = budget
        self.outcomes = outcomes

    def begin(self, fetcher: PrefetchFetcher) -> asyncio.Future[FetchResult] | None:
        """Start fetching the object as a client would."""
        return fetcher.fetch(self._key)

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
