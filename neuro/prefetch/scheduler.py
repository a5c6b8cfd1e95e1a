"""Main loop of prefetch and refresh-ahead on one node.

It passes candidates through the budget and the queue, sends the background requests and records
their results. The decisions are made in `neuro.prefetch.predictors`. Hits are counted in bulk in
native code.

In a cluster, only a key's owner prefetches it (`neuro.cache.rendezvous_hash`), so the origin gets
one request. Other nodes fetch it from the owner on a miss.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
from typing import TYPE_CHECKING, Any, Final, Protocol

from neuro import native
from neuro.cache.key import both_schemes, primary_of
from neuro.prefetch.early_hints import HintCounts
from neuro.prefetch.predictor_thread import Forecast
from neuro.prefetch.predictors.predictor import Candidate
from neuro.prefetch.predictors.prefetch_budget import Budgets, Outcomes, Price
from neuro.prefetch.predictors.prefetch_queue import OwnFetches, Wanted
from neuro.prefetch.predictors.refresh_ahead import Lifetimes
from neuro.prefetch.refresh_candidates import StoredObjects
from neuro.proxy.background_request import OwnFetchRefused
from neuro.proxy.explain_request import ExplainInvalid
from neuro.proxy.fetch_result import Failed, Filling, Freshened, Sliced
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.clock import Clock
    from neuro.engine.access_events import AccessFeed
    from neuro.engine.settings import AheadTerms, PredictionSettings
    from neuro.prefetch.predictor_thread import Visit
    from neuro.prefetch.predictors.prefetch_budget import Copy, Ledger
    from neuro.prefetch.predictors.refresh_ahead import Due
    from neuro.prefetch.predictors.sequential_prefetch import Sequences
    from neuro.proxy.background_request import OwnRequest
    from neuro.proxy.explain_request import Question
    from neuro.proxy.fetch_result import FetchResult
    from neuro.proxy.prefetch_request import AheadFetcher, OnEnd
    from neuro.storage import ObjectStore

_log = logging.getLogger("neuro.edge")

TURN_S: Final = 0.25
TURN_S_MIN: Final = 0.02
"""Shortest tick interval when a log is replayed at high speed."""
MET_AT_ONCE: Final = 256
"""New objects examined before yielding to the event loop, which takes about 1 ms."""
CONSIDERED_AT_ONCE: Final = 32
"""Candidates examined before yielding to the event loop. Each may need a cache lookup."""
NEXT_DEADLINE_S: Final = 10.0
"""Maximum queue time of a predicted request, after which the client has moved on."""
LANDING_S: Final = 30.0
"""Maximum wait for a prefetched body after its headers have arrived."""
PART_CHANCE: Final = 0.9
PART_WEIGHT: Final = 20
"""Weight, in observations, of the prior that browsers load a page's subresources."""
_MS_PER_S: Final = 1_000
_OK: Final = 200


class Prediction:
    """Background service that runs a node's prefetches and refresh-ahead revalidations."""

    def __init__(
        self,
        settings: PredictionSettings,
        feed: AccessFeed,
        store: ObjectStore,
        fetcher: AheadFetcher,
        clock: Clock,
        is_owner: Callable[[bytes], bool],
    ) -> None:
        self._settings = settings
        self._feed = feed
        self._slab = store.slab
        self._fetcher = fetcher
        self._clock = clock
        self._is_owner = is_owner
        self._asked = native.AskedTable()
        self._objects = StoredObjects(store, self._asked)
        self._price = Price()
        self._lifetimes = Lifetimes(self._objects, self._price, pace=settings.config.time_scale)
        self._lifetimes.is_covered = fetcher.is_covered
        self._turn_s = max(TURN_S_MIN, TURN_S / settings.config.time_scale)
        self._next = Outcomes()
        self._parts = Outcomes()
        self._successors = Outcomes()
        self.hints = HintCounts()
        self._queue = OwnFetches(settings.config.time_scale)
        self._jobs: dict[bytes, Job] = {}
        self._landing: dict[bytes, tuple[NextJob, float]] = {}
        self.forecast: Forecast | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self.steer(settings.terms)

    def steer(self, terms: AheadTerms) -> None:
        """Apply new prefetch thresholds, budgets and rate limits from the tuning policy."""
        # An object of mean size is admitted at twice the break-even odds, because a candidate is
        # offered again when it becomes likelier (docs/development/internals/learned-policy.md).
        self._price.floor = terms.price
        self._price.set_budgets(Budgets(terms.extra_requests, wasted_bytes=terms.wasted_bytes))
        self._price.cautions["refresh"] = terms.refresh_threshold
        self._price.cautions["prefetch"] = terms.prefetch_threshold
        self._queue.limit(terms.requests_per_s_max, terms.bytes_per_min_max)

    def find_rate(self, key: bytes) -> float:
        """Return a key's requests per second in the lifetime that just ended, or 0 if unknown."""
        return self._lifetimes.find_rate(key, self._now_s())

    def keep_account(self, ledger: Ledger) -> None:
        """Set the ledger that is notified of each admitted prefetch and its result."""
        self._price.ledger = ledger

    def count(self) -> tuple[Outcomes, tuple[Outcomes, ...], float]:
        """Return the refresh counters, the prefetch counters by kind and the lowest budget fill."""
        foreseen = self._next, self._parts, self._successors
        return self._lifetimes.outcomes, foreseen, min(self._price.fills)

    def start(self) -> None:
        """Start the refresh-ahead loop and, if enabled, next-request prediction."""
        self._tasks.append(keep_running(self._run, "prefetch"))
        if self._settings.config.next_pages:
            self.forecast = Forecast(self._settings, self._feed, self._slab)
            self._tasks.append(keep_running(self._foresee, "predict"))

    async def stop(self) -> None:
        """Stop scheduling prefetches. Requests in flight are not cancelled. Idempotent."""
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        if self.forecast is not None:
            await asyncio.to_thread(self.forecast.close)

    def describe(self) -> dict[str, Any]:
        """Return the prefetch counters, budgets, threshold and queue state as JSON data."""
        extra, growth, wasted = self._price.fills
        state: dict[str, Any] = {
            "threshold": round(self._price.value, 3),
            "budgets": {
                "extra_requests": round(extra, 3),
                "origin_growth": round(growth, 3),
                "wasted_bytes": round(wasted, 3),
            },
            "refresh": {
                "followed": len(self._lifetimes),
                "changed_share": round(self._objects.changed_share, 3),
                **self._lifetimes.outcomes.describe(),
                "probabilities": self._lifetimes.table.rows(),
            },
        }
        if self.forecast is not None:
            state["next"] = {**self._next.describe(), **self.forecast.report}
            state["requests"] = self.forecast.count_requests()
            state["subresources"] = self._parts.describe()
            state["sequences"] = self._successors.describe()
            state["hints"] = self.hints.describe()
        return state | {"queue": self._queue.describe(self._now_s())}

    async def foresee(self, question: Question) -> dict[str, Any] | None:
        """Return the URLs that clients request after a given URL, with their cache state.

        Returns None if next-request prediction is disabled.
        """
        key = self._fetcher.make_key(question)
        if self.forecast is None:
            return None
        url = key.decode("latin-1")
        followers = await self.forecast.find_followers(url)
        for follower in followers:
            is_missing = self._fetcher.is_missing(follower["url"].encode("latin-1"))
            follower["state"] = "missing" if is_missing else "stored"
            follower["may_fetch"] = self.forecast.pages.may_fetch(follower["url"])
        return {"url": url, "successors": followers}

    async def forget_urls(self, prefix: str) -> dict[str, Any] | None:
        """Erase what was learned about a URL prefix, for both HTTP and HTTPS.

        Returns the number of URLs under `forgotten`, or None if prediction is disabled.
        """
        if self.forecast is None:
            return None
        starts = both_schemes(prefix.encode("latin-1", "replace"))
        counts = [await self.forecast.forget_urls(start.decode("latin-1")) for start in starts]
        return {"forgotten": sum(counts)}

    async def forget_client(self, address: str) -> dict[str, Any] | None:
        """Erase a client's session; for IPv6, that of its network.

        Returns the number of sessions under `forgotten`, or None if prediction is disabled.

        Raises:
            ExplainInvalid: `address` is not an IP address.
        """
        if self.forecast is None:
            return None
        try:
            packed = ipaddress.ip_address(address).packed
        except ValueError as error:
            raise ExplainInvalid(f"invalid IP address `{address[:64]}`") from error
        return {"forgotten": int(await self.forecast.forget_client(packed))}

    # ------------------------------------------------------------ the loops

    async def _run(self) -> None:
        subscription = self._feed.subscribe(pick=self._count)
        try:
            while True:
                await asyncio.sleep(self._turn_s)
                await self._take_turn()
        finally:
            self._feed.unsubscribe(subscription)

    def _count(self, block: bytes) -> bytes:
        self._asked.count(block)
        return b""

    async def _take_turn(self) -> None:
        count, size_bytes, misses = self._asked.take_totals()
        self._price.note_requests(count, size_bytes, misses)
        for index, handle in enumerate(self._asked.take_new(), 1):
            if index % MET_AT_ONCE == 0:
                await asyncio.sleep(0)
            self._lifetimes.meet(handle, self._now_s())
        now_s = self._now_s()
        self._land(now_s)
        for due in self._lifetimes.take_due(now_s):
            job = RefreshJob(due, self._lifetimes, self._objects)
            if due.followed.copy is not None:
                self._offer(job, due.key, due.followed.copy.p, due.followed.life.expires_s)
        begun, given_up = self._queue.take(now_s)
        for wanted in given_up:
            self._jobs.pop(wanted.key).cancel()
        for wanted in begun:
            self._begin(wanted)

    async def _foresee(self) -> None:
        forecast = self.forecast
        while forecast is not None:
            await asyncio.sleep(self._turn_s)
            for index, (client, candidate) in enumerate(await forecast.take_turn(), 1):
                if forecast.pages.may_fetch(candidate.url):
                    self._consider(client, candidate, self._next)
                if index % CONSIDERED_AT_ONCE == 0:
                    await asyncio.sleep(0)
            for index, visit in enumerate(forecast.take_successors(), 1):
                self._consider_successor(visit, forecast.pages.sequences)
                if index % CONSIDERED_AT_ONCE == 0:
                    await asyncio.sleep(0)
            for index, url in enumerate(forecast.pages.take_new_parts(), 1):
                part = self._make_part(self._fetcher.normalise(url))
                self._consider(0, part, self._parts)
                if index % CONSIDERED_AT_ONCE == 0:
                    await asyncio.sleep(0)

    # ----------------------------------------------------------- candidates

    def _make_part(self, url: str) -> Candidate:
        """Build a subresource candidate whose probability is the usage rate observed so far."""
        used, wasted = self._parts.used, self._parts.wasted
        chance = (used + PART_CHANCE * PART_WEIGHT) / (used + wasted + PART_WEIGHT)
        return Candidate(url, chance, round(self._price.mean_bytes), "links")

    def _consider_successor(self, visit: Visit, sequences: Sequences) -> None:
        url = self._fetcher.normalise(visit.url)
        if self._fetcher.is_missing(url.encode("latin-1")):
            chance = sequences.expect(url, visit.at_s, is_document=visit.is_document)
            candidate = Candidate(url, chance, visit.size_bytes, "sequences")
            self._consider(visit.client, candidate, self._successors)

    def _consider(self, client: int, candidate: Candidate, account: Outcomes) -> None:
        """Queue a prefetch if the candidate is not cached and the budget admits it."""
        key, p = candidate.url.encode("latin-1"), candidate.p
        if not self._price.is_worth(p, candidate.size_bytes, "prefetch") or key in self._jobs:
            return
        now_s, size_bytes = self._now_s(), candidate.size_bytes
        stored = self._slab.acquire(key, touch=False)
        if stored is not None:
            is_fresh = stored.expires > now_s and not stored.flags & native.VARIANTS
            if stored.etag or stored.last_modified:  # The origin may return 304.
                size_bytes = round(size_bytes * self._objects.changed_share)
            stored.release()
            if is_fresh:
                return
        if not self._fetcher.is_missing(key):
            return
        copy = self._price.buy(p, size_bytes, 0, "prefetch")
        if copy is not None:
            job = NextJob(key, copy, self._price, account)
            self._offer(job, key, p, now_s + NEXT_DEADLINE_S, client)

    def _land(self, now_s: float) -> None:
        """Start tracking the prefetched objects whose bodies have arrived."""
        for key, (job, until_s) in list(self._landing.items()):
            stored = self._slab.acquire(key, touch=False)
            handle = 0
            if stored is not None:
                handle = stored.handle if stored.expires > now_s else 0
                stored.release()
            if not handle and now_s < until_s:
                continue
            del self._landing[key]
            if not self._lifetimes.adopt(handle, job.copy, job.outcomes, now_s):
                job.outcomes.note_end(job.copy)
                self._price.settle(job.copy)
            elif self.forecast is not None and job.outcomes is self._next:
                # A client that requests the page will also need its subresources.
                self.forecast.pages.read(handle, is_given=False)

    # ------------------------------------------------------------- requests

    def _now_s(self) -> float:
        return self._clock.wall_ms() / _MS_PER_S

    def _offer(self, job: Job, key: bytes, p: float, deadline_s: float, client: int = 0) -> None:
        origin = self._fetcher.find_origin(key)
        if origin is None or key in self._jobs or not self._is_owner(primary_of(key)):
            job.cancel()
            return
        self._jobs[key] = job
        refused = self._queue.offer(Wanted(key, origin, p, deadline_s, client), self._now_s())
        if refused is not None:
            self._jobs.pop(refused.key).cancel()

    def _begin(self, wanted: Wanted) -> None:
        def end(own: OwnRequest, result: FetchResult | None) -> None:
            self._end(wanted, own, result)

        if not self._jobs[wanted.key].begin(self._fetcher, end):
            self._queue.cancel(wanted)
            self._jobs.pop(wanted.key).cancel()

    def _end(self, wanted: Wanted, own: OwnRequest, result: FetchResult | None) -> None:
        job, now_s = self._jobs.pop(wanted.key), self._now_s()
        status, retry_after_s = _OK if result is not None else 0, 0
        if isinstance(result, Failed):
            _log.info("prefetch failed", extra={"reason": str(result.error)})
            refused = result.error if isinstance(result.error, OwnFetchRefused) else None
            status = 0 if refused is None else refused.status
            retry_after_s = 0 if refused is None else refused.retry_after_s
        self._queue.end(
            wanted,
            now_s,
            status=status,
            taken_s=own.taken_ms / _MS_PER_S,
            retry_after_s=retry_after_s,
            size_bytes=measure(result) or 0,
        )
        job.end(own, result, now_s)
        if isinstance(job, NextJob) and job.landed_as:
            self._landing[job.landed_as] = (job, now_s + LANDING_S)


# Jobs for the two kinds of background request.


class Job(Protocol):
    """An admitted background request: a refresh-ahead or a prefetch."""

    def begin(self, fetcher: AheadFetcher, on_end: OnEnd) -> bool:
        """Start the origin request. Return False if there is nothing to fetch."""
        ...

    def cancel(self) -> None:
        """Refund the budget of a request that was not sent."""
        ...

    def end(self, own: OwnRequest, result: FetchResult | None, now_s: float, /) -> None:
        """Record the result of the origin request; None means that there was no response."""
        ...


class RefreshJob:
    """Background revalidation of a popular object that is about to expire."""

    def __init__(self, due: Due, lifetimes: Lifetimes, objects: StoredObjects) -> None:
        self._due = due
        self._lifetimes = lifetimes
        self._objects = objects

    def begin(self, fetcher: AheadFetcher, on_end: OnEnd) -> bool:
        """Start revalidating the object. Return False if no request was started."""
        return fetcher.renew(self._due.key, on_end)

    def cancel(self) -> None:
        """Refund the refresh's budget and let the object expire normally."""
        self._lifetimes.cancelled(self._due)

    def end(self, own: OwnRequest, result: FetchResult | None, now_s: float) -> None:
        """Record whether the refresh extended the object, replaced it or failed."""
        size_bytes = measure(result)
        if size_bytes is None:
            self._lifetimes.failed(self._due)
            return
        is_changed = not isinstance(result, Freshened)
        self._objects.note_renewal(is_changed=is_changed)
        outcomes, copy = self._lifetimes.outcomes, self._due.followed.copy
        outcomes.note_answer(copy, size_bytes, was_waited_for=own.waited > 0)
        if not is_changed:
            self._lifetimes.renewed(self._due, now_s)


class NextJob:
    """Prefetch of an uncached object that clients are predicted to request."""

    def __init__(self, key: bytes, copy: Copy, price: Price, outcomes: Outcomes) -> None:
        self.copy = copy
        self.landed_as = b""
        """Cache key under which the response is being stored, or empty if it is not."""
        self._key = key
        self._price = price
        self.outcomes = outcomes

    def begin(self, fetcher: AheadFetcher, on_end: OnEnd) -> bool:
        """Start fetching the object as a client would. Return False if no request was started."""
        return fetcher.fetch(self._key, on_end)

    def cancel(self) -> None:
        """Refund the budget of a prefetch that was not sent."""
        self._price.cancel(self.copy)

    def end(self, own: OwnRequest, result: FetchResult | None, _: float) -> None:
        """Record the prefetch's result, and settle its cost at once if nothing is stored."""
        size_bytes = measure(result)
        if size_bytes is None:
            self.outcomes.failed += 1
            self._price.settle(self.copy)
            return
        self.outcomes.note_answer(self.copy, size_bytes, was_waited_for=own.waited > 0)
        if isinstance(result, Filling):
            self.landed_as = result.run.stored.key
        elif isinstance(result, Freshened):
            self.landed_as = result.stored.key
        else:
            self._price.settle(self.copy)


def measure(result: FetchResult | None) -> int | None:
    """Return the body bytes that a fetch transferred: 0 for a 304, None if it was unusable."""
    if isinstance(result, Freshened):
        return 0
    if isinstance(result, Filling):
        return result.run.stored.body_length or 0
    if isinstance(result, Sliced):
        return result.found.stored.meta.slice_bytes
    return None
