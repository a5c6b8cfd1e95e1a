"""Generates the speculation rules with which browsers prefetch the likely next pages.

The rules list predicted pages to prefetch at once, and linked pages to prefetch on hover. All of
them are public and cached, so a request for one is harmless even if it loses its tag on the way.

A browser requests the rules of a page when it displays it, and not when it only prefetches it. That
request is therefore the only sign that a prefetch was used. The prefetch is then learned as a page
view, and its bytes return to the visitor's budget. Unused prefetches are never learned, so a
prediction cannot confirm itself.

The engine limits the rate of these queries (zig/src/fetch/learning/speculation_rules.zig), and
serves the prefetches only from the cache (zig/src/proxy/browser_prefetch.zig).

Source: HTML Standard section 7.6 (speculative loading).
"""

from __future__ import annotations

import json
import re
import struct
import sys
from collections import OrderedDict
from dataclasses import dataclass, field
from http import HTTPStatus
from itertools import islice
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote_to_bytes

from neuro.engine.access_log_feed import RECORD, RECORD_BYTES
from neuro.learning.prefetch.predictors.subresource_extraction import to_reference

if TYPE_CHECKING:
    from neuro.engine.access_log_feed import AccessFeed
    from neuro.engine.queries import Query
    from neuro.learning.prefetch.cached_links import CachedLinks
    from neuro.learning.prefetch.fetcher import PrefetchFetcher
    from neuro.learning.prefetch.predictors.successor_table import SuccessorTable
    from neuro.native import Slab
    from neuro.telemetry.schemas.prediction import SpeculationHints
    from neuro.util.clock import Clock

TOPIC: Final = "speculation-rules"
RULES_PATH: Final = b"/.neurocache/next/"
TAG: Final = "neurocache"
"""Browsers send it in Sec-Speculation-Tags. It must be in each rule, not at the top level: a
browser without support for tags then drops the rule, instead of sending unmarked requests.
"""
NEXT_MAX: Final = 4
PROBABILITY_MIN: Final = 0.05
"""Share of all views of a page, including the last ones of a visit, that must lead to the next."""
SESSIONS_MIN: Final = 2
"""A single client must neither set the rules of a page, nor have its next click published."""
BUDGET_BYTES: Final = 128 << 10
"""Each visitor's token bucket for unused prefetches: about 10 compressed pages, or 60 deltas."""
BUDGET_REFILL_US: Final = 600_000_000
PREFETCH_TTL_US: Final = 300_000_000
"""How long Chromium keeps a prefetched page."""
VISITORS_MAX: Final = 8_192
PREFETCHES_MAX: Final = 8
"""Prefetches remembered per visitor. All visitors together take at most 16 MB."""
RECORDS_PER_S_MAX: Final = 4_096
"""Limit on the prefetch records processed per second. The rules cause far fewer."""

_SPECULATIVE: Final = 2  # NC_ACCESS_SPECULATIVE
_OPEN: Final = 8  # NC_ACCESS_OPEN
_FLAGS_OFFSET: Final = 55
_SERVED: Final = (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED)


@dataclass(slots=True)
class _Visitor:
    spent_bytes: float = 0.0
    """Bytes missing from the budget at `viewed_us`, plus those prefetched since."""
    viewed_us: int = 0
    prefetches: dict[bytes, bytes] = field(default_factory=dict)
    """Access records by the hash of their URL, oldest first."""


class SpeculationRules:
    """Generator of the rules, with each visitor's recent prefetches and byte budget."""

    def __init__(
        self,
        slab: Slab,
        feed: AccessFeed,
        fetcher: PrefetchFetcher,
        links: CachedLinks,
        clock: Clock,
    ) -> None:
        self._slab = slab
        self._feed = feed
        self._fetcher = fetcher
        self._links = links
        self._clock = clock
        self._visitors: OrderedDict[int, _Visitor] = OrderedDict()
        self._second = self._record_count = 0
        self.table: SuccessorTable | None = None
        """The source of predictions. Without one, links are prefetched only on hover."""
        self.counts: SpeculationHints = {
            "rules": 0,
            "prefetched": 0,
            "declined": 0,
            "used": 0,
            "prefetched_bytes": 0,
            "used_bytes": 0,
        }

    def record_prefetches(self, block: bytes) -> None:
        """Charge the speculative requests in a block of access records to their visitors."""
        if (now_s := self._clock.wall_s()) != self._second:
            self._second, self._record_count = now_s, 0
        found = re.finditer(bytes([_SPECULATIVE]), block[_FLAGS_OFFSET::RECORD_BYTES])
        for match in islice(found, RECORDS_PER_S_MAX - self._record_count):
            self._record_count += 1
            record = block[match.start() * RECORD_BYTES : match.end() * RECORD_BYTES]
            _, url_hash, client, size_bytes, _, _, status, *_ = RECORD.unpack(record)
            if status not in _SERVED:
                self.counts["declined"] += 1
                continue
            self.counts["prefetched"] += 1
            self.counts["prefetched_bytes"] += size_bytes
            if (visitor := self._visitors.get(client)) is not None:
                visitor.spent_bytes += size_bytes
                visitor.prefetches.pop(url_hash, None)
                visitor.prefetches[url_hash] = record
                if len(visitor.prefetches) > PREFETCHES_MAX:
                    del visitor.prefetches[next(iter(visitor.prefetches))]

    def serve(self, query: Query) -> None:
        """Record a page view, and reply with the rules of that page."""
        self._feed.drain()  # The prefetch may have ended just now.
        site, _, target = query.request.key.partition(RULES_PATH)
        page, now_us = site + unquote_to_bytes(target), self._clock.wall_ms() * 1_000
        client = int.from_bytes(query.payload, sys.byteorder)
        visitor = self._visitors[client] = self._visitors.pop(client, _Visitor())
        if len(self._visitors) > VISITORS_MAX:
            self._visitors.popitem(last=False)
        self._record_view(visitor, page, now_us)
        refill_bytes = BUDGET_BYTES * abs(now_us - visitor.viewed_us) / BUDGET_REFILL_US
        visitor.spent_bytes = max(0.0, visitor.spent_bytes - refill_bytes)
        visitor.viewed_us = now_us
        left_bytes = BUDGET_BYTES - visitor.spent_bytes
        rules = []
        if left_bytes > 0 and target.startswith(b"%2F") and self._fetcher.is_public(page):
            predicted = self._choose(site, page, left_bytes)
            links = self._links.find(page, query.request.scheme)
            self.counts["rules"] += bool(predicted)
            for eagerness, urls in (("immediate", predicted), ("moderate", links)):
                rules += [{"tag": TAG, "urls": urls, "eagerness": eagerness}] if urls else []
        query.reply(json.dumps({"prefetch": rules}, separators=(",", ":")).encode("ascii"))

    def _record_view(self, visitor: _Visitor, page: bytes, now_us: int) -> None:
        """Count and publish the view of a page if the visitor has prefetched it."""
        # Unless a prefetch was a fresh hit, its record has the separate key of prefetches.
        # That key ends in "#"; see zig/src/rules/implicit_vary.zig.
        hashes = [struct.pack("=QQ", *self._slab.hash(key)) for key in (page, page + b"#")]
        records = [visitor.prefetches.pop(each, None) for each in hashes]
        if not (found := [RECORD.unpack(record) for record in records if record]):
            return
        at_us, _, client, size_bytes, *response, _, serial = max(found)
        if now_us - at_us > PREFETCH_TTL_US:
            return
        view = RECORD.pack(now_us, hashes[0], client, size_bytes, *response, _OPEN, serial)
        self._feed.publish_page_view(view)
        # Leaving a page discards its prefetches. An older one was at best used in another tab.
        if at_us >= visitor.viewed_us:
            visitor.spent_bytes -= size_bytes
            self.counts["used"] += 1
            self.counts["used_bytes"] += size_bytes

    def _choose(self, site: bytes, page: bytes, left_bytes: float) -> list[str]:
        """Return the likely next pages that are public, cached and together within the budget.

        They count with their full size, because the browser may not accept a delta.
        """
        if self.table is None or (source := self.table.get_shared(page.decode("latin-1"))) is None:
            return []
        urls = []
        for url, sessions, _ in self.table.find_next_pages(source.url)[:NEXT_MAX]:
            key, row = url.encode("latin-1"), self.table.get_shared(url)
            if (
                sessions >= max(SESSIONS_MIN, PROBABILITY_MIN * source.visits)
                and row is not None
                and row.size_bytes <= left_bytes
                and key.startswith(site + b"/")
                and self._links.is_cached_page(key)
            ):
                urls.append(to_reference(url))
                left_bytes -= row.size_bytes
        return urls
