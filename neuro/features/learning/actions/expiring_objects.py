"""Connects refresh-ahead, which revalidates popular objects before they expire, to the cache.

`neuro.features.learning.actions.expiry` makes the decisions. This module tells it which objects may
be refreshed and how many bytes that would transfer, and queues the refreshes. Hits are counted in
native code, off the request path.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi.records import FetchOutcome
from neuro.engine.cache.http_messages import NO_DIRECT_HIT, SOFT_PURGED, VARIANTS
from neuro.engine.cache.key import OBJECT_PREFIX, primary_of
from neuro.features.learning.actions.expiry import DueRefresh, ExpiryPolicy
from neuro.features.learning.actions.request_history import ObjectState
from neuro.features.learning.sessions.object_reader import is_page

if TYPE_CHECKING:
    from asyncio import Future
    from collections.abc import Callable, Iterator

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.engine.background_fetches import FetchResult
    from neuro.engine.cpu_budget import Load
    from neuro.engine.learned_values import LearnedValues
    from neuro.features.learning.actions.scheduler import PrefetchScheduler
    from neuro.features.learning.ppo.learner import Learner
    from neuro.features.learning.status.prediction import Refresh
    from neuro.native import Object, Slab

_NEVER: Final = NO_DIRECT_HIT | VARIANTS | SOFT_PURGED


class ExpiringObjects:
    """Gives refresh-ahead, which revalidates popular objects before they expire, the state and the
    hit count of each cached object, and queues the revalidations that it selects.
    """

    def __init__(
        self,
        slab: Slab,
        covers: Callable[[bytes, float], bool],
        scheduler: PrefetchScheduler,
        learned: LearnedValues,
        learner: Learner,
        find_load: Callable[[bytes], Load],
    ) -> None:
        self._slab, self._scheduler = slab, scheduler
        self._covers = covers
        self._relay, self._hit_counters = scheduler.relay, scheduler.hit_counters
        self.policy = ExpiryPolicy(
            self,
            scheduler.admission,
            learner,
            objects_max=scheduler.objects_max,
            is_covered=self._is_covered,
            on_hit_count=learned.set_hit_count,
            find_load=find_load,
        )

    def queue_due(self) -> Iterator[None]:
        """Start tracking the newly requested objects, and queue a revalidation for each popular one
        that is about to expire. Yields after each object, so that other work can run.
        """
        get_now_s = self._scheduler.get_now_s
        for handle in self._hit_counters.take_new():
            self.policy.track(handle, get_now_s())
            yield
        now_s = get_now_s()
        while self.policy.next_due_s <= now_s:
            if (due := self.policy.examine_next(get_now_s())) is not None:
                job = RefreshJob(due, self, self._scheduler.fetcher)
                self._scheduler.sender.prefetch(due.key, job, due.record.p, due.deadline_s - now_s)
            yield

    def record_result(self, due: DueRefresh, result: FetchResult, duration_s: float) -> None:
        """Record the result of revalidating an object ahead of its expiry: the TTL was extended,
        the object was replaced, the request failed, or it was not sent.
        """
        policy = self.policy
        now_s = self._scheduler.get_now_s()
        if result.outcome == FetchOutcome.SKIPPED:
            policy.record_cancelled(due)
            return
        due.record.payment.record_duration(duration_s)
        if result.outcome == FetchOutcome.FAILED:
            policy.record_failed(due)
            return
        self._scheduler.changed_share.add(1 if result.outcome == FetchOutcome.STORED else 0)
        due.record.first_byte_s = result.first_byte_s
        policy.record_latency(due.key, due.record.first_byte_s)
        policy.outcomes.record_response(
            due.record, result.body_bytes, was_waited_for=bool(result.was_awaited)
        )
        if result.handle != due.handle:  # A 304 with new headers also replaces the object.
            policy.track(result.handle, now_s)
        else:
            policy.record_refreshed(due, now_s)

    def describe(self) -> Refresh:
        """Return the statistics of revalidating objects before they expire, as JSON data.

        They include the learned probabilities that an expiring object is requested again.
        """
        return {
            "followed": len(self.policy),
            "changed_share": round(self._scheduler.changed_share.value, 3),
            **self.policy.outcomes.describe(),
            "probabilities": self.policy.table.rows(),
        }

    def inspect(self, handle: int) -> ObjectState | None:
        """Return the key, expiry time and revalidation cost of a cached object.

        Returns None if the object is gone, has been replaced or must not be revalidated in the
        background.
        """
        pinned = self._slab.pin(handle)
        if pinned is None:
            return None
        try:
            key = pinned.key
            current = self._slab.acquire(key, touch=False)
            if current is None:
                return None
            is_current = current.handle == handle
            current.release()
            return self._describe(pinned, key) if is_current else None
        finally:
            pinned.release()

    def pop_hits(self, handle: int) -> int:
        """Return and reset an object's hit count."""
        return self._hit_counters.take(handle)

    def get_requested_s(self, handle: int) -> float:
        """Return the Unix time of an object's last request, or 0 if it is not known."""
        return self._hit_counters.get_requested_s(handle)

    def retain(self, handle: int) -> None:
        """Keep the cache from evicting an object first just because it has expired. It then
        competes for space like a fresh object.
        """
        if (pinned := self._slab.pin(handle)) is not None:
            if pinned.state == "live":
                pinned.set_retained(True)
            pinned.release()

    def track(self, handle: int) -> bool:
        """Start counting an object's hits. Return False if the counter table is full."""
        return self._hit_counters.track(handle)

    def forget(self, handle: int) -> None:
        """Stop counting an object's hits."""
        self._hit_counters.forget(handle)

    def _is_covered(self, key: bytes) -> bool:
        """Whether an object would be served stale until one TTL after its expiry. No client would
        then wait for it, so it needs no early revalidation.
        """
        if (pinned := self._slab.acquire(key, touch=False)) is None:
            return False
        at_s = 2 * pinned.expires - pinned.born
        pinned.release()
        return self._covers(key, at_s)

    def _describe(self, pinned: Object, key: bytes) -> ObjectState | None:
        size_bytes, status = pinned.body_length, pinned.status
        if pinned.flags & _NEVER or key.startswith(OBJECT_PREFIX) or size_bytes is None:
            return None
        if status >= HTTPStatus.BAD_REQUEST or status == HTTPStatus.PARTIAL_CONTENT:
            return None
        if pinned.expires <= pinned.born or self._relay.find_owner(key):
            return None
        share = self._scheduler.changed_share.value if pinned.etag or pinned.last_modified else 1
        return ObjectState(
            key,
            pinned.expires,
            int(size_bytes * share),
            ttl_s=pinned.expires - pinned.born,
            grace_s=pinned.stale_while_revalidate_s,
            is_page=is_page(primary_of(key)),
        )


class RefreshJob(NamedTuple):
    """A background revalidation of a popular object that is about to expire, while it waits in its
    site's queue of origin requests.
    """

    due: DueRefresh
    objects: ExpiringObjects
    fetcher: BackgroundFetcher

    def begin(self) -> Future[FetchResult] | None:
        """Start revalidating the cached object. Returns None if its site does not allow that."""
        return self.fetcher.revalidate(self.due.key)

    def end(self, result: FetchResult, duration_s: float) -> None:
        """Record how the background revalidation has ended, and how long it has taken."""
        self.objects.record_result(self.due, result, duration_s)
