"""Reports this node's page views, editors' saves and origin fetches to the node that schedules each
site's background checks for changed pages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.abi import topics
from neuro.abi.constants import AccessFlag
from neuro.abi.constants import Outcome as CacheOutcome
from neuro.abi.records import Finding, PageView
from neuro.edge.browser_headers import HEADER_BYTES_MAX, find_selecting_headers, is_public_variant
from neuro.edge.parsing.references import URL_LENGTH_MAX
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, RECORD_FLAGS_OFFSET, isolate_failure
from neuro.engine.cache.change_rates import DATA, PAGE, classify
from neuro.engine.http.caching import AS_BROWSERS, ENCODING
from neuro.engine.work_budget import WorkBudget
from neuro.features.freshness.messages import Fetched, Opened, Outcome, View
from neuro.features.freshness.stored_copies import read_copy, read_digest
from neuro.features.freshness.watching.checker import describe_fetch
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.engine.cache import EntryMeta
    from neuro.engine.queries import Query
    from neuro.features.freshness.comparison.fetch_results import FetchedObject
    from neuro.features.freshness.watching.relay import Relay

RELATED_SITES_MAX: Final = 4
"""The most sites of the same domain whose pages are checked after an editor's save on another site.
A headless CMS has its own host, so a save at `cms.example.org` may change `www.example.org`.
"""


class Observer:
    """Watches this node's traffic for page views, editors' saves and fetched pages, and reports
    them to the node that schedules the site's background checks.
    """

    def __init__(
        self,
        edge: EdgeService,
        node: int,
        watched: Mapping[str, Site],
        relay: Relay,
        report_hint: Callable[[str], None],
    ) -> None:
        """Subscribe to this node's access records and to the engine's reports of saves and opened
        pages. `watched` has the sites with background checks, by name. `report_hint` gets the name
        of each site that a save may have changed.
        """
        self._edge = edge
        self._slab = edge.store.slab
        self._node = node
        self._watched = watched
        self._report_hint = report_hint
        self._report = relay.report
        self._by_domain: dict[str, list[str]] = {}
        self._view_work = edge.access.add_budget(WorkBudget("checked_pages"))
        self._feed_work = edge.access.add_budget(WorkBudget("checked_feeds"))
        edge.queries.register(topics.HINT, self._record_hint)
        edge.queries.register(topics.OPENED, self._record_opened)
        edge.queries.register(topics.FIRST_VIEW, self._record_first_view)
        edge.queries.register(topics.FILE_REMOVED, self._record_removed_file)
        edge.access.subscribe(pick=self.record_accesses)

    def index_sites(self) -> None:
        """Rebuild the index that finds the sites of a domain, all of which an editor's save may
        have changed. Call this when the set of sites with background checks has changed.
        """
        hosts = [
            (host, title) for title, site in self._watched.items() for host in site.rules.hosts
        ]
        self._by_domain = {}
        for host, title in sorted(hosts, key=lambda each: len(each[0])):
            for domain in _list_domains(host):
                titles = self._by_domain.setdefault(domain, [])
                if len(titles) < RELATED_SITES_MAX and title not in titles:
                    titles.append(title)

    def record_accesses(self, block: bytes) -> bytes:
        """Report the page views in a sample of these access log records to the node that schedules
        each site's background checks.

        `AccessFeed` calls this as a filter, and queues the records that it returns, so it always
        returns none.
        """
        if not self._watched:
            return b""
        views: list[int] = []
        others: list[int] = []
        for index, flags in enumerate(block[RECORD_FLAGS_OFFSET::RECORD_BYTES]):
            (views if flags & AccessFlag.PAGE_VIEW else others).append(index * RECORD_BYTES)
        for offsets, work in ((views, self._view_work), (others, self._feed_work)):
            sample = work.sample(len(offsets)) if offsets else range(0)
            for index in sample:
                with isolate_failure:
                    self._record_access(block, offsets[index], sample.step)
        return b""

    def record_fetch(self, fetched: FetchedObject) -> None:
        """Report the result of an origin fetch for a client or a prefetch, such as a changed page,
        to the node that schedules the site's background checks.
        """
        report = fetched.report
        if not fetched.site.has_checks or report.is_check or report.is_from_peer:
            return
        title = fetched.site.rules.title
        copy = read_copy(self._slab, report.handle)
        if copy is not None:
            # Many applications set `Last-Modified` to a post's own date, which a changed menu does
            # not affect. A 304 that rests on that date alone is therefore not reported.
            if not (fetched.finding == Finding.UNCHANGED and copy.is_validated_by_date):
                digest = read_digest(self._slab, report.handle)
                self._report(title, describe_fetch(copy, fetched, self._node, digest))
        elif report.key and classify(report.content_type) in (PAGE, DATA):
            is_gone = fetched.finding == Finding.CHANGED
            self._report(
                title, Fetched(fetched.key, Outcome.UNUSABLE if is_gone else Outcome.FAILED)
            )

    def list_related(self, authority: bytes) -> list[str]:
        """Return the sorted names of the sites with background checks that an editor's save at this
        host may have changed. These are the host's own site, and others in the same domain.
        """
        titles = {self._edge.sites.find_title(authority)}
        for domain in _list_domains(authority.decode("latin-1").partition(":")[0]):
            titles.update(self._by_domain.get(domain, ()))
        return sorted(titles & self._watched.keys())

    def _record_access(self, block: bytes, offset: int, weight: int) -> None:
        _, _, client, _, handle, _, _, outcome, flags, _ = RECORD.unpack_from(block, offset)
        if flags & AccessFlag.COOKIE or (copy := read_copy(self._slab, handle)) is None:
            return
        title = self._edge.sites.find_title(split_key(copy.key).authority)
        if title in self._watched and len(copy.key) <= URL_LENGTH_MAX:
            is_crawler = not flags & AccessFlag.OPEN
            is_stale = outcome == CacheOutcome.STALE
            variant = _describe_variant(copy.meta) if copy.kind == PAGE else b""
            self._report(title, View(copy.key, client, weight, is_crawler, variant, is_stale))

    def _record_hint(self, query: Query[None]) -> None:
        for title in self.list_related(query.request.authority):
            self._report_hint(title)

    def _record_removed_file(self, query: Query[None]) -> None:
        key = query.request.key
        title = self._edge.sites.find_title(split_key(key).authority)
        if title in self._watched:
            self._report(title, Fetched(key, Outcome.UNUSABLE, has_new_assets=True))

    def _record_opened(self, query: Query[PageView]) -> None:
        key = query.request.key
        title = self._edge.sites.find_title(split_key(key).authority)
        if title in self._watched and len(key) <= URL_LENGTH_MAX:
            self._report(title, Opened(key, query.payload.client_hash))

    def _record_first_view(self, query: Query[PageView]) -> None:
        key = query.request.key
        title = self._edge.sites.find_title(split_key(key).authority)
        if title in self._watched and len(key) <= URL_LENGTH_MAX:
            client, is_crawler = query.payload.client_hash, query.payload.is_crawler
            self._report(title, View(key, client, is_crawler=is_crawler, is_cached=False))


def _list_domains(host: str) -> list[str]:
    """Return a host name and its parent domain, such as `www.example.org` and `example.org`. The
    parent is left out if it is a top-level domain.
    """
    parent = host.partition(".")[2]
    return [host, parent] if "." in parent else [host]


def _describe_variant(meta: EntryMeta) -> bytes:
    """Return the request header lines with which a background request would fetch the same `Vary`
    variant as this cached response.

    Returns nothing if the response varies only on `Accept-Encoding`, if the variant is not public,
    or if the lines are too long.
    """
    if not set(meta.vary_names) - {ENCODING} or not is_public_variant(meta):
        return b""
    if (headers := find_selecting_headers(meta)) is None:
        return b""
    lines = headers.without(ENCODING).append(ENCODING, AS_BROWSERS).to_bytes()
    return lines if len(lines) <= HEADER_BYTES_MAX else b""
