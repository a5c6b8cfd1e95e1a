"""The queue of a site's background requests. This module does no I/O and has no clock.

A request's reason decides its priority, and how much of the budget it must leave to others. Work
that clients can cause leaves the most, so no flood of requests can stop the probes.
"""

from __future__ import annotations

import heapq
from dataclasses import dataclass, field
from enum import IntEnum, auto
from math import inf
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from asyncio import Future
    from collections.abc import Callable, Iterable

    from neuro.engine.background_fetches import FetchResult
    from neuro.features.freshness.sending.accounts import Cause
    from neuro.features.freshness.sending.budget import OriginBudget


class Reason(IntEnum):
    """Why a request is sent, most urgent first."""

    PROBE = auto()
    """It shows whether the site has changed, or which regions of a page differ at random."""
    NAMED = auto()
    """The page is outdated or in a sample of `site_wide`, or its last check has failed."""
    OPENED = auto()
    """A logged-in user has opened the page after a hint."""
    VIEWED = auto()
    """A visitor has got a copy that may be outdated."""
    SWEEP = auto()
    REQUIRED = auto()
    """The page has no copy, or one that will soon be too old to be served."""
    UNLISTED = auto()
    """A sweep has made a page outdated that the site does not list."""
    ROUTINE = auto()
    """The page's own interval has passed."""
    WARM = auto()
    """The operator has named the URL. No budget applies."""
    PREFETCH = auto()
    """A client will probably request an object that is missing or about to expire."""


PROBE_RESERVE: Final = 0.02
"""The share of the budget that only probes may spend."""
EDITOR_RESERVE: Final = 0.15
"""The share of the budget that checks of pages opened by logged-in users leave unspent. Any client
can forge a session, and must not be able to spend what changes of the sitemap need.
"""
PREFETCH_RESERVE: Final = 0.5
"""The share of a day's savings that prefetches leave unspent."""
LARGE_SITE_RESERVE: Final = 0.6
"""On a site that is too large for its income to keep all pages cached, fetches of missing pages
leave this share of the budget unspent. Sweeps after a change can then still be paid.
"""
OPTIONAL_RESERVE: Final = 0.8
"""The share of the budget that optional checks leave unspent. It is high, so that even after one
account of sweeps has been spent, enough is left for the others.
"""
OPTIONAL: Final = (Reason.VIEWED, Reason.UNLISTED, Reason.ROUTINE)
"""The reasons of the optional checks. A change appears within a minute even if these are never
sent.
"""
RESERVES: Final = {
    Reason.PROBE: 0.0,
    Reason.NAMED: PROBE_RESERVE,
    Reason.REQUIRED: PROBE_RESERVE,
    Reason.OPENED: EDITOR_RESERVE,
    Reason.SWEEP: PROBE_RESERVE,  # The accounts of sweeps have their own limits.
    Reason.VIEWED: OPTIONAL_RESERVE,
    Reason.UNLISTED: OPTIONAL_RESERVE,
    Reason.ROUTINE: OPTIONAL_RESERVE,
}
"""The share of the budget that the checks for each reason leave unspent."""
JOBS: Final = (Reason.WARM, Reason.PREFETCH)
"""The reasons of the requests that are not checks. They are paid before they are queued."""


class Job(Protocol):
    """The part of a request that is specific to its source."""

    def begin(self) -> Future[FetchResult] | None:
        """Start the request. Returns None if that is not allowed."""

    def end(self, result: FetchResult, duration_s: float, /) -> None:
        """Receive the result, once. Its outcome is `SKIPPED` if the request was not sent."""


@dataclass(order=True, slots=True)
class Request:
    """One queued origin request."""

    reason: Reason
    rank: float
    """Lower ranks go first."""
    key: bytes = field(compare=False)
    since_s: float = field(default=inf, compare=False)
    """A check is unnecessary once its page has been fetched at or after this time."""
    cause: Cause | None = field(default=None, compare=False)
    """The account that pays for the check of a sweep."""
    deadline_s: float = field(default=inf, compare=False)
    """The time after which a job is not worth starting."""
    site_title: str = field(default="", compare=False)
    origin: str = field(default="", compare=False)
    gap_s: float = field(default=0.0, compare=False)
    """The time for which this job delays the next request to its origin, or 0 if the job is exempt
    from the origin's pace.
    """
    job: Job | None = field(default=None, compare=False)


class RequestQueue:
    """A priority queue with at most one request for each key and reason."""

    def __init__(self, budget: OriginBudget) -> None:
        self.budget = budget
        budget.prefetch_reserve = PREFETCH_RESERVE
        self.reserves = RESERVES
        self._heaps: dict[Reason, list[Request]] = {}
        self._requests: dict[tuple[Reason, bytes], Request] = {}

    def __len__(self) -> int:
        return len(self._requests)

    def count(self, reason: Reason) -> int:
        """Return the number of queued requests with a reason."""
        return len(self._heaps.get(reason, ()))

    def has(self, reason: Reason, key: bytes) -> bool:
        """Whether a request is queued."""
        return (reason, key) in self._requests

    def add(self, request: Request) -> None:
        """Queue a request. One that is queued already keeps its place."""
        queued = self._requests.setdefault((request.reason, request.key), request)
        if queued is request:
            heapq.heappush(self._heaps.setdefault(request.reason, []), request)
        else:
            queued.since_s = max(queued.since_s, request.since_s)

    def may_pay(self, reason: Reason) -> bool:
        """Whether the budget allows a request for this reason now."""
        return reason in JOBS or self.budget.fill > self.reserves[reason]

    def pop(self, reasons: Iterable[Reason]) -> Request | None:
        """Remove the best request for the first of these reasons that the budget allows."""
        for reason in reasons:
            if self.count(reason) and self.may_pay(reason):
                request = heapq.heappop(self._heaps[reason])
                del self._requests[reason, request.key]
                return request
        return None

    def pop_late(self, reason: Reason, now_s: float) -> list[Request]:
        """Remove the requests whose deadline has passed."""
        heap = self._heaps.get(reason, [])
        late = [request for request in heap if request.deadline_s <= now_s]
        if late:
            self._heaps[reason] = sorted(request for request in heap if request.deadline_s > now_s)
        for request in late:
            del self._requests[reason, request.key]
        return late

    def retain(self, reasons: Iterable[Reason], is_kept: Callable[[Request], bool]) -> None:
        """Remove the requests with these reasons that are not kept."""
        for reason in reasons:
            heap = self._heaps.pop(reason, [])
            self._heaps[reason] = sorted(request for request in heap if is_kept(request))
            for request in heap:
                if not is_kept(request):
                    del self._requests[reason, request.key]
