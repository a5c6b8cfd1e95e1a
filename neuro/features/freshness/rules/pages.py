"""The pages of a site that may be requested in the background, and when each one is due.

These are the pages that the site lists, and cached ones that several clients have received. A link
never permits a request, because it may be an action such as `/unsubscribe/`. Feeds and other text
documents count as pages. This module does no I/O and has no clock.
"""

from __future__ import annotations

import heapq
from collections import Counter
from dataclasses import dataclass
from enum import Enum, auto
from math import inf, sqrt
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.edge.parsing.references import URL_LENGTH_MAX
from neuro.engine.cache.change_rates import PAGE, PAGE_AGE_S_MAX, CachedCopy
from neuro.engine.checked_pages import HASH_BYTES, encode_page, to_ms
from neuro.features.freshness.rules.cutoffs import Cutoffs
from neuro.features.freshness.sending.budget import COST_S_MIN
from neuro.features.freshness.sending.queue import Reason

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping

    from neuro.engine.cache.change_rates import ChangeRates

NODE_PAGES_MAX: Final = 100_000
"""The most pages in the tables of all sites that one node watches."""
LISTED_MAX: Final = 20_000
"""The most sitemap entries of one site that are all kept in its table. With a larger sitemap, the
table is *partial*: it has only the pages that visitors view or whose entries change.
"""
UNLISTED_MAX: Final = 2_000
"""The most pages of a site that are checked although its sitemap does not list them. Such a page
qualifies once two different clients have requested it.
"""
SURPLUS_MAX: Final = 2_000
"""The number of pages by which a partial table may be larger than what the caches can hold. Checks
of further pages would be useless, because they have been evicted.
"""
FIRST_CLIENTS_MAX: Final = 2_000
"""The most unlisted pages of a site for which the first client is remembered. A request of another
client then adds the page to the table.
"""
CHECK_INTERVAL_S_MIN: Final = 600.0
"""The least time between routine checks of a page."""
CHECK_INTERVAL_S_MAX: Final = 0.95 * PAGE_AGE_S_MAX
DEMAND_PERIOD_S: Final = 600.0
"""A page's view rate is its views divided by a whole number of these periods, and at least one.

A single view just after the start then does not look like a high rate. The rate also stays constant
within a period, so a page's due time does not move a little each time that it is reached.
"""
MEAN_CHECKS: Final = 32
"""The number of recent checks over which the origin time of a check is averaged."""
CHECK_PRICE: Final = 0.005
"""The cost of one routine check, in outdated page views. With 0.005, 200 checks are worth as much
as avoiding one outdated view. A higher value makes routine checks rarer.
"""
CRAWLER_DEMAND: Final = 0.1
"""The demand that a crawler's request adds. A person's view adds 1."""
HALF_LIFE_S: Final = 7 * 86_400
UNCHECKED_RISK_MAX: Final = 0.02
"""A site with a partial table has too many pages to keep them all checked. Such a page is served
after its TTL, without the staleness budget, only while the probability that it has changed is below
this value. If pages change once a day, that is the first 29 minutes.
"""
UNSTABLE_CHANGES: Final = 3
"""If a page differs at this many checks in a row, it is taken to change by itself, as with a random
teaser. Its differences then no longer count as edits.
"""


class State(Enum):
    """What is known about a page's copy."""

    UNKNOWN = auto()
    CACHED = auto()
    MISSING = auto()


@dataclass(slots=True, eq=False)
class Page:
    """One page of a site."""

    key: bytes
    added_s: float = -inf
    demand: float = 0.0
    """The page's number of views, which is halved every `HALF_LIFE_S`."""
    state: State = State.UNKNOWN
    checked_s: float = -inf
    """The start time of the page's last successful check."""
    fetched_s: float = -inf
    """The start time of the page's last fetch from the origin, by a check or for a client."""
    digest: int = 0
    """The checksum of its body at the last check, or 0."""
    variant: int | None = None
    """The checksum of the variant that is checked, or None if that is not known yet."""
    has_lost_copy: bool = False
    """Whether a client's fetch has stored a body with another checksum since the last check. The
    old copy had left the cache, so the two were not compared.
    """
    differed_s: float = -inf
    changed_s: float = -inf
    """The last time that the page has differed by more than noise, such as a counter."""
    outdated_s: float = -inf
    """When something has shown that this page in particular has changed, such as its `lastmod`."""
    retry_s: float = -inf
    """The earliest time of a check, if it has no copy or its last check has failed."""
    due_s: float = inf
    retry_delay_s: float = 0.0
    """The present delay between retries, or 0 if the last check has stored the page."""
    changes_in_a_row: int = 0
    is_failing: bool = False
    has_obstacle: bool = False
    """Whether a response header, such as `Set-Cookie` or `Cache-Control: private`, keeps the page
    out of the cache.
    """
    has_varying_urls: bool | None = None
    ttl_s: float = 0.0
    kind: int = PAGE
    tags: bytes = b""
    problem: str = ""
    may_be_stale: bool = True
    """Whether the site's rules allow serving it after its TTL."""
    record: bytes = b""
    """The page's encoded entry in the list that the watcher sends to the engines. It starts with
    the hash of the page's key.
    """

    @property
    def is_stable(self) -> bool:
        """Whether a difference suggests an edit, because the page does not change by itself."""
        return self.changes_in_a_row < UNSTABLE_CHANGES

    @property
    def lacks_known_copy(self) -> bool:
        """Whether the watcher knows no copy of the page, and no retry is pending.

        A check for a missing page then needs no origin request if it finds a copy in the cache.
        """
        return self.state != State.CACHED and not self.retry_delay_s

    @property
    def rank(self) -> float:
        """The page's position in the queue, where lower values go first.

        More visited pages have lower ranks. Among pages without views, short URLs such as `/` go
        first.
        """
        return len(self.key) / URL_LENGTH_MAX * CRAWLER_DEMAND - self.demand

    def delay_retry(self, delay_s: float, now_s: float) -> None:
        """Set the time of the next check, after one that has stored nothing."""
        self.retry_delay_s = min(CHECK_INTERVAL_S_MAX, delay_s)
        self.retry_s = now_s + self.retry_delay_s


@dataclass(slots=True)
class PageAllowance:
    """The number of pages that the sites of a node can still add."""

    free_count: int = NODE_PAGES_MAX
    free_first_clients: int = NODE_PAGES_MAX
    count_cached: Callable[[], float] = lambda: inf
    """Returns the number of pages that fit into the caches, or infinity until they are full."""


class Pages:
    """The table of one site's pages."""

    def __init__(
        self,
        front_key: bytes,
        rates: ChangeRates,
        allowance: PageAllowance,
        gap_s: float,
        now_s: float,
        allows_stale: Callable[[bytes], bool] = lambda _: True,
    ) -> None:
        """Create an empty table.

        Args:
            gap_s: The least time between two checks.
            allows_stale: Whether the site's rules allow serving a key after its TTL.
        """
        self.by_key: dict[bytes, Page] = {}
        self.entries: Collection[bytes] = ()
        """The keys in the sitemap."""
        self.is_partial = False
        """Whether the sitemap has more pages than the table can hold."""
        self.has_removed_many = False
        """Whether the queue may have many requests for removed pages. The plan resets this."""
        self.is_unpublished = True
        """Whether this table has changed since the watcher last sent its list to the engines. The
        watcher resets this.
        """
        self.is_list_urgent = False
        """Whether such an unsent change makes a copy outdated, so that the list should be sent at
        once. The watcher resets this.
        """
        self.front_key = front_key
        self.have_varying_bytes = False
        """Whether a page has differed only in a region that comparisons ignore."""
        self.cutoffs = Cutoffs()
        self.cost_s = COST_S_MIN
        """The average origin time for a page that sweeps check."""
        self._cost_count = 0
        self._query_count = 0  # The pages whose URLs have a query.
        self._gap_s = gap_s
        self._allows_stale = allows_stale
        self._rates = rates
        self._allowance = allowance
        self._redirects: dict[bytes, bytes] = {}
        self._redirect_targets = Counter[bytes]()
        self._count_max = UNLISTED_MAX
        self._first_clients: dict[int, int] = {}  # By hash of the key.
        self._varying_counts = Counter[bool | None]()
        self._schedule: list[tuple[float, bytes]] = []
        self._counted_since_s = now_s

    # ------------------------------------------------------------ membership

    def is_listed(self, key: bytes) -> bool:
        """Whether the site itself has published a URL, so that no client has invented it."""
        return key == self.front_key or key in self.entries or key in self._redirect_targets

    def open(self, key: bytes, now_s: float) -> Page | None:
        """Return the table's entry for a key, and add it if necessary.

        Returns None if the key is too long or the node's limit is reached. The caller must know
        that the URL is safe to request.
        """
        if (page := self.by_key.get(key)) is not None:
            return page
        is_crowded = self.is_partial and self._allowance.free_count <= 0
        if is_crowded or len(self.by_key) >= self._count_max:
            self._remove_least_demanded()
        # A partial table gains a page at each first view, and does not learn of evictions. It would
        # therefore grow to its limit even if the caches can hold only a small part of that.
        if self.is_partial and len(self.by_key) >= self._allowance.count_cached() + SURPLUS_MAX:
            self._remove_least_demanded(SURPLUS_MAX // 2)
        if len(key) > URL_LENGTH_MAX or self._allowance.free_count <= 0:
            return None
        page = self.by_key[key] = Page(key, now_s, may_be_stale=self._allows_stale(key))
        self._allowance.free_count -= 1
        if b"?" in key:
            self._query_count += 1
        self.update_record(page)
        self.schedule(page, now_s)
        return page

    def restore(self, demand: Mapping[bytes, float], now_s: float) -> None:
        """Add the pages that the previous watcher has checked, with their demand."""
        for key, each in demand.items():
            if (page := self.open(key, now_s)) is not None:
                page.demand = each

    def remove(self, page: Page) -> None:
        """Stop checking a page."""
        if self.by_key.get(page.key) is page:
            del self.by_key[page.key]
            self.is_unpublished = True
            self._allowance.free_count += 1
            if b"?" in page.key:
                self._query_count -= 1
            self.set_varying_urls(page, has_varying_urls=None)

    def close(self) -> None:
        """Remove all pages."""
        self._allowance.free_count += len(self.by_key)
        self.by_key.clear()
        self._query_count = 0
        self._forget_first_clients()

    def set_entries(self, entries: Collection[bytes], now_s: float) -> Iterator[None]:
        """Replace the sitemap's keys, and add their pages unless there are too many.

        This is a generator that yields after each page, so that the event loop is not blocked.
        """
        self.entries = entries
        # One site leaves half of the free space to the others.
        count_max = min(LISTED_MAX, len(self.by_key) + self._allowance.free_count // 2)
        self.is_partial = len(entries) > count_max
        self._count_max = min(count_max, len(entries)) + UNLISTED_MAX
        for page in [*self.by_key.values()]:  # Its cutoff depends on whether it is listed.
            self.update_record(page)
            yield
        if not self.is_partial:
            for key in entries:
                self.open(key, now_s)
                yield

    def set_redirect(self, key: bytes, target: bytes) -> None:
        """Record the key to which a listed page redirects, so that the target counts as listed too.

        An empty `target` means that the page does not redirect.
        """
        if previous := self._redirects.pop(key, b""):
            self._redirect_targets -= Counter([previous])
        if target:
            self._redirects[key] = target
            self._redirect_targets[target] += 1

    def follow_redirect(self, key: bytes) -> bytes:
        """Return the key to which a listed page redirects, or else the same key."""
        return self._redirects.get(key, key)

    def _remove_least_demanded(self, count: int | None = None) -> None:
        """Make room in the table by removing the least visited pages: `count` of them, or else
        half.

        Only unlisted pages are removed, unless the table is partial.
        """
        optional = [
            page
            for page in self.by_key.values()
            if (self.is_partial and page.key != self.front_key) or not self.is_listed(page.key)
        ]
        # Among pages with equal demand, the older ones are the likeliest to have been evicted.
        optional.sort(key=lambda page: (page.demand, page.added_s))
        for page in optional[: count or (len(optional) + 1) // 2]:
            self.remove(page)
        self._schedule = sorted(entry for entry in self._schedule if entry[1] in self.by_key)
        self.has_removed_many = True

    # ---------------------------------------------------------------- demand

    def record_view(
        self, key: bytes, client: int, weight: int, now_s: float, *, is_crawler: bool
    ) -> Page | None:
        """Count views of a cached page, and return its entry.

        Returns None for a page that must not be requested in the background. That is an unlisted
        page until two different clients that are not crawlers have viewed it.
        """
        if now_s - self._counted_since_s > 2 * HALF_LIFE_S:
            self._halve_demand()
        if key not in self.by_key and not self.is_listed(key):
            if is_crawler or not self._has_other_client(key, client):
                return None
            if (page := self.open(key, now_s)) is not None:
                # No check has confirmed the copy that its first client may have left on a node.
                page.outdated_s = self.cutoffs.pages_s
                self.update_record(page)
        if (page := self.open(key, now_s)) is not None:
            page.demand += weight * CRAWLER_DEMAND if is_crawler else weight
        return page

    def _has_other_client(self, key: bytes, client: int) -> bool:
        """Whether another client has viewed an unlisted page. If none has, remember this one."""
        if (first := self._first_clients.get(hash(key))) is not None:
            return first != client
        if client:
            self._first_clients[hash(key)] = client
            self._allowance.free_first_clients -= 1
        if len(self._first_clients) > FIRST_CLIENTS_MAX or self._allowance.free_first_clients < 0:
            del self._first_clients[next(iter(self._first_clients))]
            self._allowance.free_first_clients += 1
        return False

    def _forget_first_clients(self) -> None:
        self._allowance.free_first_clients += len(self._first_clients)
        self._first_clients.clear()

    def forget(self, prefixes: tuple[bytes, ...]) -> None:
        """Erase what clients' requests have shown about the keys with these prefixes."""
        self._forget_first_clients()
        for page in [page for page in self.by_key.values() if page.key.startswith(prefixes)]:
            page.demand = 0
            if not self.is_listed(page.key):
                self.remove(page)

    def list_swept(self) -> list[Page]:
        """Return the pages that sweeps check, the most visited first.

        This includes pages that have no copy on the node that owns their key, because another node
        may still have an old one.
        """
        pages = (page for page in self.by_key.values() if self.is_evidence(page))
        return sorted((page for page in pages if not page.has_obstacle), key=lambda p: p.rank)

    def list_unswept(self) -> list[Page]:
        """Return the pages of the table that sweeps skip, the most visited first.

        The site does not list them, so clients may have made up their URLs.
        """
        pages = (page for page in self.by_key.values() if not self.is_evidence(page))
        return sorted(pages, key=lambda page: page.rank)

    def list_by_last_check(self) -> list[Page]:
        """Return the pages that may have a copy and count as evidence, the last checked first."""
        pages = [page for page in self.list_swept() if page.state != State.MISSING]
        return sorted(pages, key=lambda page: page.checked_s, reverse=True)

    def _halve_demand(self) -> None:
        self._counted_since_s += HALF_LIFE_S
        for page in [*self.by_key.values()]:
            page.demand /= 2
            is_optional = self.is_partial or not self.is_listed(page.key)
            if is_optional and page.demand < CRAWLER_DEMAND:
                self.remove(page)

    # --------------------------------------------------------------- cutoffs

    def advance(self, other: Cutoffs) -> None:
        """Move each of the site's cutoffs forward to the one in `other`, if that is later."""
        previous, self.cutoffs = self.cutoffs, self.cutoffs.merge(other)
        self.is_unpublished |= self.cutoffs != previous
        if self.cutoffs._replace(changed_s=previous.changed_s) == previous:
            return
        self.is_list_urgent = True
        is_site_wide = self.cutoffs.site_wide_s > previous.site_wide_s
        for page in self.by_key.values():
            if is_site_wide or not self.is_evidence(page):
                self.update_record(page)

    def mark_outdated(self, page: Page, now_s: float) -> None:
        """Record that the present copies of one page are outdated."""
        page.outdated_s = now_s
        self.is_list_urgent = True
        self.update_record(page)

    def find_cutoff_s(self, page: Page) -> float:
        """Return a page's cutoff: a copy of its checked variant is outdated if it was fetched
        before this time.
        """
        if self.is_evidence(page):  # A sweep replaces it, so visitors need not wait.
            return max(page.outdated_s, self.cutoffs.site_wide_s)
        return max(page.outdated_s, self.cutoffs.pages_s, self.cutoffs.files_s)

    def is_outdated(self, page: Page) -> bool:
        """Whether no check has confirmed a page since its cutoff."""
        return page.checked_s < self.find_cutoff_s(page)

    # ------------------------------------------------------------ properties

    @property
    def front(self) -> Page | None:
        """The front page, or the target of its redirect, unless it has no copy."""
        page = self.by_key.get(self.follow_redirect(self.front_key))
        return None if page is None or page.state == State.MISSING else page

    def is_evidence(self, page: Page) -> bool:
        """Whether a difference in this page counts as a change of the site.

        That holds for listed pages. Any client can add another URL, such as a search, so those do
        not count. On a site without a sitemap, every URL without a query counts.
        """
        return self.is_listed(page.key) or (not self.entries and b"?" not in page.key)

    def choose_probed(self) -> Page | None:
        """Return the page that probes compare.

        That is the front page, unless it has no copy, fails or changes by itself. The most visited
        page without those problems then takes its place.
        """
        if (front := self.front) is not None and front.is_stable and not front.retry_delay_s:
            return front
        usable = (
            page
            for page in self.by_key.values()
            if not self._needs_copy(page) and page.is_stable and self.is_evidence(page)
        )
        return min(usable, key=lambda page: page.rank, default=front)

    def choose_obstructed(self) -> Page | None:
        """Return one page that the origin's headers keep out of the cache, to try it again.

        Among the pages with the most common reason, it is the one that was checked longest ago.
        """
        pages = [page for page in self.by_key.values() if page.has_obstacle]
        counts = Counter(page.problem for page in pages)
        return min(pages, key=lambda page: (-counts[page.problem], page.checked_s), default=None)

    def retry_obstacle(self, problem: str, now_s: float) -> None:
        """Fetch all pages again that were uncacheable for this reason.

        One of them has become cacheable, so the owner has probably corrected the headers.
        """
        for page in self.by_key.values():
            if page.has_obstacle and page.problem == problem:
                page.has_obstacle = False
                page.retry_s = now_s
                self.schedule(page, now_s)

    @property
    def swept_count(self) -> int:
        """About the number of pages that sweeps check."""
        if self.entries:
            return min(len(self.by_key), len(self.entries))
        return len(self.by_key) - self._query_count

    @property
    def turn_s(self) -> float:
        """The usual time from one check of a sweep to the next."""
        return max(self.cost_s, self._gap_s)

    @property
    def sweep_s(self) -> float:
        """The time that a complete sweep takes."""
        return self.swept_count * self.turn_s

    def record_cost(self, page: Page, cost_s: float) -> None:
        """Record the origin time of a successful check."""
        if self.is_evidence(page):
            self._cost_count = min(MEAN_CHECKS, self._cost_count + 1)
            self.cost_s += (max(COST_S_MIN, cost_s) - self.cost_s) / self._cost_count

    def set_varying_urls(self, page: Page, *, has_varying_urls: bool | None) -> None:
        """Record whether a page has a URL that differs at each rendering, and so may expire."""
        self._varying_counts[page.has_varying_urls] -= 1
        self._varying_counts[has_varying_urls] += 1
        page.has_varying_urls = has_varying_urls

    def find_age_s_max(self) -> float:
        """Return the greatest age at which the checks allow serving a page after its TTL."""
        if not self.is_partial:
            return PAGE_AGE_S_MAX
        # No budget could keep such a site checked, so only a copy's age limits its risk.
        any_page = CachedCopy.from_key(self.front_key, PAGE, 0, CHECK_INTERVAL_S_MIN)
        all_pages, *_ = self._rates.list_levels(any_page)
        return min(PAGE_AGE_S_MAX, UNCHECKED_RISK_MAX / all_pages.rate)

    def update_record(self, page: Page) -> None:
        """Encode a page for the engines' list, after its state has changed."""
        is_swept = self.is_evidence(page)
        cutoff_s = self.find_cutoff_s(page)
        # A page that was added after the change is in none of its sweeps.
        is_queued = is_swept and page.checked_s < cutoff_s and page.added_s <= cutoff_s
        if page.fetched_s >= cutoff_s:
            # The engine knows only the second of a fetch, and takes the cutoff's own as too early.
            cutoff_s -= 1
        record = encode_page(
            (page.record or hash_key(page.key))[:HASH_BYTES],
            cutoff_ms=to_ms(cutoff_s),
            variant=page.variant,
            is_ttl_final=page.has_varying_urls if page.may_be_stale else True,
            is_stable=page.is_stable,
            is_swept=is_swept,
            is_queued=is_queued,
        )
        if record != page.record:
            page.record = record
            self.is_unpublished = True

    @property
    def have_mostly_varying_urls(self) -> bool:
        """Whether most of the compared pages have a URL that differs at each rendering."""
        return self._varying_counts[True] > self._varying_counts[False]

    # -------------------------------------------------------------- schedule

    @property
    def due_s(self) -> float:
        """The time at which `pop_due` has work."""
        return self._schedule[0][0] if self._schedule else inf

    def schedule(self, page: Page, now_s: float) -> None:
        """Compute when a page is due, after its state has changed."""
        self._schedule_at(page, self.find_due_s(page, now_s))

    def pop_due(self, now_s: float) -> tuple[Page, Reason] | None:
        """Return a page that needs a check apart from sweeps, if there is one."""
        while self.due_s <= now_s:
            due_s, key = heapq.heappop(self._schedule)
            page = self.by_key.get(key)
            if page is None or page.due_s != due_s:
                continue
            page.due_s = inf
            if (due_s := self.find_due_s(page, now_s)) > now_s:
                self._schedule_at(page, due_s)
            elif page.is_failing and self.is_evidence(page):
                return page, Reason.NAMED  # Sweeps have skipped it.
            elif self._needs_copy(page) or now_s >= page.fetched_s + CHECK_INTERVAL_S_MAX:
                return page, Reason.REQUIRED
            else:  # The budget may never allow a routine check.
                self._schedule_at(page, page.fetched_s + CHECK_INTERVAL_S_MAX)
                return page, Reason.ROUTINE
        return None

    def _schedule_at(self, page: Page, due_s: float) -> None:
        # A later time is found when the earlier one is due, so fetches do not fill the heap.
        if due_s < page.due_s:
            page.due_s = due_s
            heapq.heappush(self._schedule, (due_s, page.key))

    def find_due_s(self, page: Page, now_s: float) -> float:
        """Return the time of a page's next check apart from probes and sweeps."""
        if self._needs_copy(page):
            return max(page.retry_s, now_s)
        return page.fetched_s + self._find_interval_s(page, now_s)

    @staticmethod
    def _needs_copy(page: Page) -> bool:
        return page.state != State.CACHED or page.retry_delay_s > 0

    def _find_interval_s(self, page: Page, now_s: float) -> float:
        """Return the time between routine checks of a page.

        A shorter interval means fewer outdated views, but more checks at `CHECK_PRICE` each. The
        result minimizes the sum of both, so pages that change often or have many views are checked
        more often. It is never shorter than the page's TTL, unless that exceeds
        `CHECK_INTERVAL_S_MAX`.
        """
        if not page.demand:
            return CHECK_INTERVAL_S_MAX
        change_rate = self._rates.estimate_rate(
            CachedCopy.from_key(page.key, page.kind, 0, page.ttl_s)
        )
        period_count = max(1, (now_s - self._counted_since_s) // DEMAND_PERIOD_S)
        view_rate = page.demand / (period_count * DEMAND_PERIOD_S)
        interval_s = sqrt(2 * CHECK_PRICE / (change_rate * view_rate))
        return min(CHECK_INTERVAL_S_MAX, max(CHECK_INTERVAL_S_MIN, page.ttl_s, interval_s))
