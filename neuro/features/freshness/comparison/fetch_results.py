"""Passes the engine's reports of fetches through the page comparer, to all that learn from them."""

from __future__ import annotations

from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.engine.fetch_report import FetchReport, Finding
from neuro.features.freshness.comparison.page_comparer import Fetch, PageTraits
from neuro.features.freshness.stored_copies import remove_other_variants
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.engine.queries import Query
    from neuro.features.freshness.comparison.page_comparer import PageComparer

US_PER_S: Final = 1_000_000


class FetchedObject(NamedTuple):
    """A fetch, after any comparison of the content."""

    site: Site
    key: bytes
    """The primary cache key."""
    report: FetchReport
    traits: PageTraits
    ended_s: float
    """The end of the fetch in Unix seconds."""

    @property
    def finding(self) -> Finding:
        """Whether the content had changed."""
        return Finding(self.report.finding)


class FetchResults:
    """The handler of the engine's notification `staleness`."""

    def __init__(self, edge: EdgeService, comparer: PageComparer) -> None:
        self.listeners: list[Callable[[FetchedObject], None]] = []
        self._edge = edge
        self._comparer = comparer
        edge.queries.register("staleness", self._receive)

    def _receive(self, query: Query) -> None:
        key = query.request.key
        if (site := self._edge.sites.find(split_key(key).authority)) is None:
            return
        with self._edge.access.cpu:
            report = FetchReport.from_bytes(query.payload)
            publish = partial(self._publish, site, key)
            self._comparer.submit(Fetch(site.rules.title, site.has_checks, key, report, publish))

    def _publish(self, site: Site, key: bytes, report: FetchReport, traits: PageTraits) -> None:
        if site.has_checks and report.finding == Finding.CHANGED:
            remove_other_variants(self._edge.store.slab, report.handle)
        delay_s = monotonic() - report.ended_us / US_PER_S
        ended_s = self._edge.clock.wall_ms() / 1_000 - delay_s
        fetched = FetchedObject(site, key, report, traits, ended_s)
        for listener in self.listeners:
            listener(fetched)
