"""The priority queue of a site's origin requests for which no client waits.

A request's `Reason` determines its priority, and how much of the site's budget of origin time it
must leave for others. Requests that clients can cause must leave the most, so no flood of clients
can stop the polling of the sitemap and the front page. This module does no I/O and has no clock.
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
    """Why a background request is sent to the origin. This is also its priority, with the most
    urgent reason first.
    """

    PROBE = auto()
    """The request polls the sitemap and the front page to see whether the site has changed, or
    fetches a page a second time to learn which of its parts differ at each request.
    """
    NAMED = auto()
    """This particular page must be fetched soon. It is known to be outdated, its last background
    fetch has failed, or it is in the sample that tests whether all pages have changed.
    """
    OPENED = auto()
    """The page is checked for changes because a logged-in user has opened it shortly after a save,
    as editors do with what they have saved.
    """
    VIEWED = auto()
    """The page is checked for changes because a visitor has just got a cached copy that may be
    outdated.
    """
    SWEEP = auto()
    REQUIRED = auto()
    """The page is fetched because it is not cached, or because its cached copy will soon be too old
    to be served.
    """
    UNLISTED = auto()
    """A popular page outside the sitemap is fetched again, because a possible edit of the site has
    made its cached copy outdated.
    """
    ROUTINE = auto()
    """The page is checked for changes only because its regular interval has passed. Nothing
    suggests an edit.
    """
    WARM = auto()
    """The operator has requested the URL with `ctl warm`. The request is not charged to the site's
    budget of origin time.
    """
    PREFETCH = auto()
    """The object is prefetched, because a client will probably request it and it is not cached or
    is about to expire.
    """


PROBE_RESERVE: Final = 0.02
"""The last share of a site's budget of origin time, which is reserved for polling its sitemap and
front page. Other background checks stop when only this much is left.
"""
EDITOR_RESERVE: Final = 0.15
"""Pages that logged-in users open after a save are checked for changes only while more than this
share of the site's budget of origin time is left.

Any client can forge a session, and must not be able to spend the time that is needed for pages
whose sitemap entries change.
"""
LARGE_SITE_RESERVE: Final = 0.6
"""On a site whose budget of origin time refills too slowly to keep all pages cached, uncached pages
are fetched in advance only while more than this share of the budget is left. The rest is kept for
checking pages after an edit.
"""
OPTIONAL_RESERVE: Final = 0.8
"""Optional background checks, such as routine ones, are sent only while more than this share of the
site's budget of origin time is left.

It is high, so that even if one kind of event, such as saves, then spends its whole allowance,
enough remains for the other kinds.
"""
OPTIONAL: Final = (Reason.VIEWED, Reason.UNLISTED, Reason.ROUTINE)
"""The kinds of background check that are sent only if plenty of origin time is left. A detected
edit reaches visitors within a minute even if these are never sent.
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
"""For each kind of background check, the share of the site's budget of origin time that it must
leave unspent. At or below that level, such checks wait.
"""
JOBS: Final = (Reason.WARM, Reason.PREFETCH)
"""The kinds of background request that are not checks for changes: warming and prefetching. The
queue does not test the budget for them, because warming is free and a prefetch has paid before it
is queued.
"""


class Job(Protocol):
    """The callbacks with which a queued prefetch or cache warming request is started and gets its
    result.
    """

    def begin(self) -> Future[FetchResult] | None:
        """Start the origin fetch, and return its future result. Returns None if it must not be
        sent, for example because the site's rules forbid fetching the URL in the background.
        """

    def end(self, result: FetchResult, duration_s: float, /) -> None:
        """Receive the result of the queued origin fetch. This is called exactly once, with the
        outcome `SKIPPED` if the request was never sent.
        """


@dataclass(order=True, slots=True)
class Request:
    """One background request that waits in a site's queue to be sent to the origin."""

    reason: Reason
    rank: float
    """The order among queued requests with the same `reason`. Lower values are sent first."""
    key: bytes = field(compare=False)
    since_s: float = field(default=inf, compare=False)
    """This queued check of a page for changes is dropped as unnecessary if the page has meanwhile
    been fetched at or after this time.
    """
    cause: Cause | None = field(default=None, compare=False)
    """The kind of event, such as a save, whose allowance of origin time pays for this request. None
    unless the request is part of a pass over the site's pages after such an event.
    """
    deadline_s: float = field(default=inf, compare=False)
    """The time after which this prefetch or warming request is dropped if it is still queued."""
    site_title: str = field(default="", compare=False)
    origin: str = field(default="", compare=False)
    gap_s: float = field(default=0.0, compare=False)
    """The time for which this prefetch or warming request delays the next background request to its
    origin, or 0 if it is exempt from that rate limit.
    """
    job: Job | None = field(default=None, compare=False)


class RequestQueue:
    """The priority queue of one site's background requests to the origin. It holds at most one
    request for each combination of cache key and `Reason`.
    """

    def __init__(self, budget: OriginBudget) -> None:
        self.budget = budget
        self.reserves = RESERVES
        self._heaps: dict[Reason, list[Request]] = {}
        self._requests: dict[tuple[Reason, bytes], Request] = {}

    def __len__(self) -> int:
        return len(self._requests)

    def count(self, reason: Reason) -> int:
        """Return the number of queued background requests of one kind, such as prefetches."""
        return len(self._heaps.get(reason, ()))

    def has(self, reason: Reason, key: bytes) -> bool:
        """Whether a background request of this kind is already queued for this cache key."""
        return (reason, key) in self._requests

    def add(self, request: Request) -> None:
        """Queue a background request. If one with the same key and reason is already queued, that
        one keeps its position, and takes the later `since_s` of the two.
        """
        queued = self._requests.setdefault((request.reason, request.key), request)
        if queued is request:
            heapq.heappush(self._heaps.setdefault(request.reason, []), request)
        else:
            queued.since_s = max(queued.since_s, request.since_s)

    def may_pay(self, reason: Reason) -> bool:
        """Whether enough of the site's budget of origin time is left to send a background request
        of this kind now.
        """
        return reason in JOBS or self.budget.fill > self.reserves[reason]

    def pop(self, reasons: Iterable[Reason]) -> Request | None:
        """Remove and return the next background request to send, or None if there is none.

        `reasons` lists the kinds of request in order of priority. A kind is skipped if too little
        of the site's budget of origin time is left for it.
        """
        for reason in reasons:
            if self.count(reason) and self.may_pay(reason):
                request = heapq.heappop(self._heaps[reason])
                del self._requests[reason, request.key]
                return request
        return None

    def pop_late(self, reason: Reason, now_s: float) -> list[Request]:
        """Remove and return the queued background requests of one kind whose deadline for starting
        has passed.
        """
        heap = self._heaps.get(reason, [])
        late = [request for request in heap if request.deadline_s <= now_s]
        if late:
            self._heaps[reason] = sorted(request for request in heap if request.deadline_s > now_s)
        for request in late:
            del self._requests[reason, request.key]
        return late

    def retain(self, reasons: Iterable[Reason], is_kept: Callable[[Request], bool]) -> None:
        """Remove the queued background requests of these kinds for which `is_kept` returns
        False.
        """
        for reason in reasons:
            heap = self._heaps.pop(reason, [])
            self._heaps[reason] = sorted(request for request in heap if is_kept(request))
            for request in heap:
                if not is_kept(request):
                    del self._requests[reason, request.key]
