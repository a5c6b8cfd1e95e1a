"""A simulated cache whose site is watched, as with a content recipe.

It drives a node's `SitePlan`, queue and budget as `watcher`, `checker` and `observer` in
`neuro.features.freshness` do. The sitemap lists every page without a query. It has no `lastmod` and
never changes, and editors open no pages, so only the pages themselves can show an edit. The origin
states no TTL, and every page outside the sitemap is assumed to be linked from a shared one.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from bench.simulation.log_clients import is_probably_listed
from bench.simulation.simulated_cache import Fetch, SimulatedCache
from neuro.config.sites.checks import ChecksConfig
from neuro.engine.cache.change_rates import PAGE, CachedCopy
from neuro.features.freshness.comparison.page_comparer import NUMBER_MEMORY_S
from neuro.features.freshness.messages import Fetched, Outcome, View
from neuro.features.freshness.rules.pages import PageAllowance, Pages
from neuro.features.freshness.rules.plan import PROBE_KEY, SitePlan
from neuro.features.freshness.sending.budget import OriginBudget
from neuro.features.freshness.sending.queue import Reason, RequestQueue
from neuro.features.freshness.sending.queue import Request as QueuedRequest
from neuro.features.freshness.sitemaps.sitemap import SEARCH_INTERVAL_S, Sitemap
from tests.features.freshness.engine_model import CheckedDecision, Copy, decide, is_outdated

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from bench.simulation.prediction_annotated_trace import Request, Traffic
    from bench.simulation.simulated_cache import Changes, Stored
    from neuro.engine.checked_pages import CheckedList
    from neuro.features.freshness.rules.pages import Page

ORIGIN_SHARE: Final = 0.05
"""The `origin_percent` of the content recipes, as a fraction."""
GAP_S: Final = 1 / ChecksConfig().requests_per_s_max
_BASE: Final = b"http://site.test/"
_HOUR_S: Final = 3_600
_PROBE: Final = QueuedRequest(Reason.PROBE, 0, PROBE_KEY)


class Edit(NamedTuple):
    """A write request with a session, which is a hint for a node."""

    at_s: float
    related: tuple[int, ...] = ()
    """The objects that a purge plugin would name. Only other caches use them."""


@dataclass(slots=True, eq=False)
class _Check(Fetch):
    is_background: bool = True
    is_check: bool = True
    request: QueuedRequest | None = None


class CheckedCache(SimulatedCache):
    """Simulated cache of one site with background checks."""

    def __init__(
        self,
        traffic: Traffic,
        lifetimes_s: Sequence[float],
        changes: Sequence[Changes],
        edits: Sequence[Edit],
        *,
        has_hourly_text: bool = False,
    ) -> None:
        """Create an empty cache.

        Args:
            has_hourly_text: Whether each page has a counter that changes hourly. The node cannot
                tell it from a price, but a view of the old number does not count as outdated.
        """
        super().__init__(traffic.objects, lifetimes_s, changes)
        self._now_s = self._resume_s = self._wake_s = now_s = traffic.requests[0].at_s
        self._has_hourly_text = has_hourly_text
        self._numbers: dict[bytes, int] = {}
        for number, each in enumerate(traffic.objects):
            key = _BASE + each.url.partition("/")[2].encode(errors="replace")
            self._numbers[b"%b-%d" % (key, number) if key in self._numbers else key] = number
        self._keys = [*self._numbers]
        self._identities = [
            CachedCopy.from_key(key, each.kind, 0, 0, each.size_bytes)
            for key, each in zip(self._keys, traffic.objects, strict=True)
        ]
        listed = {
            key: number
            for key, number in self._numbers.items()
            if self._is_page(number) and is_probably_listed(traffic.objects[number].url)
        }
        self._sitemap = Sitemap("found", "", listed)
        self._robots_s = -inf
        self.origin_budget = OriginBudget(ORIGIN_SHARE, now_s)
        pages = Pages(_BASE, self.rates, PageAllowance(), GAP_S, now_s)
        self.plan = SitePlan(pages, RequestQueue(self.origin_budget), now_s)
        self._hints_s = deque([*sorted(edit.at_s for edit in edits), inf])
        self._waiting_views: dict[int, list[View]] = {}
        self._ticked_s: dict[int, float] = {}
        self._is_idle = False
        self._watcher = self._watch()

    # --------------------------------------------------------------- clients

    def handle_request(self, request: Request) -> None:
        number, waits = request.object_index, self.counters.waits
        stored = self._stored.get(number)
        is_expired = stored is not None and not self._is_fresh(stored, request.at_s)
        super().handle_request(request)
        if not self._is_page(number) or request.has_session_cookie:
            return
        client = crc32(request.client.encode()) + 1
        view = View(self._keys[number], client, is_crawler=request.is_bot)
        if self.counters.waits > waits:
            self._waiting_views.setdefault(number, []).append(view)
        else:
            self.plan.record_view(view._replace(is_stale=is_expired), request.at_s)
            self._notify(request.at_s)

    def _serve_stale(self, stored: Stored, request: Request) -> bool:
        number, now_s = stored.number, request.at_s
        if not self._is_page(number) or request.has_session_cookie:
            return super()._serve_stale(stored, request)
        self._now_s = now_s
        decision = self._decide(stored, now_s)
        if decision == CheckedDecision.BUDGET:
            return super()._serve_stale(stored, request)
        if decision == CheckedDecision.SERVE:
            fetch = self._fetches.get(number)
            (fetch or self._fetch(Fetch(number, is_background=True), now_s)).served_checked += 1
        return decision == CheckedDecision.SERVE

    def _may_serve_stale(self, stored: Stored, at_s: float) -> bool:
        decision = CheckedDecision.BUDGET
        if self._is_page(stored.number):
            decision = self._decide(stored, at_s)
        if decision == CheckedDecision.BUDGET:
            return super()._may_serve_stale(stored, at_s)
        return decision == CheckedDecision.SERVE

    def _decide(self, stored: Stored, at_s: float) -> CheckedDecision:
        key = self._keys[stored.number]
        copy = Copy(key, stored.cached.born_s)
        decision = decide(self._list_checked(key), copy, max(at_s, self._now_s))
        is_unpaid = decision == CheckedDecision.SERVE and not self.budget.may_serve_checked()
        return CheckedDecision.WAIT if is_unpaid else decision

    def _is_fresh(self, stored: Stored, now_s: float) -> bool:
        """Apply the cutoffs too. Only pages are measured, so files keep their TTL."""
        is_fresh, key = super()._is_fresh(stored, now_s), self._keys[stored.number]
        if not (is_fresh and self._is_page(stored.number)):
            return is_fresh
        return not is_outdated(self._list_checked(key), Copy(key, stored.cached.born_s), now_s)

    def _list_checked(self, key: bytes) -> CheckedList:
        page = self.plan.pages.by_key.get(key)
        return self.plan.list_checked([page] if page else [])

    def _is_page(self, number: int) -> bool:
        return self._objects[number].kind == PAGE

    # --------------------------------------------------------------- fetches

    def _describe_new(self, number: int, now_s: float) -> CachedCopy:
        expires_s = now_s + self._lifetimes_s[number]
        return self._identities[number]._replace(born_s=now_s, expires_s=expires_s)

    def _differs(self, stored: Stored, now_s: float) -> bool:
        if self._has_hourly_text and self._is_page(stored.number):
            offset_s = crc32(self._keys[stored.number])
            if (stored.cached.born_s + offset_s) // _HOUR_S != (now_s + offset_s) // _HOUR_S:
                return True
        return super()._differs(stored, now_s)

    def _trains_on(self, fetch: Fetch) -> bool:
        # A node also trains with checks. That takes most of a simulation's time, and the policy
        # decides about no page that is checked.
        return not fetch.is_check or bool(fetch.served_stale)

    def _complete(self, fetch: Fetch, now_s: float) -> bool:
        number, old = fetch.number, self._stored.get(fetch.number)
        is_tick = old is not None and not self._has_changed(old, now_s)
        is_changed = super()._complete(fetch, now_s)
        if not self._is_page(number):
            return is_changed
        duration_s = self._get_latency_s(number)
        outcome = Outcome.CHANGED if is_changed else Outcome.UNCHANGED
        fetched = self._describe_copy(number, Outcome.STORED if old is None else outcome, old)
        fetched = fetched._replace(is_edited=is_changed and not is_tick)
        has_counter = now_s < self._ticked_s.get(number, -inf) + NUMBER_MEMORY_S
        if is_changed and is_tick:
            fetched = fetched._replace(is_recurring=has_counter, is_ttl_final=True)
            self._ticked_s[number] = now_s
        elif old is not None:
            fetched = fetched._replace(is_ttl_final=has_counter)
        if isinstance(fetch, _Check) and fetch.request is not None:
            self.origin_budget.charge(duration_s)
            self.plan.record_check(fetch.request, fetched, now_s - duration_s, duration_s, now_s)
        else:
            self.plan.record_client_fetch(fetched, now_s - duration_s, now_s)
        for view in self._waiting_views.pop(number, ()):
            self.plan.record_view(view, now_s)
        self._notify(now_s)
        return is_changed

    def _describe_copy(self, number: int, outcome: Outcome, previous: Stored | None) -> Fetched:
        return Fetched(
            self._keys[number],
            outcome,
            born_s=self._stored[number].cached.born_s,
            ttl_s=self._lifetimes_s[number],
            previous_born_s=0 if previous is None else previous.cached.born_s,
        )

    # --------------------------------------------------------------- watcher

    def _notify(self, now_s: float) -> None:
        """Let an idle watcher react to an event."""
        if self._is_idle:
            self._resume_s = self._wake_s = now_s

    def _wake(self, now_s: float) -> None:
        self._now_s = now_s
        while self._hints_s[0] <= now_s:
            self.plan.record_hint(self._hints_s.popleft())
            self._notify(now_s)
        if self._resume_s <= now_s:
            self._resume_s = next(self._watcher)
        self._wake_s = min(self._resume_s, self._hints_s[0])

    def _watch(self) -> Iterator[float]:
        """Send the plan's requests one at a time. Yields the time at which to continue."""
        while True:
            request = self.plan.pop_check(self._now_s)
            self.plan.orders.clear()  # They concern only the other nodes of a cluster.
            self._is_idle = request is None
            if request is None:
                yield self.plan.find_due_s(self._now_s)
            elif request.key == PROBE_KEY:
                yield from self._probe()
            else:
                yield from self._check(self.plan.pages.by_key[request.key], request)

    def _probe(self) -> Iterator[float]:
        started_s = self._now_s
        if started_s >= self._robots_s + SEARCH_INTERVAL_S:
            self._robots_s = started_s
            yield from self._download()
        yield from self._download()
        deque(self.plan.record_sitemap(self._sitemap, self._now_s), maxlen=0)
        if (page := self.plan.pages.choose_probed()) is not None:
            yield from self._check(page, _PROBE)
        self.plan.probes.end(self._now_s, self._now_s - started_s, has_succeeded=True)

    def _check(self, page: Page, request: QueuedRequest) -> Iterator[float]:
        started_s = self._now_s
        if (number := self._numbers.get(page.key)) is None:  # The log has no front page.
            yield from self._download()
            missing = Fetched(page.key, Outcome.UNUSABLE)
            self.plan.record_check(request, missing, started_s, 0, self._now_s)
            return
        stored = self._stored.get(number)
        if stored is not None and request.reason == Reason.REQUIRED and page.lacks_known_copy:
            found = self._describe_copy(number, Outcome.FOUND, stored)
            self.plan.record_check(request, found, found.born_s, 0, started_s)
            return
        while number in self._fetches:  # A client's fetch may predate an edit.
            yield self._now_s + self._get_latency_s(number)
        self._fetch(_Check(number, request=request), self._now_s)
        yield self._now_s + max(GAP_S, self._get_latency_s(number))

    def _download(self) -> Iterator[float]:
        """Request a file that is not cached, and that takes as long as a page."""
        duration_s = self.origin.latency_s * self.origin.factor
        self.counters.fetches += 1
        self.counters.page_fetches += 1
        yield self._now_s + duration_s
        self.origin_budget.charge(duration_s)
