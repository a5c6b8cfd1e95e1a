"""The plan of one site: what to check next, and which expired pages to serve.

This module has rules 2, 3 and 5 of the package, and applies `probes` and `sweeps`. It does no I/O
and has no clock, so that nodes and simulations run the same code. The caller reports events, sends
what `pop_check` returns, charges the budget, and calls again at `find_due_s`.
"""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Final, Literal, Protocol

from neuro.engine.cache.change_rates import PAGE_AGE_S_MAX
from neuro.features.freshness.messages import Decision, Outcome
from neuro.features.freshness.pages import INTERVAL_S_MAX, INTERVAL_S_MIN, UNLISTED_MAX, State
from neuro.features.freshness.probes import MISSED_MAX, RECHECK_S, Probes
from neuro.features.freshness.queue import HINT_RESERVE, OPTIONAL_RESERVE, RESERVES, Reason, Request
from neuro.features.freshness.sweeps import (
    GAP_S_MAX,
    GAP_S_MIN,
    LATE_S,
    SPENT_SHARE,
    UNCHANGED_MAX,
    Sweeps,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from neuro.features.freshness.messages import ExpiredCopy, Fetched, Opened, View
    from neuro.features.freshness.pages import Page, Pages
    from neuro.features.freshness.queue import RequestQueue

HINT_S: Final = 120.0
"""How long after a hint the pages that logged-in users open are checked."""
WAITING_MAX: Final = 2
"""Visitors that may wait for outdated pages at once, each for at most `RECHECK_S`."""
RETRY_S: Final = 1.0
"""The time from a purge or a failure to the next check. It doubles with each failure."""
CHANGES_MAX: Final = 10
PROBE_KEY: Final = b""
"""The key of the request that stands for a whole probe."""
CHECKS: Final = tuple(RESERVES)
_BY_URGENCY: Final = sorted(CHECKS)
_FOR_CLIENTS: Final = (Reason.OPENED, Reason.VIEWED)
_CLIENTS_LAST: Final = sorted(_BY_URGENCY, key=lambda reason: reason in _FOR_CLIENTS)
_LARGE_SITE_RESERVES: Final = RESERVES | {Reason.REQUIRED: OPTIONAL_RESERVE}
"""If the income cannot keep all pages cached, doing so must leave the hints' share."""
_CONSTANT_HINT_RESERVES: Final = RESERVES | {Reason.ROUTINE: HINT_RESERVE * (1 - SPENT_SHARE)}
"""Constant write traffic says little, so its sweeps must not displace the routine checks."""

Evidence = Literal["page", "assets", "sitemap"]


class Listing(Protocol):
    """One read of a sitemap or a feed, and its differences from the previous one."""

    @property
    def pages(self) -> Collection[bytes]: ...
    @property
    def added(self) -> Sequence[bytes]: ...
    @property
    def removed(self) -> Sequence[bytes]: ...
    @property
    def modified(self) -> Sequence[bytes]: ...
    @property
    def has_changed(self) -> bool: ...


@dataclass(slots=True)
class Change:
    """A change of the site that the checks have found."""

    found_s: float
    evidence: Evidence
    key: bytes
    """The first page that has shown it, if any."""
    page_count: int = 0
    updated_s: float = -inf


def _may_be_other_variant(page: Page, fetched: Fetched) -> bool:
    """Whether a client's fetch of a cached page may be for a newer variant than the others."""
    if fetched.outcome == Outcome.UNCHANGED:
        return page.is_outdated
    return fetched.outcome == Outcome.STORED


class SitePlan:
    """The state of the five rules for one site."""

    def __init__(self, pages: Pages, queue: RequestQueue, now_s: float) -> None:
        self.pages = pages
        self.queue = queue
        self.probes = Probes(pages, queue.budget)
        self.sweeps = Sweeps(pages, queue.budget)
        self.changes: deque[Change] = deque(maxlen=CHANGES_MAX)
        self.change_count = 0
        self.expired_keys: list[bytes] = []
        """The pages whose TTL must end now, on all nodes. The caller empties this list."""
        self.full_until_s = -inf
        """The time until which no page is added to the full cache."""
        self.needs_complete_sitemap = True
        """Whether the next probe should read all files of the sitemap. The caller resets it."""
        self._unwatched_until_s = now_s
        self._hint_s = -inf
        self._hints_since_s = -inf
        self._evidence_s = -inf
        self._opened_counts = Counter[int]()
        self._late_checks: deque[tuple[float, bytes]] = deque()
        self._waiting: deque[tuple[float, bytes]] = deque(maxlen=WAITING_MAX)
        self._last_reason = Reason.PROBE
        pages.open(pages.front_key, now_s)

    # ---------------------------------------------------------- rule 2: hint

    def record_hint(self, now_s: float) -> None:
        """Record that the site may have been edited."""
        follows_pause = now_s - self._hint_s > HINT_S
        if follows_pause:
            self._opened_counts.clear()
            self._hints_since_s = now_s
        self._hint_s = now_s
        if follows_pause or self.sweeps.gap_s <= LATE_S:
            self.needs_complete_sitemap = True
        self.sweeps.record_hint(now_s, follows_pause=follows_pause)

    def record_opened(self, opened: Opened, now_s: float) -> None:
        """Check a page that a logged-in user has opened. Editors open what they have saved."""
        key = opened.key
        is_public = self.pages.is_listed(key) or self.pages.has_single_view(key)
        if now_s - self._hint_s > HINT_S or not (is_public or key in self.pages.by_key):
            return
        if self.pages.open(key, now_s) is None:
            return
        if len(self._opened_counts) >= UNLISTED_MAX:
            self._opened_counts.clear()
        self._opened_counts[opened.client] += 1
        self.queue.add(Request(Reason.OPENED, self._opened_counts[opened.client], key, now_s))

    def record_view(self, view: View, now_s: float) -> None:
        """Count a view, and check its page if the copy is older than a hint or a change."""
        page = self.pages.record_view(
            view.key, view.client, view.weight, now_s, is_crawler=view.is_crawler
        )
        if page is None or page.state != State.CACHED or view.is_crawler:
            return
        if page.checked_s < self._evidence_s:
            self._queue(page, Reason.SWEEP, self._evidence_s)
        elif page.checked_s < min(self._hint_s + LATE_S, now_s - RECHECK_S):
            self._queue(page, Reason.VIEWED, now_s)

    def _record_old_copy(self, born_s: float, now_s: float) -> None:
        """Count the start as a hint, if the cache has pages from a time without a watcher."""
        if born_s < self._unwatched_until_s:
            self._unwatched_until_s = -inf
            self.record_hint(now_s)

    # ------------------------------------------------------ rule 3: evidence

    def record_sitemap(self, listing: Listing, now_s: float) -> Iterator[None]:
        """Follow the sitemap, and check the pages whose entries differ, in steps."""
        if listing.pages is not self.pages.entries:
            yield from self.pages.set_entries(listing.pages, now_s)
        if not listing.has_changed:
            return
        # Many builds give every page a new `lastmod`, which says nothing about a single one.
        is_site_wide = len(listing.modified) > max(UNCHANGED_MAX, len(listing.pages) / 2)
        keys = [*listing.removed, *listing.added]
        if not is_site_wide:
            keys += listing.modified
        self._open_change("sitemap", keys[0] if keys else b"", now_s)
        self._record_evidence("sitemap", now_s, is_site_wide=is_site_wide)
        named: list[Page] = []
        for key in map(self.pages.follow_redirect, keys):
            is_new = self.pages.is_listed(key) and len(named) < UNCHANGED_MAX
            if (is_new or key in self.pages.by_key) and (page := self.pages.open(key, now_s)):
                named.append(page)
            yield
        named.sort(key=lambda page: page.rank)
        for count, page in enumerate(named):
            self._mark_outdated(page, now_s)
            self._queue(page, Reason.NAMED if count < UNCHANGED_MAX else Reason.SWEEP, now_s)
            yield

    def record_fetch(
        self, fetched: Fetched, started_s: float, now_s: float, reason: Reason | None = None
    ) -> bool:
        """Update a page's state with the result of a check or of a client's fetch.

        Args:
            started_s: When the origin request started. For `Outcome.FOUND`, which has no request,
                this is when the cached copy was fetched.
            reason: Why the check was sent, or None for a client's fetch.

        Returns:
            Whether the copies on other nodes must be purged.
        """
        page = self.pages.by_key.get(fetched.key)
        if page is None:
            if fetched.outcome != Outcome.FAILED:
                self.pages.record_single_fetch(fetched.key)
            return False
        self._end_waits(page.key)
        was_cached = page.state == State.CACHED
        if was_cached and reason is None and _may_be_other_variant(page, fetched):
            return False  # It says nothing about the variant that is checked.
        if fetched.previous_born_s:
            previous_age_s = fetched.born_s - fetched.previous_born_s
            self._record_old_copy(started_s - previous_age_s, now_s)
        must_replace = self._must_replace(page, fetched, reason)
        match fetched.outcome:
            case Outcome.UNCHANGED:
                self._record_unchanged(page, reason)
                if page.is_outdated and reason == Reason.NAMED:
                    # A sitemap can show an edit before the page does.
                    self._late_checks.append((now_s + LATE_S, page.key))
            case Outcome.CHANGED:
                self._record_changed(page, fetched, now_s)
            case Outcome.UNUSABLE if was_cached or fetched.previous_born_s:
                # A cached page that is gone, moved or private has changed too.
                self._record_changed(page, fetched, now_s)
        self._record_state(page, fetched, started_s, now_s)
        return must_replace

    def _end_waits(self, key: bytes) -> None:
        """Stop counting the visitors that have waited for a page toward `WAITING_MAX`."""
        for since_s, awaited_key in list(self._waiting):
            if awaited_key == key:
                self._waiting.remove((since_s, awaited_key))

    def _must_replace(self, page: Page, fetched: Fetched, reason: Reason | None) -> bool:
        """Whether other nodes may have an outdated copy of a page that has just been fetched."""
        if fetched.outcome in (Outcome.FAILED, Outcome.FOUND):
            return False
        if page.is_outdated and reason is not None:
            return True  # Even if this copy is unchanged, another one may be older.
        if fetched.outcome == Outcome.CHANGED:
            # Several changes of the whole site in a row make every page seem unstable.
            predates_change = bool(self.changes) and page.checked_s < self.changes[-1].updated_s
            return page.is_stable or predates_change or reason in (Reason.OPENED, Reason.PROBE)
        # The owner had nothing to compare, or has nothing now.
        lacks_copy = fetched.outcome in (Outcome.STORED, Outcome.UNUSABLE)
        was_cached = page.state == State.CACHED or bool(fetched.previous_born_s)
        return reason is not None and lacks_copy and (was_cached or reason == Reason.OPENED)

    def _record_unchanged(self, page: Page, reason: Reason | None) -> None:
        page.changes_in_a_row = 0
        # A sweep can follow a probe within the same second, which `?ver=TIME` does not show.
        if reason != Reason.SWEEP:
            page.had_new_assets = False
        self.sweeps.record_result(page, is_changed=False)

    def _record_changed(self, page: Page, fetched: Fetched, now_s: float) -> None:
        is_deployment = fetched.has_new_assets and not page.had_new_assets
        page.had_new_assets = fetched.has_new_assets
        page.changes_in_a_row += 1
        self.sweeps.record_result(page, is_changed=True)
        if not self.pages.is_evidence(page):
            return
        is_front = page.key == self.pages.follow_redirect(self.pages.front_key)
        evidence: Evidence = "assets" if is_deployment and is_front else "page"
        if evidence == "page" and not page.is_stable:
            return
        self._open_change(evidence, page.key, now_s, unchanged_s=page.checked_s).page_count += 1
        if evidence == "assets":
            self._record_evidence(evidence, now_s, is_site_wide=True)
            for other in self.pages.by_key.values():
                if other is not page:
                    self._mark_outdated(other, now_s)
        elif page.checked_s >= self.sweeps.started_s:  # Otherwise, the last sweep explains it.
            self._record_evidence(evidence, now_s, is_site_wide=False)
        self.sweeps.record_change()

    def _record_evidence(self, evidence: Evidence, now_s: float, *, is_site_wide: bool) -> None:
        self._evidence_s = now_s
        self.expired_keys += self.pages.expire_single_views()
        self.sweeps.record_evidence(now_s, is_site_wide=is_site_wide)
        self.sweeps.record_change()
        if evidence != "sitemap":
            self.needs_complete_sitemap = True

    def _open_change(
        self, evidence: Evidence, key: bytes, now_s: float, *, unchanged_s: float = -inf
    ) -> Change:
        """Return the change that is being followed up, or else add one.

        `unchanged_s` is the last time at which the origin is known to have sent the old version.
        """
        last = self.changes[-1] if self.changes else None
        if last is None or unchanged_s > last.found_s or now_s - last.updated_s > GAP_S_MIN:
            self.changes.append(Change(now_s, evidence, key))
            self.change_count += 1
            self.expired_keys += self.pages.expire_single_views()
        self.changes[-1].updated_s = now_s
        return self.changes[-1]

    def _mark_outdated(self, page: Page, now_s: float) -> None:
        page.outdated_s = now_s
        if page.state != State.MISSING and now_s < page.checked_s + page.ttl_s:
            self.expired_keys.append(page.key)

    # ------------------------------------------------------- a page's copy

    def _record_state(self, page: Page, fetched: Fetched, started_s: float, now_s: float) -> None:
        page.problem = fetched.problem
        # Only a retry doubles the delay. The probe may request a missing front page more often.
        next_delay_s = page.retry_delay_s * (2 if now_s >= page.retry_s else 1)
        page.retry_delay_s = 0.0
        if fetched.outcome == Outcome.FAILED:
            page.retry_delay_s = min(INTERVAL_S_MAX, max(RETRY_S, next_delay_s))
            page.retry_s = now_s + page.retry_delay_s
        elif fetched.outcome == Outcome.CACHE_FULL:
            page.state = State.MISSING
            page.retry_s = self.full_until_s = now_s + INTERVAL_S_MIN
        elif fetched.outcome == Outcome.UNUSABLE:
            # A page that was there a moment ago may be missing only during a deployment.
            was_expected = page.state == State.CACHED or page.is_outdated
            delay_s = next_delay_s or (LATE_S if was_expected else INTERVAL_S_MIN)
            page.retry_delay_s = min(INTERVAL_S_MAX, delay_s)
            self._record_unusable(page, fetched, now_s)
        else:
            self._record_copy(page, fetched, started_s)
        self.pages.schedule(page, now_s)

    def _record_unusable(self, page: Page, fetched: Fetched, now_s: float) -> None:
        page.state = State.MISSING
        page.checked_s = now_s
        page.retry_s = now_s + page.retry_delay_s
        if not self.pages.is_listed(page.key):
            self.pages.remove(page)
            return
        self.pages.set_redirect(page.key, fetched.redirect)
        if fetched.redirect:
            self.pages.open(fetched.redirect, now_s)

    def _record_copy(self, page: Page, fetched: Fetched, started_s: float) -> None:
        self.probes.record_copy()
        page.state = State.CACHED
        page.checked_s = max(page.checked_s, started_s)
        page.retry_s = -inf
        page.ttl_s = fetched.ttl_s
        page.kind = fetched.kind
        page.tags = fetched.tags
        self.pages.set_redirect(page.key, b"")
        if fetched.has_varying_urls is not None:
            self.pages.set_varying_urls(page, has_varying_urls=fetched.has_varying_urls)
        if fetched.needs_second_rendering:
            self._queue(page, Reason.PROBE, inf)

    def record_gone(self, key: bytes, now_s: float) -> None:
        """Record that a client's revalidation has found a page gone. A check must confirm that."""
        if (page := self.pages.by_key.get(key)) is not None:
            self._mark_outdated(page, now_s)
            self._queue(page, Reason.NAMED, now_s)

    def record_missing(self, page: Page, now_s: float) -> None:
        """Fetch a page again unless it has a copy, which a purge may have removed."""
        if page.state == State.CACHED:
            page.state = State.MISSING
            page.retry_s = now_s + RETRY_S  # Applications send several purges for one edit.
            self.pages.schedule(page, now_s)

    # --------------------------------------------------------- rule 5: serve

    def decide(self, copy: ExpiredCopy, now_s: float) -> Decision:
        """Return how to respond with a page whose TTL has ended."""
        if (page := self.pages.by_key.get(copy.key)) is None:
            return self._decide_unchecked(copy, now_s)
        if copy.age_s > PAGE_AGE_S_MAX or self.pages.has_varying_urls(page):
            return Decision.WAIT
        if page.is_outdated:
            waiting_count = sum(1 for since_s, _ in self._waiting if now_s - since_s < RECHECK_S)
            return Decision.WAIT if waiting_count < WAITING_MAX else Decision.SERVE_OUTDATED
        if not self.probes.is_recent(now_s) or (copy.has_origin_ttl and not page.is_stable):
            return Decision.BUDGET
        return Decision.SERVE

    def _decide_unchecked(self, copy: ExpiredCopy, now_s: float) -> Decision:
        """Decide about a page that may not be requested in the background.

        Crawlers request many such pages, rarely, and submit no forms. They get a copy of any age,
        and their request causes its revalidation.
        """
        is_ttl_binding = copy.has_origin_ttl or self.pages.have_mostly_varying_urls
        if copy.is_for_crawler and self.probes.is_recent(now_s) and not is_ttl_binding:
            return Decision.SERVE
        return Decision.WAIT if self.pages.is_single_view_expired(copy.key) else Decision.BUDGET

    def record_decision(self, key: bytes, decision: Decision, now_s: float) -> None:
        """Record that a client is getting the result of `decide`."""
        page = self.pages.by_key.get(key)
        if page is None or not page.is_outdated:
            return
        if decision == Decision.WAIT:
            self._waiting.append((now_s, key))
        else:
            self._queue(page, Reason.SWEEP, page.outdated_s)

    # ------------------------------------------------------------ the queue

    def pop_check(self, now_s: float) -> Request | None:
        """Return the next check to send, or None if nothing is due or the budget is spent."""
        self.queue.budget.refill(now_s)
        self._queue_due(now_s)
        while True:
            if not self.queue.count(Reason.SWEEP) and (swept := self.sweeps.pop_page()):
                self._queue(swept[0], Reason.SWEEP, swept[1])
            # The checks that clients can cause get at most every second turn.
            reasons = _CLIENTS_LAST if self._last_reason in _FOR_CLIENTS else _BY_URGENCY
            request = self.queue.pop(reasons)
            if request is None:
                return None
            if self._is_needed(request):
                if not self._must_postpone(request, now_s):
                    self._last_reason = request.reason
                    return request
                self._postpone(self.pages.by_key[request.key], now_s)

    def find_due_s(self, now_s: float) -> float:
        """Return when to call `pop_check` again after it has returned None, if nothing happens."""
        late_s = self._late_checks[0][0] if self._late_checks else inf
        due_s = min(self._probe_due_s, self._sweep_due_s, self.pages.due_s, late_s)
        # Other checks that wait for the budget are tried again after the next probe.
        return min(due_s, now_s + RECHECK_S) if self.queue.count(Reason.PROBE) else due_s

    @property
    def _probe_due_s(self) -> float:
        return self.probes.find_due_s(self._hint_s, self.sweeps.gap_s / MISSED_MAX)

    @property
    def _sweep_due_s(self) -> float:
        """A sweep before the first read of the sitemap would know hardly any pages."""
        return inf if self.probes.is_first_running else self.sweeps.due_s

    def _queue_due(self, now_s: float) -> None:
        if self.pages.has_removed_many:
            self.pages.has_removed_many = False
            self.queue.retain(CHECKS, lambda key: key == PROBE_KEY or key in self.pages.by_key)
        if self._probe_due_s <= now_s:
            self.probes.begin(now_s)
            self.queue.add(Request(Reason.PROBE, -inf, PROBE_KEY))
            # The probe takes another page, but the front page's own edits must appear too.
            if (front := self.pages.front) is not None and not front.is_stable:
                self._queue(front, Reason.PROBE, now_s - LATE_S)
        if self._sweep_due_s <= now_s:
            self.sweeps.start(now_s)
        while self._late_checks and self._late_checks[0][0] <= now_s:
            due_s, key = self._late_checks.popleft()
            self.queue.add(Request(Reason.NAMED, 0, key, due_s))
        for due in islice(iter(partial(self.pages.pop_due, now_s), None), UNLISTED_MAX):
            self._queue(*due, now_s)
        self.queue.reserves = self._choose_reserves(now_s)

    def _choose_reserves(self, now_s: float) -> dict[Reason, float]:
        budget = self.queue.budget
        if len(self.pages.by_key) * budget.mean_s > budget.share * INTERVAL_S_MAX / 2:
            return _LARGE_SITE_RESERVES
        is_hinted = now_s - self._hint_s <= HINT_S
        if is_hinted and now_s - self._hints_since_s > GAP_S_MAX:
            return _CONSTANT_HINT_RESERVES
        return RESERVES

    def _queue(self, page: Page, reason: Reason, since_s: float) -> None:
        self.queue.add(Request(reason, page.rank, page.key, since_s))

    def _is_needed(self, request: Request) -> bool:
        if request.key == PROBE_KEY:
            return True
        page = self.pages.by_key.get(request.key)
        return page is not None and page.checked_s < request.since_s

    def _must_postpone(self, request: Request, now_s: float) -> bool:
        """Whether a request would only add a page to the full cache."""
        if request.reason != Reason.REQUIRED or now_s >= self.full_until_s:
            return False
        return self.pages.by_key[request.key].state != State.CACHED

    def _postpone(self, page: Page, now_s: float) -> None:
        page.retry_s = self.full_until_s
        self.pages.schedule(page, now_s)
