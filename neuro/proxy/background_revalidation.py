"""Fetches that no client waits for: of what is stale, and of what will be asked for.

Owns how many of them run at once and that each is led like a client's: whoever asks meanwhile waits
for it instead of asking again. Never: which objects (neuro.cache, neuro.prefetch), nor as whom an
origin is asked (neuro.proxy.background_request).
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final, cast

from neuro.cache import Role
from neuro.proxy.background_request import (
    BackgroundFetchRejected,
    make_background_request,
)
from neuro.proxy.fetch_result import Failed

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from neuro.cache import CacheRequest, Fetch, Revalidate
    from neuro.engine.background_tasks import BackgroundTasks
    from neuro.native import RequestEvent
    from neuro.proxy.collapsed_requests import CollapsedRequests
    from neuro.proxy.fetch_result import FetchResult
    from neuro.proxy.lookup_result import LookupResult
    from neuro.proxy.origin_fetch import OriginFetcher

# Of a plan for what is stored; a client's own are not in it.
_OF_THE_PLAN: Final = frozenset((b"if-none-match", b"if-modified-since", b"range"))


class BackgroundRevalidator:
    """Those of one site."""

    def __init__(
        self,
        fetcher: OriginFetcher,
        flights: CollapsedRequests,
        background: BackgroundTasks,
        count_max: int,
    ) -> None:
        self._fetcher = fetcher
        self._flights = flights
        self._background = background
        self._count_max = count_max
        self._number = 0
        self._running = 0

    @property
    def is_full(self) -> bool:
        """Whether the site's limit on concurrent background requests is reached."""
        return self._running >= self._count_max

    def start(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        plan: Fetch | Revalidate,
        found: LookupResult | None,
        on_end: Callable[[FetchResult | None], None] | None = None,
    ) -> bool:
        """One fetch in the background; False: enough of them run, or somebody asks already.

        Args:
            on_end: Gets the result, which is settled already; None: it broke off.
        """
        if self.is_full:
            return False
        key = request.flight_key
        self._number += 1
        # A fetch that the engine has handed over holds the cache lock under its request ID.
        number = facts.request if facts.fetch else -self._number
        role = self._flights.join(key, number)
        if role is not Role.LEADER:
            if role is Role.FOLLOWER:
                self._flights.leave(key, number)
            return False
        self._running += 1
        if found is not None:
            found.hold()
        task = self._background.spawn(self._fetcher.lead(facts, request, plan, found, number, None))

        def end(task: asyncio.Task[FetchResult]) -> None:
            # Not in the task: it may be cancelled before its first step.
            self._running -= 1
            self._flights.release(key, number)
            result = None
            if not task.cancelled() and task.exception() is None:
                result = task.result()
                self._fetcher.settle(result)
            if on_end is not None:
                on_end(result)
            if found is not None:
                found.release()

        task.add_done_callback(end)
        return True

    def refresh(
        self,
        facts: RequestEvent,
        request: CacheRequest,
        plan: Revalidate,
        found: LookupResult,
        on_end: Callable[[], None] = lambda: None,
        *,
        adopts_fetch: bool = False,
    ) -> bool:
        """One revalidation for all who get the stale answer meanwhile; whether it has begun."""
        names = plan.stored.meta.vary_names
        request = request.for_coding_of(plan.stored.meta)
        requested = replace(request.anonymize(names), method=plan.method)
        plan = replace(plan, fields=requested.fields.extend(plan.fields.only(_OF_THE_PLAN)))

        def end(result: FetchResult | None) -> None:
            # A stranger is told something else, or that the page is gone: the next client asks.
            error = result.error if isinstance(result, Failed) else None
            if isinstance(error, BackgroundFetchRejected) and error.is_url_specific:
                found.end_grace()
            on_end()

        own = make_background_request(facts)
        if adopts_fetch and facts.fetch:
            own.fetch, own.request = facts.fetch, facts.request
        return self.start(cast("RequestEvent", own), requested, plan, found, end)
