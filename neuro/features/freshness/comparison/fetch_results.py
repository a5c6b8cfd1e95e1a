"""Receives the proxy engine's report of each fetch, has the page compared with its previous cached
copy, and passes the result to the components that learn from fetches.
"""

from __future__ import annotations

from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi import calls, topics
from neuro.abi.records import FetchReport, Finding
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
    """The result of one fetch from an origin or a peer, including whether the content differs from
    the previous cached copy.
    """

    site: Site
    key: bytes
    """The cache key of the fetched URL, without the part that selects a `Vary` variant."""
    report: FetchReport
    traits: PageTraits
    ended_s: float
    """The Unix time at which the fetch ended."""

    @property
    def finding(self) -> Finding:
        """Whether the fetched content differs from the previous cached copy. It is `UNKNOWN` if
        they could not be compared.
        """
        return self.report.finding


class FetchResults:
    """Handles the proxy engine's reports of finished fetches (the notification `staleness`). It has
    each page compared with its previous version, and then calls all `listeners` with the result.
    """

    def __init__(self, edge: EdgeService, comparer: PageComparer) -> None:
        self.listeners: list[Callable[[FetchedObject], None]] = []
        self._edge = edge
        self._comparer = comparer
        edge.queries.register(topics.STALENESS, self._receive)

    def _receive(self, query: Query[FetchReport]) -> None:
        key = query.request.key
        if (site := self._edge.sites.find(split_key(key).authority)) is None:
            return
        with self._edge.access.cpu:
            report = query.payload
            publish = partial(self._publish, site, key)
            self._comparer.submit(Fetch(site.rules.title, site.has_checks, key, report, publish))

    def _publish(self, site: Site, key: bytes, report: FetchReport, traits: PageTraits) -> None:
        is_changed = report.finding == Finding.CHANGED
        if report.settlement is not None:
            calls.settle_revalidation(
                self._edge.engine, report.settlement, report.handle, is_changed=is_changed
            )
        if site.has_checks and is_changed:
            remove_other_variants(self._edge.store.slab, report.handle)
        delay_s = monotonic() - report.ended_us / US_PER_S
        ended_s = self._edge.clock.wall_ms() / 1_000 - delay_s
        fetched = FetchedObject(site, key, report, traits, ended_s)
        for listener in self.listeners:
            listener(fetched)
