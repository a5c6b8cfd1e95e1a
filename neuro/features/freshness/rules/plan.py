"""Decides, for one site, which page to check for changes next, and which expired pages may be
served.

This module has rules 2, 3 and 5 of the package, and applies `probes` and `sweeps`. It does no I/O
and has no clock, so that nodes and simulations run the same code. The caller reports events, sends
the origin requests that `pop_check` returns, charges their duration to the site's budget, and calls
`pop_check` again at `find_due_s`.
"""

from __future__ import annotations

import heapq
from collections import Counter, deque
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Final, Protocol

from neuro.engine.cache.change_rates import PAGE_AGE_S_MAX
from neuro.engine.checked_pages import CheckedList, to_ms
from neuro.features.freshness.messages import CHANGES_MAX, Order, Outcome
from neuro.features.freshness.rules.cutoffs import Cutoffs
from neuro.features.freshness.rules.pages import CHECK_INTERVAL_S_MAX, State
from neuro.features.freshness.rules.probes import Probes
from neuro.features.freshness.rules.site_wide import SiteWideTest
from neuro.features.freshness.rules.sweeps import SETTLE_S, SHORT_SWEEP_S, Sweeps
from neuro.features.freshness.sending.accounts import Accounts, Cause
from neuro.features.freshness.sending.budget import COST_S_MIN
from neuro.features.freshness.sending.queue import (
    LARGE_SITE_RESERVE,
    OPTIONAL,
    RESERVES,
    Reason,
    Request,
)
from neuro.features.freshness.validators import ValidatorHistory

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence

    from neuro.features.freshness.messages import Evidence, Fetched, Opened, View
    from neuro.features.freshness.rules.pages import Page, Pages
    from neuro.features.freshness.rules.sweeps import Sweep
    from neuro.features.freshness.sending.queue import RequestQueue

OPENED_S: Final = 120.0
"""For this long after an editor's save, each page that a logged-in user opens is checked for
changes at once, because editors look at what they have saved.
"""
EDITORS_MAX: Final = 2_000
"""The most logged-in clients for which the node counts the pages that they open after a save, each
of which it checks for changes.

The counts order those checks. One client's first page goes before another client's second one, so
that no client can delay the others.
"""
CLIENT_TURNS: Final = 6
"""While other background checks are waiting, those that clients cause by opening pages get only one
in this many origin requests. Clients therefore cannot crowd out the others.
"""
HINT_PROBES_PER_SWEEP: Final = 3
"""The most additional polls of the sitemap and the front page that editors' saves may cause between
two passes over all pages of the site.
"""
VIEWED_INTERVAL_S: Final = 10.0
"""A visitor's view of a possibly outdated page causes a background check of that page only if it
has not been fetched for this long.
"""
NAMED_MAX: Final = 30
"""The most pages with a changed sitemap entry that are fetched with high priority, before the
site's other pages.

If more pages than this have a new `lastmod`, and they are over half of the site, a build has
probably given all of them a new date. The dates then do not show which pages were edited.
"""
WARMED_UNLISTED_MAX: Final = 30
"""After an edit of a site, its cached pages outside the sitemap count as outdated. This many of
them, the most visited, are fetched again in the background. The others wait for their next request.
"""
REGENERATION_GAP_S_MAX: Final = 600.0
"""If all dates of a sitemap change twice within this time, and no page has changed, a timer is
assumed to regenerate the sitemap. Its new dates then cause checks of only a few pages.
"""
SECOND_RENDERING_S: Final = 1.0
"""The wait before a page is fetched a second time to learn which of its parts differ at each
request. It is long enough for a timestamp in seconds to differ.
"""
REPEATED_CHANGE_S: Final = 120.0
"""If a page has changed although its previous background check is at most this old, that counts
toward the conclusion that the page changes by itself, without edits.
"""
FAILURE_RETRY_S: Final = 1.0
"""The delay before a failed background fetch of a page is retried. It doubles with each failure."""
PURGE_RETRY_S: Final = 1.0
"""The delay before a purged page is fetched again in the background. It is not 0, because
applications send several purges for one edit.
"""
UNUSABLE_RETRY_S: Final = 600.0
"""The delay before a page that was never cacheable is fetched again in the background. It doubles
with each attempt.
"""
FULL_CACHE_RETRY_S: Final = 600.0
OBSTACLE_RETRY_S: Final = 80.0
"""The interval at which the node fetches one of the pages that the origin's headers have made
uncacheable, to see whether that has been corrected.

If it has, the other pages are fetched too. On a small site, they are then all cached within 2
minutes of the correction.
"""
CHANGE_PAUSE_S: Final = 15.0
"""The status reports changed pages as one edit of the site if they are found at most this far
apart. A page that is found after a longer pause starts a new entry.
"""
DUE_BATCH_MAX: Final = 2_000
"""The most pages that are queued for their scheduled background fetch in one call, so that the
event loop is not blocked.
"""
REMOVAL_GAP_SWEEPS: Final = 10
REMOVAL_GAP_S_MAX: Final = 600.0
"""A removed file makes all pages outdated, but only once the last change of all pages is this long
ago, or `REMOVAL_GAP_SWEEPS` times the duration of a sweep if that is less. A site whose users
delete images all the time thus keeps its hits. Until then, the file is served.
"""
PROBE_KEY: Final = b""
"""The placeholder cache key of a queue entry that stands for a poll of the sitemap and the front
page, and not for the fetch of one URL.
"""
CHECKS: Final = tuple(RESERVES)
_BY_URGENCY: Final = sorted(CHECKS)
_FOR_CLIENTS: Final = (Reason.OPENED, Reason.VIEWED)
_CLIENTS_LAST: Final = sorted(_BY_URGENCY, key=lambda reason: reason in _FOR_CLIENTS)
_LARGE_SITE_RESERVES: Final = RESERVES | {Reason.REQUIRED: LARGE_SITE_RESERVE}


class Listing(Protocol):
    """The pages that a site's sitemap or feed lists, and how they differ from its previous
    download.
    """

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
    @property
    def is_rebuilt(self) -> bool: ...


@dataclass(slots=True)
class Change:
    """One edit or deployment of a site that the background checks have detected. It may affect many
    pages.
    """

    found_s: float
    evidence: Evidence
    key: bytes
    """The cache key of the first page that has shown this edit of the site, or empty if there is
    none.
    """
    page_count: int = 0
    updated_s: float = -inf
    found_at: float = 0.0
    """The Unix time at which this edit of the site was detected. `SiteWatcher` sets it, because
    this module has no wall clock.
    """


class SitePlan:
    """The scheduler of one site's background checks. It takes events, such as saves, page views and
    the results of fetches, and decides which page to fetch next to see whether it has changed.
    """

    def __init__(
        self,
        pages: Pages,
        queue: RequestQueue,
        now_s: float,
        on_started: Callable[[Change | Sweep], None] = lambda _: None,
    ) -> None:
        """Create the scheduler of a site's background checks. `on_started` is called when it
        detects a new edit of the site, and when it starts a pass over the site's pages.
        """
        self.pages = pages
        self.queue = queue
        self.accounts = Accounts(queue.budget)
        self.probes = Probes(pages, queue.budget)
        self.sweeps = Sweeps(pages, self.accounts)
        self.changes: deque[Change] = deque(maxlen=CHANGES_MAX)
        self.change_count = 0
        self.orders: list[Order] = []
        """The pending orders to all nodes of the region to remove old cached copies of pages that
        have been fetched again. The caller sends them and empties this list.
        """
        self.full_until_s = -inf
        """The time until which uncached pages are not fetched in advance, because the cache was
        found to be full.
        """
        self.needs_complete_sitemap = True
        """Whether the next poll of the sitemap should download all of its files, and not only those
        that are likely to have changed. The caller resets this flag.
        """
        self.counter_seen_s = -inf
        """The last time at which a page of the site differed only in numbers that change
        repeatedly, like a visitor counter.
        """
        self._on_started = on_started
        self._unwatched_until_s = now_s
        self._gap_ended_s = -inf
        self._may_lack_removals = False
        self._obstacle_due_s = inf
        self._removal_due_s = inf
        self._unconfirmed_sweep: Sweep | None = None
        self._validators = ValidatorHistory()
        self._site_wide_test = SiteWideTest(pages)
        # When all dates of the sitemap last changed. A changed page resets this.
        self._redated_s = -inf
        self._probed_digest = 0
        self._opened_counts = Counter[int]()
        self._delayed: list[tuple[float, Request]] = []
        self._turns_since_client = CLIENT_TURNS
        pages.open(pages.front_key, now_s)

    # ---------------------------------------------------------- rule 2: hint

    def record_hint(self, now_s: float) -> None:
        """Record a request that suggests an edit of the site, such as an editor's save, and
        schedule checks of the site's pages for changes.
        """
        if now_s - self.sweeps.get_sign_s(Cause.SAVE) > OPENED_S:
            self._opened_counts.clear()
        self.sweeps.record_sign(Cause.SAVE, now_s)

    def record_gap(self, now_s: float) -> None:
        """Schedule checks of the site's pages after a restart or a change of the cluster's members.

        During such an event, reports of editors' saves may have been lost, and a node may have
        missed the order to remove an old page.
        """
        self._gap_ended_s = now_s
        self.pages.is_unpublished = True
        self.sweeps.record_gap(now_s)

    def record_sitemap_mismatch(self) -> None:
        """Record that the first sitemap is not known to list the same pages as the previous
        watcher's. After a gap, cached pages may then have been withdrawn unnoticed.
        """
        self._may_lack_removals = self._gap_ended_s > -inf

    def adopt(self, cutoffs: Cutoffs, now_s: float) -> None:
        """Take over the times before which the site's cached copies count as outdated (its
        cutoffs), after a restart or a failover.

        If the previous scheduler was still following up an edit, the site's pages are checked again
        to finish that work.
        """
        self.pages.advance(cutoffs)
        if self._is_change_open:
            self.sweeps.record_gap(now_s)

    @property
    def _is_change_open(self) -> bool:
        """Whether the site's cached files, such as images, must be marked as outdated once more
        because of its last edit.

        A save can take effect up to `SETTLE_S` later, so a file that was fetched in that time may
        still be the old one.
        """
        return self.pages.cutoffs.files_s < self.pages.cutoffs.changed_s + SETTLE_S

    def record_opened(self, opened: Opened, now_s: float) -> None:
        """Queue a background check of a page that a logged-in user has opened shortly after a save.
        It may have changed, because editors open what they have saved.
        """
        key = opened.key
        if not (self.pages.is_listed(key) or key in self.pages.by_key):
            return
        if now_s - self.sweeps.get_sign_s(Cause.SAVE) > OPENED_S:
            return
        if self.pages.open(key, now_s) is None:
            return
        if len(self._opened_counts) >= EDITORS_MAX:
            self._opened_counts.clear()
        self._opened_counts[opened.client] += 1
        self.queue.add(Request(Reason.OPENED, self._opened_counts[opened.client], key, now_s))

    def record_view(self, view: View, now_s: float) -> None:
        """Count a page view, and queue a background fetch of the page if the visitor may have got
        an old copy.

        That is the case if the page is known to be outdated. On a site where checking all pages
        takes long, it is also the case if the page has not been fetched since the last sign of an
        edit.
        """
        page = self.pages.record_view(
            view.key, view.client, view.weight, now_s, is_crawler=view.is_crawler
        )
        if page is None or not self.pages.is_evidence(page):
            return
        # The origin was unreachable, or the node did not have the page's cutoff yet.
        if view.is_stale and self.pages.is_outdated(page):
            self._queue(page, Reason.NAMED, self.pages.find_cutoff_s(page))
        if page.state != State.CACHED or view.is_crawler or self.pages.sweep_s <= SHORT_SWEEP_S:
            return
        if page.fetched_s > now_s - VIEWED_INTERVAL_S:
            return
        found_s = self.changes[-1].found_s if self.changes else -inf
        if page.fetched_s < found_s and self.accounts.find_level_s(Cause.PAGE) > 0:
            self._queue(page, Reason.SWEEP, found_s, Cause.PAGE)
        elif page.fetched_s < self.sweeps.change_sign_s + SETTLE_S:
            self._queue(page, Reason.VIEWED, now_s)

    # ------------------------------------------------------ rule 3: evidence

    def record_sitemap(self, listing: Listing, now_s: float) -> Iterator[None]:
        """Apply a new read of the sitemap, and queue checks for the pages whose entries have
        changed.

        This is a generator that yields after each page, so that the event loop is not blocked.
        """
        if listing.pages is not self.pages.entries:
            yield from self.pages.set_entries(listing.pages, now_s)
        if not (listing.has_changed or listing.is_rebuilt):
            return
        is_redated = len(listing.modified) > max(NAMED_MAX, len(listing.pages) / 2)
        keys = [*listing.removed, *listing.added, *(() if is_redated else listing.modified)]
        is_regenerated = is_redated and now_s - self._redated_s < REGENERATION_GAP_S_MAX
        if is_redated:
            self._redated_s = now_s
        if is_regenerated and not keys:
            self.sweeps.record_sign(Cause.RECURRING, now_s)
            return
        self.sweeps.record_sign(Cause.SITEMAP, now_s, is_site_wide=is_redated)
        if listing.has_changed:
            self._open_change("sitemap", keys[0] if keys else b"", now_s)
        named: list[Page] = []
        for key in dict.fromkeys([*keys, *map(self.pages.follow_redirect, keys)]):
            is_new = self.pages.is_listed(key) and len(named) < NAMED_MAX
            if (is_new or key in self.pages.by_key) and (page := self.pages.open(key, now_s)):
                named.append(page)
            yield
        named.sort(key=lambda page: page.rank)
        for count, page in enumerate(named):
            self.pages.mark_outdated(page, now_s)
            if count < NAMED_MAX:
                self._queue(page, Reason.NAMED, now_s)
                # A sitemap can show an edit before the page does.
                self._queue_later(page, Reason.NAMED, now_s + SETTLE_S)
            else:
                self._queue(page, Reason.SWEEP, now_s, Cause.SITEMAP)
            yield

    def record_check(
        self, request: Request, fetched: Fetched, started_s: float, cost_s: float, now_s: float
    ) -> bool:
        """Update a page's state with the result of a background request that has checked it for
        changes.

        Args:
            started_s: When the origin request started. For `Outcome.FOUND`, which has no request,
                this is when the cached copy was fetched.
            cost_s: The origin's response time, which has been charged to the site's budget.

        Returns:
            Whether the page has changed, so that all regions must purge it.
        """
        if cost_s and (request.cause is not None or request.reason in OPTIONAL):
            self.accounts.charge(request.cause, max(COST_S_MIN, cost_s))
        if (page := self._find_fetched_page(fetched, started_s, now_s)) is None:
            return False
        if fetched.outcome == Outcome.ABSENT:
            page.state = State.MISSING
            self.pages.schedule(page, now_s)
            self._site_wide_test.record_check(page, fetched)
            return False
        is_changed = False
        if fetched.outcome not in (Outcome.FAILED, Outcome.FOUND):
            self.pages.record_cost(page, cost_s)
            is_changed = self._compare_check(page, fetched, started_s, now_s)
            if request.key == PROBE_KEY:
                self._compare_validators(fetched, now_s)
            # The other nodes' copies are known to be current only if the bytes are the same as at
            # the last check, and no order can have been lost since then.
            is_proved = fetched.digest == page.digest and page.checked_s >= self._gap_ended_s
            if not (is_proved and fetched.digest) or fetched.outcome == Outcome.CHANGED:
                self._replace(fetched)
            page.digest = fetched.digest
            page.has_lost_copy = False
        if fetched.outcome == Outcome.FOUND and page.variant not in (None, fetched.variant):
            # No check has confirmed the copy in this variant.
            page.outdated_s = max(page.outdated_s, self.pages.cutoffs.pages_s)
        if fetched.outcome != Outcome.FAILED:
            page.variant = fetched.variant
            page.checked_s = max(page.checked_s, started_s)
        self._record_state(page, fetched, started_s, now_s)
        if self._site_wide_test.record_check(page, fetched):
            # The cutoff is the end of the sample. An earlier one would keep the old pages that a
            # 304 has revalidated during the sample.
            self._record_site_wide_change(now_s, now_s)
        return is_changed

    def record_client_fetch(self, fetched: Fetched, started_s: float, now_s: float) -> bool:
        """Update a page's state with the result of an origin fetch that a client has caused, and
        return whether the page has changed.

        Such a fetch does not replace the page's next background check. It may have got another
        variant, a different release from another server, or a 304 that hides a change.
        """
        if (page := self._find_fetched_page(fetched, started_s, now_s)) is None:
            return False
        is_changed = False
        match fetched.outcome:
            case Outcome.FAILED:
                return False
            case Outcome.UNUSABLE:  # A check must confirm that the page is gone or private.
                self.pages.mark_outdated(page, now_s)
                self._queue(page, Reason.NAMED, now_s)
                return False
            case Outcome.CHANGED:
                if fetched.is_recurring:
                    self.counter_seen_s = now_s
                is_changed = self._record_difference(page, fetched, now_s, now_s)
                self._replace(fetched)
            case Outcome.UNCHANGED:
                page.changes_in_a_row = 0
            case Outcome.STORED if page.digest not in (0, fetched.digest):
                page.has_lost_copy = True
                if self.pages.is_evidence(page):
                    self._queue(page, Reason.VIEWED, now_s)
        # This fetch does not replace the retry of the failed check.
        if page.is_failing and self.pages.is_evidence(page):
            self._queue(page, Reason.NAMED, now_s)
        self._record_state(page, fetched, started_s, now_s)
        return is_changed

    def record_foreign_change(self, page: Page, now_s: float) -> None:
        """Record that a node in another region has found a page changed, so that this region checks
        the site's other pages too.

        That node's purge has removed this region's copy, so no comparison here could find the
        change.
        """
        self.sweeps.record_difference(page, Cause.PAGE, now_s)

    def record_removed_file(self, now_s: float) -> None:
        """Record that the origin has removed a cached file, such as the stylesheet of the previous
        release.

        Any page may refer to it, so all pages will be marked as outdated. The nodes serve the file
        until then.
        """
        gap_s = min(REMOVAL_GAP_S_MAX, REMOVAL_GAP_SWEEPS * self.pages.sweep_s)
        due_s = max(now_s, self.pages.cutoffs.site_wide_s + gap_s)
        self._removal_due_s = min(self._removal_due_s, due_s)

    def record_rejection(self, now_s: float) -> None:
        """Record that the origin has begun to refuse all checks, with a status such as 401.

        Either it has banned the checks, or the site has become private. All copies are marked as
        outdated, so that the origin's responses to visitors decide.
        """
        self.pages.advance(Cutoffs(pages_s=now_s, files_s=now_s, site_wide_s=now_s))

    def _find_fetched_page(self, fetched: Fetched, started_s: float, now_s: float) -> Page | None:
        page = self.pages.by_key.get(fetched.key)
        if page is None:
            return None
        previous_age_s = fetched.born_s - fetched.previous_born_s
        # If the replaced copy is older than this plan, the site may have changed while it was not
        # watched. The 1 s allows for birth times being whole seconds.
        if fetched.previous_born_s and started_s - previous_age_s + 1 < self._unwatched_until_s:
            self._unwatched_until_s = -inf
            self.record_gap(now_s)
        return page

    def _compare_check(self, page: Page, fetched: Fetched, started_s: float, now_s: float) -> bool:
        """Process the comparison of a page that was fetched in the background with its previous
        version, and return whether the page has really changed.
        """
        has_other_bytes = page.digest not in (0, fetched.digest)
        match fetched.outcome:
            case Outcome.CHANGED:
                if fetched.is_recurring:
                    self.counter_seen_s = now_s
                return self._record_difference(page, fetched, started_s, now_s)
            case Outcome.UNUSABLE if page.state == State.CACHED or fetched.previous_born_s:
                return self._record_difference(page, fetched, started_s, now_s)
            case Outcome.STORED if has_other_bytes:
                self._record_lost_difference(page, fetched, started_s, now_s)
            case Outcome.UNCHANGED if has_other_bytes and page.has_lost_copy:
                self._record_lost_difference(page, fetched, started_s, now_s)
            case Outcome.UNCHANGED:
                page.changes_in_a_row = 0
                if fetched.has_ignored_difference:
                    self.pages.have_varying_bytes = True
        return False

    def _record_lost_difference(
        self, page: Page, fetched: Fetched, started_s: float, now_s: float
    ) -> None:
        """Record that a page's checksum differs from that of its last background check, in the case
        that the old copy has left the cache.

        Without the old copy, the contents cannot be compared. The difference therefore does not
        count as an edit if it could be due to a nonce, or to another encoding or language.
        """
        is_other_variant = fetched.variant != page.variant
        if is_other_variant and page in (self.pages.front, self.pages.choose_probed()):
            # Probes rely on this page to detect changes, and the switch to another variant may have
            # hidden one.
            self.sweeps.record_sign(Cause.PAGE, now_s)
        may_be_noise = self.pages.have_varying_bytes or is_other_variant
        self._record_difference(page, fetched._replace(is_recurring=may_be_noise), started_s, now_s)

    def _compare_validators(self, fetched: Fetched, now_s: float) -> None:
        """Schedule checks of all pages if the regularly polled page, usually the front page, has
        the same body but a new `ETag` or `Last-Modified`. That suggests that a static site has been
        rebuilt.
        """
        if fetched.digest != self._probed_digest:
            self._probed_digest = fetched.digest
            self._validators = ValidatorHistory()
        if self._validators.record(fetched.validators):
            self.sweeps.record_sign(Cause.SITEMAP, now_s)

    def _record_difference(
        self, page: Page, fetched: Fetched, started_s: float, now_s: float
    ) -> bool:
        """Record that a fetched page differs from its previous version, and return whether that is
        a real change, and not something like a counter or a random teaser.

        `started_s` is a time at which the origin already had the new version.
        """
        if page.checked_s > min(self.sweeps.change_sign_s, now_s - REPEATED_CHANGE_S):
            page.changes_in_a_row += 1
        else:  # A page that is rarely checked can have a real change at each check.
            page.changes_in_a_row = 1
        is_change = page.is_stable and not fetched.is_recurring
        previous_change_s = page.changed_s
        page.differed_s = now_s
        if is_change:
            page.changed_s = now_s
        if not self.pages.is_evidence(page):
            return is_change
        self.sweeps.record_difference(page, Cause.PAGE if is_change else Cause.RECURRING, now_s)
        if fetched.is_edited or is_change:
            self._site_wide_test.record_edit(page)
        if not is_change:
            return False
        self._redated_s = -inf
        is_deployment = fetched.has_new_assets and page is self.pages.front
        evidence: Evidence = "assets" if is_deployment else "page"
        change = self._open_change(evidence, page.key, now_s, unchanged_s=page.checked_s)
        if previous_change_s < change.found_s:  # A client's fetch and a check may both show it.
            change.page_count += 1
        if is_deployment:
            self._record_site_wide_change(started_s, now_s)
        return True

    def _record_site_wide_change(self, cutoff_s: float, now_s: float) -> None:
        """Record that all pages of the site have changed, as with a new menu, and mark every
        earlier cached copy as outdated.

        Until a page has been fetched again in the background, its visitors then wait for the origin
        instead of getting the old version.
        """
        self.sweeps.record_sign(Cause.PAGE, now_s, is_site_wide=True)
        self.pages.advance(Cutoffs(pages_s=now_s, files_s=now_s, site_wide_s=cutoff_s))

    def _open_change(
        self, evidence: Evidence, key: bytes, now_s: float, *, unchanged_s: float = -inf
    ) -> Change:
        """Return the entry in the site's list of edits to which a newly changed page belongs, and
        create it if necessary.

        One edit often shows in several pages, and the status lists it once. The page starts a new
        entry if the last entry has got no page for `CHANGE_PAUSE_S`. It also does if the origin
        still sent the page's old version after that entry was created; `unchanged_s` is the last
        time at which it did.
        """
        last = self.changes[-1] if self.changes else None
        if last is None or unchanged_s > last.found_s or now_s - last.updated_s > CHANGE_PAUSE_S:
            self.changes.append(Change(now_s, evidence, key))
            self.change_count += 1
            # The list of checked pages also reports this change to the other nodes.
            self.pages.is_unpublished = True
            self._on_started(self.changes[-1])
        elif evidence == "assets":  # Another page can show a deployment before the front page.
            last.evidence, last.key = evidence, key
        self.changes[-1].updated_s = now_s
        return self.changes[-1]

    # ------------------------------------------------------------ the copies

    def _replace(self, fetched: Fetched) -> None:
        exempt_node = 0 if fetched.outcome == Outcome.NOT_STORED else fetched.node
        self.orders.append(Order(fetched.key, exempt_node, fetched.digest))

    def _advance_cutoffs(self, now_s: float) -> None:
        """After a possible edit, mark as outdated the site's cached responses that the background
        checks do not fetch, such as images and pages outside the sitemap.

        Clients can request any number of such URLs, so checking them all could cost any amount of
        origin time. They are revalidated at their next request instead. Only the most visited of
        those pages are queued for a background fetch.
        """
        self.pages.advance(
            Cutoffs(
                # If the table is partial, most pages outside it are in the sitemap too. No sweep
                # could fetch them all again, so they are not made outdated.
                pages_s=-inf if self.pages.is_partial else now_s,
                files_s=now_s if self._is_change_open else -inf,
            )
        )
        for page in self.pages.list_unswept()[:WARMED_UNLISTED_MAX]:
            self._queue(page, Reason.UNLISTED, now_s)

    def _record_state(self, page: Page, fetched: Fetched, started_s: float, now_s: float) -> None:
        if page.has_obstacle and fetched.ttl_s:
            self.pages.retry_obstacle(page.problem, now_s)
        page.problem = fetched.problem
        page.has_obstacle = fetched.is_uncacheable
        page.is_failing = fetched.outcome == Outcome.FAILED
        # Only a retry doubles the delay. Probes and sweeps may request the page more often.
        next_delay_s = page.retry_delay_s * (2 if now_s >= page.retry_s else 1)
        match fetched.outcome:
            case Outcome.FAILED | Outcome.NOT_STORED:
                page.delay_retry(max(FAILURE_RETRY_S, next_delay_s), now_s)
            case Outcome.CACHE_FULL:
                page.state = State.MISSING
                page.retry_delay_s = 0.0
                page.retry_s = self.full_until_s = now_s + FULL_CACHE_RETRY_S
            case Outcome.UNUSABLE:
                # A page that was there a moment ago may be missing only during a deployment.
                was_expected = page.state == State.CACHED or page.outdated_s > page.fetched_s
                first_delay_s = SETTLE_S if was_expected else UNUSABLE_RETRY_S
                page.delay_retry(next_delay_s or first_delay_s, now_s)
                self._record_unusable(page, fetched, now_s)
            case _:
                self._record_copy(page, fetched, started_s, now_s)
        self.pages.update_record(page)
        self.pages.schedule(page, now_s)

    def _record_unusable(self, page: Page, fetched: Fetched, now_s: float) -> None:
        page.state = State.MISSING
        page.fetched_s = now_s
        if not self.pages.is_listed(page.key):
            self.pages.remove(page)
            return
        if page.has_obstacle:
            self._obstacle_due_s = min(self._obstacle_due_s, now_s + OBSTACLE_RETRY_S)
        self.pages.set_redirect(page.key, fetched.redirect)
        if fetched.redirect:
            self.pages.open(fetched.redirect, now_s)

    def _record_copy(self, page: Page, fetched: Fetched, started_s: float, now_s: float) -> None:
        self.probes.record_copy()
        page.state = State.CACHED
        if page.variant is None:  # A client's fetch can make the first check unnecessary.
            page.variant = fetched.variant
        page.fetched_s = max(page.fetched_s, started_s)
        page.retry_s = -inf
        page.retry_delay_s = 0.0
        page.ttl_s = fetched.ttl_s
        page.kind = fetched.kind
        page.tags = fetched.tags
        self.pages.set_redirect(page.key, b"")
        if fetched.is_ttl_final is not None:
            self.pages.set_ttl_final(page, is_final=fetched.is_ttl_final)
        if fetched.needs_second_rendering:
            self._queue_later(page, Reason.PROBE, now_s + SECOND_RENDERING_S)

    def record_missing(self, page: Page, now_s: float) -> None:
        """Record that a purge may have removed a page from the cache.

        The page is fetched again shortly, unless it turns out to have a copy.
        """
        if page.state == State.CACHED:
            page.state = State.MISSING
            page.retry_s = now_s + PURGE_RETRY_S
            self.pages.schedule(page, now_s)

    # --------------------------------------------------------- rule 5: serve

    def list_checked(self, pages: Collection[Page]) -> CheckedList:
        """Return the list from which a node's proxy engine decides whether it may serve these pages
        after their TTL, and which of their cached copies are outdated.
        """
        is_change_applied = not (
            self._is_change_open
            or self.pages.is_partial
            or any(map(self.pages.may_have_old_copy, pages))
        )
        return CheckedList(
            checked_until_ms=to_ms(self.probes.recent_until_s),
            pages_cutoff_ms=to_ms(self.pages.cutoffs.pages_s),
            files_cutoff_ms=to_ms(self.pages.cutoffs.files_s),
            # The checks cannot keep up with a site that is too large for their table.
            age_s_max=0 if self.pages.is_partial else PAGE_AGE_S_MAX,
            is_ttl_mostly_final=self.pages.is_ttl_mostly_final,
            is_change_applied=is_change_applied,
            pages=b"".join([page.record for page in pages]),
        )

    # ------------------------------------------------------------ the queue

    def pop_check(self, now_s: float) -> Request | None:
        """Return the site's next background request that checks for changes, or None if nothing is
        due or the site's budget of origin time is spent.
        """
        self.queue.budget.refill(now_s)
        self._queue_due(now_s)
        while True:
            if not self.queue.count(Reason.SWEEP):
                self._queue_swept(now_s)
            is_clients_turn = self._turns_since_client + 1 >= CLIENT_TURNS
            request = self.queue.pop(_BY_URGENCY if is_clients_turn else _CLIENTS_LAST)
            if request is None:
                return None
            if not self._is_needed(request):
                continue
            if self._must_postpone(request, now_s):
                self._postpone(self.pages.by_key[request.key], now_s)
                continue
            self._turns_since_client += 1
            if request.reason in _FOR_CLIENTS:
                self._turns_since_client = 0
            return request

    def find_due_s(self, now_s: float) -> float:
        """Return the time at which the site's next background check is due, unless an event such as
        a save arrives earlier.

        Call this after `pop_check` has returned None, to know how long to sleep.
        """
        delayed_s = self._delayed[0][0] if self._delayed else inf
        due_s = min(
            self._probe_due_s,
            self._sweep_due_s,
            self._site_wide_test.due_s,
            self.pages.due_s,
            self._obstacle_due_s,
            self._removal_due_s,
            delayed_s,
        )
        # Checks that the budget cannot pay for yet are tried again after the next probe interval.
        if self.queue.count(Reason.PROBE):
            return min(due_s, now_s + self.probes.interval_s)
        return due_s

    def is_sampled(self, page: Page) -> bool:
        """Whether this page is the next one in the sample that is being fetched to test whether all
        pages of the site have changed.
        """
        return page is self._site_wide_test.current

    def find_check_s(self, page: Page, now_s: float) -> float:
        """Estimate when a page will next be checked for changes, for `ctl explain`.

        That is now if the page is queued, and otherwise when a running pass over the site's pages
        reaches it. Without either, it is the time of the page's routine check, or of the next poll
        of the front page if that fetches this page. A new edit can make it earlier.
        """
        if any(self.queue.has(reason, page.key) for reason in CHECKS):
            return now_s
        if (wait_s := self.sweeps.estimate_wait_s(page)) is not None:
            return now_s + wait_s
        due_s = self.pages.find_due_s(page, now_s)
        if page is self.pages.choose_probed():
            due_s = min(due_s, self._probe_due_s)
        return due_s

    @property
    def _probe_due_s(self) -> float:
        hint_s = self.sweeps.get_sign_s(Cause.SAVE)
        if self.accounts.find_level_s(Cause.SAVE) <= 0:
            hint_s = -inf
        gap_s = self.sweeps.get_gap_s(Cause.SAVE) / HINT_PROBES_PER_SWEEP
        return self.probes.find_due_s(hint_s, gap_s)

    @property
    def _sweep_due_s(self) -> float:
        """The time at which the next pass over the site's pages starts, to find the changed ones.

        It waits for the first download of the sitemap, because hardly any pages are known before
        that.
        """
        return inf if self.probes.is_first_running else self.sweeps.due_s

    def _queue_due(self, now_s: float) -> None:
        if self.pages.has_removed_many:
            self.pages.has_removed_many = False
            self.queue.retain(CHECKS, self._is_needed)
        if self._removal_due_s <= now_s:
            self._removal_due_s = inf
            self._record_site_wide_change(now_s, now_s)
        if self._probe_due_s <= now_s:
            self._queue_probe(now_s)
        if (sampled := self._site_wide_test.pop_page(now_s)) is not None:
            self._queue(sampled, Reason.NAMED, now_s)
        while self._sweep_due_s <= now_s:
            self._start_sweep(now_s)
        if self._obstacle_due_s <= now_s:
            self._queue_obstacle(now_s)
        while self._delayed and self._delayed[0][0] <= now_s:
            self.queue.add(heapq.heappop(self._delayed)[1])
        if self.pages.due_s <= now_s:
            for due in islice(iter(partial(self.pages.pop_due, now_s), None), DUE_BATCH_MAX):
                self._queue(*due, now_s)

    def _queue_probe(self, now_s: float) -> None:
        self.probes.begin(now_s)
        self.queue.add(Request(Reason.PROBE, -inf, PROBE_KEY))
        # If the probe fetches another page, the front page is checked too, so that its own edits
        # appear.
        front = self.pages.front
        if front is not None and not front.is_failing and front is not self.pages.choose_probed():
            self._queue(front, Reason.PROBE, now_s)
        self.accounts.settle()
        required_s = len(self.pages.by_key) * self.pages.cost_s
        is_large = required_s > self.queue.budget.share * CHECK_INTERVAL_S_MAX / 2
        self.queue.reserves = _LARGE_SITE_RESERVES if is_large else RESERVES

    def _start_sweep(self, now_s: float) -> None:
        sweep = self.sweeps.start(now_s)
        self._on_started(sweep)
        if sweep.cause == Cause.RECURRING:
            self._unconfirmed_sweep = sweep
            return
        # A restart alone is no reason to make visitors wait.
        if self._is_change_open or self._may_lack_removals:
            self._advance_cutoffs(now_s)
        if sweep.is_repeat:
            self._may_lack_removals = False
        if sweep.cause != Cause.SITEMAP and not sweep.is_repeat:
            self.needs_complete_sitemap = True
        if self._obstacle_due_s < inf:
            self._obstacle_due_s = now_s

    def _queue_swept(self, now_s: float) -> None:
        if (swept := self.sweeps.pop_page()) is not None:
            page, sweep = swept
            self._queue(page, Reason.SWEEP, sweep.since_s, sweep.cause)
        if self._unconfirmed_sweep is not None and self._unconfirmed_sweep.has_found:
            self._unconfirmed_sweep = None
            self._advance_cutoffs(now_s)

    def _queue_obstacle(self, now_s: float) -> None:
        """Queue a fetch of one page that the origin's headers have made uncacheable, to see whether
        the site's owner has corrected them.
        """
        self._obstacle_due_s = inf
        if (page := self.pages.choose_obstructed()) is not None:
            self._obstacle_due_s = now_s + OBSTACLE_RETRY_S
            self._queue(page, Reason.REQUIRED, now_s)

    def _queue(
        self, page: Page, reason: Reason, since_s: float, cause: Cause | None = None
    ) -> None:
        self.queue.add(Request(reason, page.rank, page.key, since_s, cause))

    def _queue_later(self, page: Page, reason: Reason, due_s: float) -> None:
        """Schedule a second background fetch of a page for the time `due_s`. It goes last among the
        requests with its reason, so that it does not delay the first fetches of other pages.
        """
        heapq.heappush(self._delayed, (due_s, Request(reason, inf, page.key, due_s)))

    def _is_needed(self, request: Request) -> bool:
        if request.key == PROBE_KEY:
            return True
        if (page := self.pages.by_key.get(request.key)) is None:
            return False
        if request.reason in (Reason.REQUIRED, Reason.ROUTINE, Reason.UNLISTED):
            return page.fetched_s < request.since_s
        return page.checked_s < request.since_s

    def _must_postpone(self, request: Request, now_s: float) -> bool:
        """Whether a background request must be postponed because the cache is full.

        That applies to fetching an uncached page in advance, which would evict another object.
        """
        if request.reason != Reason.REQUIRED or now_s >= self.full_until_s:
            return False
        return self.pages.by_key[request.key].state != State.CACHED

    def _postpone(self, page: Page, now_s: float) -> None:
        page.retry_s = self.full_until_s
        self.pages.schedule(page, now_s)
