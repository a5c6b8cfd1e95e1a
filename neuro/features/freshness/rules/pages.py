"""The table of a site's pages that may be requested in the background, and when each one is due to
be checked for changes.

It has the *listed* pages, which are the front page and those in the sitemap, and cached pages that
several clients have received. A link never permits a request, because it may be an action such as
`/unsubscribe/`. Feeds and other text documents count as pages. This module does no I/O and has no
clock.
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
from neuro.util.scaled_clock import to_real_s

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping

    from neuro.engine.cache.change_rates import ChangeRates

NODE_PAGES_MAX: Final = 100_000
"""The most pages, over all sites, for which one node schedules background checks for changes."""
LISTED_MAX: Final = 20_000
"""The largest sitemap, in entries, whose pages are all checked for changes in the background. With
a larger one, the site's table of checked pages is *partial*: it has only the pages that visitors
view or whose sitemap entries change.
"""
UNLISTED_MAX: Final = 2_000
"""The most pages of a site that are checked for changes in the background although its sitemap does
not list them. Such a page qualifies once two different clients have requested it.
"""
SURPLUS_MAX: Final = 2_000
"""On a site that is too large for all pages to be checked for changes, the node tracks at most this
many more pages than the caches can hold. Checking further pages would be useless, because they have
been evicted.
"""
FIRST_CLIENTS_MAX: Final = 2_000
"""The most pages outside a site's sitemap for which the node remembers the first client that
requested them. Once a different client requests such a page, it is checked for changes in the
background.
"""
CHECK_INTERVAL_S_MIN: Final = to_real_s(600)
"""The least time between two routine background checks of a page, which are those that are sent
although nothing suggests an edit.
"""
CHECK_INTERVAL_S_MAX: Final = 0.95 * PAGE_AGE_S_MAX
DEMAND_PERIOD_S: Final = 600.0
"""The step to which the elapsed time is rounded down when a page's views per second are computed.
At least one such period is assumed.

A single view just after the start then does not look like a high rate. The rate also stays constant
within a period, so the time of the page's next background check, which depends on it, does not move
a little each time that it is reached.
"""
MEAN_CHECKS: Final = 32
"""The number of recent background fetches of a site's pages over which the origin's response time
is averaged.
"""
CHECK_PRICE: Final = 0.005
"""The cost of one routine background check of a page, relative to one visitor getting an outdated
page. With 0.005, avoiding one outdated view is worth 200 checks. A higher value makes routine
checks rarer.
"""
CRAWLER_DEMAND: Final = 0.1
"""The weight of a crawler's request in a page's view count, which determines how soon the page is
checked for changes. A person's view has the weight 1.
"""
HALF_LIFE_S: Final = 7 * 86_400
UNSTABLE_CHANGES: Final = 3
"""If a page differs at this many background fetches in a row, it is assumed to change by itself, as
with a random teaser. Its differences then no longer count as edits.
"""


class State(Enum):
    """Whether a page was in the cache when it was last fetched or looked up."""

    UNKNOWN = auto()
    CACHED = auto()
    MISSING = auto()


@dataclass(slots=True, eq=False)
class Page:
    """The state of one page that is checked for changes in the background: its popularity, the
    results of its last fetches, and the time of its next check.
    """

    key: bytes
    added_s: float = -inf
    demand: float = 0.0
    """The page's number of views, which is halved every `HALF_LIFE_S` so that old views count less.
    Popular pages are checked for changes first, and more often.
    """
    state: State = State.UNKNOWN
    checked_s: float = -inf
    """The start time of the last successful background request that checked the page for
    changes.
    """
    fetched_s: float = -inf
    """The start time of the page's last fetch from the origin, either in the background or for a
    client.
    """
    digest: int = 0
    """The checksum of the page at its last background check, or 0 if it is unknown."""
    variant: int | None = None
    """A checksum that identifies the one `Vary` variant of the page that background requests fetch,
    or None if that is not known yet.
    """
    has_lost_copy: bool = False
    """Whether a client's miss has stored a different body for the page since its last background
    check. The old copy had left the cache, so only the checksums could be compared, and not the
    contents.
    """
    differed_s: float = -inf
    changed_s: float = -inf
    """The last time at which a fetch found the page changed. Differences that occur without an
    edit, as in a visitor counter, do not count.
    """
    outdated_s: float = -inf
    """The last time at which something showed that this particular page has changed, such as a new
    `lastmod` in the sitemap. Copies that were cached earlier are outdated.
    """
    retry_s: float = -inf
    """The earliest time at which the page is fetched again in the background, if it is not cached
    or its last fetch has failed.
    """
    due_s: float = inf
    retry_delay_s: float = 0.0
    """The current backoff between background attempts to fetch and cache the page, or 0 if the last
    attempt has succeeded.
    """
    changes_in_a_row: int = 0
    is_failing: bool = False
    has_obstacle: bool = False
    """Whether a response header, such as `Set-Cookie` or `Cache-Control: private`, keeps the page
    out of the cache.
    """
    is_ttl_final: bool | None = None
    """As in `Fetched`."""
    ttl_s: float = 0.0
    kind: int = PAGE
    tags: bytes = b""
    problem: str = ""
    may_be_stale: bool = True
    """Whether the site's rules allow serving this page from the cache after its TTL."""
    record: bytes = b""
    """The page's binary entry in the list of background-checked pages that is sent to the proxy
    engine of each node. It starts with the hash of the page's cache key.
    """

    @property
    def is_stable(self) -> bool:
        """Whether the page stays the same between edits, so that a difference suggests an edit.
        False for a page that changes by itself, as with a random teaser.
        """
        return self.changes_in_a_row < UNSTABLE_CHANGES

    @property
    def lacks_known_copy(self) -> bool:
        """Whether the page is not known to be cached, and no earlier attempt to fetch it has
        failed.

        It may be cached nevertheless, as after a restart. The background fetch of such a page
        therefore looks in the cache first, and skips the origin request if it finds a copy.
        """
        return self.state != State.CACHED and not self.retry_delay_s

    @property
    def rank(self) -> float:
        """The page's priority in the queue of background requests, where lower values go first.

        More visited pages have lower values. Among pages without views, short URLs such as `/` go
        first.
        """
        return len(self.key) / URL_LENGTH_MAX * CRAWLER_DEMAND - self.demand

    def delay_retry(self, delay_s: float, now_s: float) -> None:
        """Schedule the next background attempt to fetch the page, after one that has not cached it.
        The delay is capped at `CHECK_INTERVAL_S_MAX`.
        """
        self.retry_delay_s = min(CHECK_INTERVAL_S_MAX, delay_s)
        self.retry_s = now_s + self.retry_delay_s


@dataclass(slots=True)
class PageAllowance:
    """The remaining capacity, shared by all sites of a node, for pages that are checked for changes
    in the background. It bounds the memory that their tables use.
    """

    free_count: int = NODE_PAGES_MAX
    free_first_clients: int = NODE_PAGES_MAX
    count_cached: Callable[[], float] = lambda: inf
    """A function that estimates how many pages fit into the caches of all nodes. It returns
    infinity until this node's cache has been full.
    """


class Pages:
    """The table of one site's pages that are checked for changes in the background, with the
    schedule of those checks.
    """

    def __init__(
        self,
        front_key: bytes,
        rates: ChangeRates,
        allowance: PageAllowance,
        gap_s: float,
        now_s: float,
        allows_stale: Callable[[bytes], bool] = lambda _: True,
    ) -> None:
        """Create an empty table of the pages that are checked for changes in the background.

        Args:
            front_key: The cache key of the site's front page.
            gap_s: The least time between two background requests to the site's origin.
            allows_stale: Returns whether the site's rules allow serving a key after its TTL.
        """
        self.by_key: dict[bytes, Page] = {}
        self.entries: Collection[bytes] = ()
        """The cache keys of all pages that the site's sitemap lists."""
        self.is_partial = False
        """Whether the site's sitemap has too many pages to check them all for changes. The table
        then has only those that visitors view or whose sitemap entries change.
        """
        self.has_removed_many = False
        """Whether many pages have just been dropped from this table, so that their queued
        background requests should be discarded. `SitePlan` does that, and resets this flag.
        """
        self.is_unpublished = True
        """Whether the list of background-checked pages has changed since it was last sent to the
        proxy engines of the region's nodes. `SiteWatcher` sends it, and resets this flag.
        """
        self.is_list_urgent = False
        """Whether the list of background-checked pages should be sent to the nodes at once, because
        a change that they do not know yet makes cached copies outdated. `SiteWatcher` resets this
        flag.
        """
        self.front_key = front_key
        self.have_varying_bytes = False
        """Whether any page of the site has had different bytes without an edit, as with a nonce. A
        different checksum alone then does not prove that a page has changed.
        """
        self.cutoffs = Cutoffs()
        self.cost_s = COST_S_MIN
        """The origin's average response time for the pages that are fetched again after an edit of
        the site.
        """
        self._cost_count = 0
        self._query_count = 0  # The pages whose URLs have a query.
        self._gap_s = gap_s
        self._allows_stale = allows_stale
        self._rates = rates
        self._allowance = allowance
        self._redirects: dict[bytes, bytes] = {}
        self._redirect_targets = Counter[bytes]()
        self._count_max = UNLISTED_MAX
        # The first client of each unlisted page, by the hash of the page's key.
        self._first_clients: dict[int, int] = {}
        self._final_counts = Counter[bool | None]()
        self._schedule: list[tuple[float, bytes]] = []
        self._counted_since_s = now_s

    # ------------------------------------------------------------ membership

    def is_listed(self, key: bytes) -> bool:
        """Whether a URL is the front page, is in the sitemap, or is the target of a redirect from
        one of those. The site itself has then published it, so no client can have invented it.
        """
        return key == self.front_key or key in self.entries or key in self._redirect_targets

    def open(self, key: bytes, now_s: float) -> Page | None:
        """Return a page's entry in the table of background-checked pages, and add it if necessary.

        Returns None if the key is too long or the node tracks too many pages. An added page will be
        fetched, so the caller must know that its URL is safe to request.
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
        """Add the pages that were checked for changes before a restart or a reload. `demand` has
        their saved view counts, by cache key.
        """
        for key, each in demand.items():
            if (page := self.open(key, now_s)) is not None:
                page.demand = each

    def remove(self, page: Page) -> None:
        """Remove a page from the table, so that it is no longer checked for changes in the
        background.
        """
        if self.by_key.get(page.key) is page:
            del self.by_key[page.key]
            self.is_unpublished = True
            self._allowance.free_count += 1
            if b"?" in page.key:
                self._query_count -= 1
            self.set_ttl_final(page, is_final=None)

    def close(self) -> None:
        """Remove all pages from the site's table of background-checked pages, and return their
        capacity to the node's other sites.
        """
        self._allowance.free_count += len(self.by_key)
        self.by_key.clear()
        self._query_count = 0
        self._forget_first_clients()

    def set_entries(self, entries: Collection[bytes], now_s: float) -> Iterator[None]:
        """Record the cache keys that the sitemap now lists, and start checking those pages for
        changes, unless there are too many.

        This is a generator that yields after each page, so that the event loop is not blocked.
        """
        self.entries = entries
        # A site takes at most half of the node's free capacity, so that other sites get some.
        count_max = min(LISTED_MAX, len(self.by_key) + self._allowance.free_count // 2)
        self.is_partial = len(entries) > count_max
        self._count_max = min(count_max, len(entries)) + UNLISTED_MAX
        # A page's cutoff depends on whether the sitemap lists it.
        for page in [*self.by_key.values()]:
            self.update_record(page)
            yield
        if not self.is_partial:
            for key in entries:
                self.open(key, now_s)
                yield

    def set_redirect(self, key: bytes, target: bytes) -> None:
        """Record the URL to which a page of the sitemap redirects, so that the target is treated as
        if the sitemap listed it too.

        An empty `target` means that the page does not redirect.
        """
        if previous := self._redirects.pop(key, b""):
            self._redirect_targets -= Counter([previous])
        if target:
            self._redirects[key] = target
            self._redirect_targets[target] += 1

    def follow_redirect(self, key: bytes) -> bytes:
        """Return the cache key to which a page of the sitemap redirects, or the given key if no
        redirect is known.
        """
        return self._redirects.get(key, key)

    def _remove_least_demanded(self, count: int | None = None) -> None:
        """Free space in the table of background-checked pages by dropping the least visited ones.

        Pages of the sitemap can be dropped only if the sitemap is too large for the table. Of the
        pages that can be dropped, `count` are, or half if it is None.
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
        """Add `weight` views to a cached page's view count, and return its entry in the table of
        background-checked pages.

        Returns None for a page that must not be requested in the background. That applies to a page
        outside the sitemap, until two different clients that are not crawlers have viewed it.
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
        """Whether a different client has already viewed this page, which the sitemap does not list.
        If none has, this client is remembered as the page's first.
        """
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
        """Erase what was learned from clients' requests about the URLs with these prefixes. Their
        view counts are reset, and those outside the sitemap are no longer checked for changes.
        """
        self._forget_first_clients()
        for page in [page for page in self.by_key.values() if page.key.startswith(prefixes)]:
            page.demand = 0
            if not self.is_listed(page.key):
                self.remove(page)

    def list_swept(self) -> list[Page]:
        """Return the pages that are fetched again after an edit of the site (a *sweep*), the most
        visited first.

        This includes pages that are not cached on the node that is responsible for their key,
        because another node may still have an old copy.
        """
        pages = (page for page in self.by_key.values() if self.is_evidence(page))
        return sorted((page for page in pages if not page.has_obstacle), key=lambda p: p.rank)

    def list_unswept(self) -> list[Page]:
        """Return the tracked pages that are left out when the site's pages are fetched again after
        an edit, the most visited first.

        The site does not list them, so clients may have invented their URLs.
        """
        pages = (page for page in self.by_key.values() if not self.is_evidence(page))
        return sorted(pages, key=lambda page: page.rank)

    def list_by_last_check(self) -> list[Page]:
        """Return the site's own pages that may be cached, the most recently checked first. URLs
        that a client may have invented, such as searches, are left out.
        """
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
        """Update the site's cutoffs, the times before which its cached copies count as outdated.
        Each one moves forward to the corresponding time in `other`, if that is later.
        """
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
        """Record that one page has changed at the origin, so that its copies that were cached until
        now are revalidated before they are served.
        """
        page.outdated_s = now_s
        self.is_list_urgent = True
        self.update_record(page)

    def find_cutoff_s(self, page: Page) -> float:
        """Return the time before which a cached copy of this page counts as outdated. It applies to
        the `Vary` variant that background requests fetch.
        """
        # A sweep will replace this page, so visitors need not wait for it after a mere save.
        if self.is_evidence(page):
            return max(page.outdated_s, self.cutoffs.site_wide_s)
        return max(page.outdated_s, self.cutoffs.pages_s, self.cutoffs.files_s)

    def is_outdated(self, page: Page) -> bool:
        """Whether a page may have changed at the origin since its last background check, so that
        its cached copies must be revalidated before they are served.
        """
        return page.checked_s < self.find_cutoff_s(page)

    # ------------------------------------------------------------ properties

    @property
    def front(self) -> Page | None:
        """The site's front page, or the page to which that redirects. None if that page is not
        tracked, or is known not to be cached.
        """
        page = self.by_key.get(self.follow_redirect(self.front_key))
        return None if page is None or page.state == State.MISSING else page

    def is_evidence(self, page: Page) -> bool:
        """Whether a difference in this page is accepted as evidence that the site has been edited.

        That holds for the front page and the pages of the sitemap. Any client can invent another
        URL, such as a search, so those do not count. On a site without a sitemap, every URL without
        a query counts.
        """
        return self.is_listed(page.key) or (not self.entries and b"?" not in page.key)

    def choose_probed(self) -> Page | None:
        """Return the page that is fetched every 10 to 50 s to see whether the site has changed.

        That is the front page, unless it is not cached, fails, or changes by itself, as with a
        random teaser. The most visited page without those problems then takes its place.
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
        """Return one page that the origin's headers have made uncacheable, so that it can be
        fetched again to see whether that has been corrected.

        Among the pages with the most common reason, such as a certain cookie, it is the one that
        was tried longest ago. Returns None if there is no such page.
        """
        pages = [page for page in self.by_key.values() if page.has_obstacle]
        counts = Counter(page.problem for page in pages)
        return min(pages, key=lambda page: (-counts[page.problem], page.checked_s), default=None)

    def retry_obstacle(self, problem: str, now_s: float) -> None:
        """Schedule another fetch of all pages that were uncacheable for the reason `problem`, such
        as a certain `Set-Cookie` header.

        Call this when one of them has become cacheable, because the site's owner has then probably
        corrected the headers of all.
        """
        for page in self.by_key.values():
            if page.has_obstacle and page.problem == problem:
                page.has_obstacle = False
                page.retry_s = now_s
                self.schedule(page, now_s)

    @property
    def swept_count(self) -> int:
        """The approximate number of pages that must be fetched to check the whole site for
        changes.
        """
        if self.entries:
            return min(len(self.by_key), len(self.entries))
        return len(self.by_key) - self._query_count

    @property
    def turn_s(self) -> float:
        """The usual time per page when a site's pages are fetched one after another. It is the
        origin's average response time, or the gap that the rate limit requires if that is longer.
        """
        return max(self.cost_s, self._gap_s)

    @property
    def sweep_s(self) -> float:
        """The estimated time that it takes to fetch all of the site's pages, one after another, to
        check them for changes.
        """
        return self.swept_count * self.turn_s

    def record_cost(self, page: Page, cost_s: float) -> None:
        """Add the duration of a successful background fetch to the origin's average response time
        for this site's pages.
        """
        if self.is_evidence(page):
            self._cost_count = min(MEAN_CHECKS, self._cost_count + 1)
            self.cost_s += (max(COST_S_MIN, cost_s) - self.cost_s) / self._cost_count

    def set_ttl_final(self, page: Page, *, is_final: bool | None) -> None:
        """Record whether a page must not be served after its TTL, because it has content that the
        checks cannot keep current, such as a signed link or a changing number.
        """
        self._final_counts[page.is_ttl_final] -= 1
        self._final_counts[is_final] += 1
        page.is_ttl_final = is_final

    def update_record(self, page: Page) -> None:
        """Encode a page's entry in the list that tells each node's proxy engine which cached pages
        are outdated, and which may be served after their TTL. Call this after the page's state has
        changed.
        """
        cutoff_s = self.find_cutoff_s(page)
        if cutoff_s <= page.checked_s < cutoff_s + 1:
            # The engine stores fetch times in whole seconds, and treats a fetch in the same second
            # as the cutoff as too early. This copy is known to be current, so move its cutoff back.
            # That also admits older copies, which only a check has had removed from other nodes.
            cutoff_s -= 1
        record = encode_page(
            (page.record or hash_key(page.key))[:HASH_BYTES],
            cutoff_ms=to_ms(cutoff_s),
            variant=page.variant,
            is_ttl_final=page.is_ttl_final if page.may_be_stale else True,
            is_stable=page.is_stable,
        )
        if record != page.record:
            page.record = record
            self.is_unpublished = True

    @property
    def is_ttl_mostly_final(self) -> bool:
        """Whether most of the site's compared pages must not be served after their TTL."""
        return self._final_counts[True] > self._final_counts[False]

    def may_have_old_copy(self, page: Page) -> bool:
        """Whether a copy of this page from before the site's last change may still be served."""
        current_s = max(page.fetched_s, self.find_cutoff_s(page))
        return page.state != State.MISSING and current_s < self.cutoffs.changed_s

    # -------------------------------------------------------------- schedule

    @property
    def due_s(self) -> float:
        """The earliest time at which a page may be due for its own scheduled background fetch,
        which `pop_due` then returns. Infinity if none is scheduled.
        """
        return self._schedule[0][0] if self._schedule else inf

    def schedule(self, page: Page, now_s: float) -> None:
        """Schedule a page's next background fetch. Call this after the page's state has changed."""
        self._schedule_at(page, self.find_due_s(page, now_s))

    def pop_due(self, now_s: float) -> tuple[Page, Reason] | None:
        """Return a page whose own scheduled background fetch is due, with the reason for the fetch,
        or None if there is none.

        The fetches of all pages after an edit of the site (sweeps) are scheduled elsewhere.
        """
        while self.due_s <= now_s:
            due_s, key = heapq.heappop(self._schedule)
            page = self.by_key.get(key)
            if page is None or page.due_s != due_s:
                continue
            page.due_s = inf
            if (due_s := self.find_due_s(page, now_s)) > now_s:
                self._schedule_at(page, due_s)
            elif page.is_failing and self.is_evidence(page):
                return page, Reason.NAMED  # Sweeps skip a failing page, so it may be outdated.
            elif self._needs_copy(page) or now_s >= page.fetched_s + CHECK_INTERVAL_S_MAX:
                return page, Reason.REQUIRED
            else:  # The budget may never allow a routine check, so also schedule the required one.
                self._schedule_at(page, page.fetched_s + CHECK_INTERVAL_S_MAX)
                return page, Reason.ROUTINE
        return None

    def _schedule_at(self, page: Page, due_s: float) -> None:
        # Only an earlier time is pushed, so that frequent fetches do not fill the heap. If the page
        # is due later, `pop_due` notices that when the old time arrives.
        if due_s < page.due_s:
            page.due_s = due_s
            heapq.heappush(self._schedule, (due_s, page.key))

    def find_due_s(self, page: Page, now_s: float) -> float:
        """Return the time of a page's next background fetch according to its own schedule: a retry
        if it is not cached or has failed, and otherwise a routine check for changes. An edit of the
        site can cause an earlier fetch.
        """
        if self._needs_copy(page):
            return max(page.retry_s, now_s)
        return page.fetched_s + self._find_interval_s(page, now_s)

    @staticmethod
    def _needs_copy(page: Page) -> bool:
        return page.state != State.CACHED or page.retry_delay_s > 0

    def _find_interval_s(self, page: Page, now_s: float) -> float:
        """Return the time between the routine background fetches that check a page for changes.

        A shorter interval means that fewer visitors get an outdated page, but needs more fetches,
        which cost `CHECK_PRICE` each. The result minimizes the sum of both, so pages that change
        often or have many views are checked more often. It is never shorter than the page's TTL,
        unless that exceeds `CHECK_INTERVAL_S_MAX`.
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
