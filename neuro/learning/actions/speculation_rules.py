"""Generates the speculation rules with which browsers prefetch the likely next pages.

The rules list predicted pages to prefetch at once, and linked pages to prefetch on hover. All of
them are public and cached, so a request for one is harmless even if it loses its tag on the way.

A browser requests the rules of a page when it displays it, and not when it only prefetches it. That
request is therefore the only sign that a prefetch was used. The prefetch is then learned as a page
view, and its bytes return to the visitor's budget. Unused prefetches are never learned, so a
prediction cannot confirm itself.

Several people may share an address, so the rules never use the session of an address. The history
of a *visitor* consists of the rules that were requested on its own connection. If a connection may
be shared, as behind a proxy, the rules depend on the current page alone.

The engine identifies visitors, and serves their prefetches only from the cache
(zig/src/proxy/browser_prefetch.zig). It also limits the rate of these queries.

Source: HTML Standard section 7.6 (speculative loading).
"""

from __future__ import annotations

import asyncio
import re
import struct
import time
from collections import OrderedDict
from dataclasses import dataclass, field
from http import HTTPStatus
from json.encoder import encode_basestring_ascii
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import unquote_to_bytes

from neuro import native
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES
from neuro.learning.actions.cached_pages import CachedPages
from neuro.learning.actions.fetcher import name_of
from neuro.learning.candidates.html_references import to_reference

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.cpu_budget import Allowance, CpuBudget
    from neuro.engine.http.headers import Headers
    from neuro.engine.queries import Query
    from neuro.learning.actions.fetcher import PrefetchFetcher
    from neuro.learning.predictor import Predictor
    from neuro.native import NextPages, Slab, Url
    from neuro.telemetry.schemas.prediction import SpeculationHints
    from neuro.util.clock import Clock

TOPIC: Final = "speculation-rules"
RULES_PATH: Final = b"/.neurocache/next/"
TAG: Final = "neurocache"
"""Browsers send it in Sec-Speculation-Tags. It must be in each rule, not at the top level: a
browser without support for tags then drops the rule, instead of sending unmarked requests.
"""
PROBABILITIES_MIN: Final = (0.05, 0.05, 0.05, 0.05)
DELTA_PROBABILITIES_MIN: Final = (0.02, 0.031, 0.031, 0.031)
"""For each place in the list, the probability of being the next view that a page needs. A wrong
guess costs less if it is sent as a delta, and if it does not delay a likelier page.
"""
LINK_BYTES_MAX: Final = 2_048
"""Limit on the hover links of one page, which the browser downloads for each view."""
BUDGET_BYTES: Final = 128 << 10
"""Each visitor's token bucket for unused prefetches: about 10 compressed pages, or 60 deltas."""
BUDGET_REFILL_US: Final = 600_000_000
PREFETCH_TTL_US: Final = 300_000_000
"""How long Chromium keeps a prefetched page."""
HISTORY_MAX: Final = 64
PREFETCHES_MAX: Final = 16
"""Prefetches that are remembered per address."""
VISITOR_BYTES: Final = 8_192
"""Bytes of the table of counts for each visitor that is remembered. A visitor takes about 1 KiB."""
BATCH_MAX: Final = 128
"""Queries that share one run of the model. On a busy node, the engine sends them in batches."""
BUSY_BATCH: Final = 8
BUSY_MS: Final = 1_000
"""The node counts as busy for this long after a batch of that many queries."""
REUSE_S: Final = 10.0
"""A busy node reuses a page's links, and its rules for the start of a visit, for this long. If a
listed page has expired by then, its prefetch is declined.
"""
REUSED_MAX: Final = 4_096
MODEL_POLL_S: Final = 0.02
MODEL_WAIT_S: Final = 3.0
"""How long replies wait while the model is loaded. The engine waits for 5 s."""

_SPECULATIVE: Final = re.compile(b"\x02")  # The flags are exactly NC_ACCESS_SPECULATIVE.
_OPEN: Final = 8  # NC_ACCESS_OPEN
_FLAGS_OFFSET: Final = 55
_SERVED: Final = (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED)
_QUERY: Final = struct.Struct("=QQ")
"""The hash of the client address, and the visitor's ID. Their upper 32 bits are the same."""
_NO_RULES: Final = b'{"prefetch":[]}'


@dataclass(slots=True)
class _Visitor:
    spent_bytes: float = 0.0
    """Bytes missing from the budget at `viewed_us`, plus those prefetched since."""
    viewed_us: int = 0
    history: list[int] = field(default_factory=list)
    """Key hashes of the viewed pages, oldest first."""


@dataclass(slots=True)
class _PageRules:
    """The part of a page's rules that is the same for all visitors with one variant."""

    host: bytes
    headers: Headers
    probabilities_min: tuple[float, ...]
    hover_rule: str
    until_s: float
    first_body: bytes = b""
    """The rules for a visitor without history, if their pages fit into the byte budget."""
    first_bytes: float = 0.0
    """The total size of the predicted pages in `first_body`."""


class _Reply(NamedTuple):
    """What is known about a query before the model has run."""

    query: Query
    rules: _PageRules
    left_bytes: float
    is_first: bool
    next_pages: NextPages | None


class SpeculationRules:
    """Generator of the rules, with each visitor's history, recent prefetches and byte budget."""

    def __init__(
        self,
        slab: Slab,
        fetcher: PrefetchFetcher,
        predictor: Predictor,
        cpu: CpuBudget,
        clock: Clock,
    ) -> None:
        self.catch_up: Callable[[], None] = lambda: None
        """Called before a batch unless the node is busy, to process the new access records."""
        self._slab = slab
        self._fetcher = fetcher
        self._predictor = predictor
        self._cpu = cpu
        self._clock = clock
        self._cached = CachedPages(slab, fetcher)
        self._visitors_max = predictor.navigation.urls.bytes_max // VISITOR_BYTES * 4
        self._visitors: OrderedDict[int, _Visitor] = OrderedDict()
        self._prefetches: OrderedDict[int, dict[bytes, bytes]] = OrderedDict()
        """Access records by address and by the hash of their URL, oldest first."""
        self._reused: OrderedDict[tuple[bytes, int], _PageRules] = OrderedDict()
        """By cache key and by the identity of their `headers`, oldest first."""
        self._queries: list[Query] = []
        self._replies: list[_Reply] = []
        self._timer: asyncio.TimerHandle | None = None
        self._is_stopped = False
        self._waits_until_s = 0.0
        self._busy_ms = 0
        self._sites: object = None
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
        for match in _SPECULATIVE.finditer(block[_FLAGS_OFFSET::RECORD_BYTES]):
            record = block[match.start() * RECORD_BYTES : match.end() * RECORD_BYTES]
            _, url_hash, visitor_id, size_bytes, _, _, status, *_ = RECORD.unpack(record)
            if status not in _SERVED:
                self.counts["declined"] += 1
                continue
            self.counts["prefetched"] += 1
            self.counts["prefetched_bytes"] += size_bytes
            if (visitor := self._visitors.get(visitor_id)) is not None:
                visitor.spent_bytes += size_bytes
            if (records := self._prefetches.get(visitor_id >> 32)) is not None:
                records.pop(url_hash, None)
                records[url_hash] = record
                if len(records) > PREFETCHES_MAX:
                    del records[next(iter(records))]

    def serve(self, query: Query) -> None:
        """Reply to a query with the rules of its page, together with those that arrive with it."""
        if self._is_stopped:
            query.reply(_NO_RULES)
        else:
            self._queries.append(query)
            self._schedule(0)

    def forget_client(self, client: int) -> None:
        """Erase the visitors at an address."""
        self._prefetches.pop(client >> 32, None)
        for visitor_id in [each for each in self._visitors if each >> 32 == client >> 32]:
            del self._visitors[visitor_id]

    def forget_pages(self) -> None:
        """Stop reusing rules, which may name a page that was purged, erased or made private."""
        self._reused.clear()

    def stop(self) -> None:
        """Send empty rules for the queries that are waiting, and for all later ones."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()
        for query in (*self._queries, *(each.query for each in self._replies)):
            query.reply(_NO_RULES)
        self._timer, self._queries, self._replies = None, [], []

    def _schedule(self, pause_s: float) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(pause_s, self._flush)

    def _flush(self) -> None:
        self._timer = None
        queries, self._queries = self._queries[:BATCH_MAX], self._queries[BATCH_MAX:]
        replies, self._replies = self._replies, []
        if self._queries:
            self._schedule(0)
        try:
            with self._cpu:
                if (sites := self._fetcher.get_sites()) is not self._sites:
                    self._sites = sites
                    self.forget_pages()
                now_ms = self._clock.wall_ms()
                if len(queries) >= BUSY_BATCH:
                    self._busy_ms = now_ms
                is_busy = abs(now_ms - self._busy_ms) < BUSY_MS
                if not is_busy:
                    self.catch_up()
                allowances = [self._cpu.get_allowance(is_protected=each) for each in (False, True)]
                for query in queries:
                    if reply := self._prepare(query, now_ms, allowances, is_busy=is_busy):
                        replies.append(reply)
                self._complete(replies, now_ms / 1_000)
        finally:
            waiting = {each.query for each in self._replies}
            for query in {*queries, *(each.query for each in replies)} - waiting:
                query.reply(_NO_RULES)  # This has no effect after another reply.

    def _complete(self, replies: list[_Reply], now_s: float) -> None:
        """Run the model and send the rules, or keep the replies while the model is being loaded."""
        predictions = [each.next_pages for each in replies if each.next_pages is not None]
        if self._predictor.model.is_pending(predictions):
            self._waits_until_s = self._waits_until_s or time.monotonic() + MODEL_WAIT_S
            if time.monotonic() < self._waits_until_s:
                self._replies = replies
                self._schedule(MODEL_POLL_S)
                return
        self._predictor.model.predict(predictions)
        for reply in replies:
            self._send(reply, now_s)

    def _prepare(
        self, query: Query, now_ms: int, allowances: list[Allowance], *, is_busy: bool
    ) -> _Reply | None:
        """Record a page view and find its candidates. Returns None if the model has nothing to add.

        Args:
            allowances: Those of the other sites and of the protected ones.
        """
        predictor, request, now_s = self._predictor, query.request, now_ms / 1_000
        host, _, target = request.key.partition(RULES_PATH)
        key, (client, visitor_id) = host + _unquote(target), _QUERY.unpack(query.payload)
        page = predictor.objects.find(key)
        allowance = allowances[page is not None and page.site.is_protected]
        if not target.startswith(b"%2F") or not predictor.admit_query(client, page, allowance):
            return None
        visitor = self._record_view(client, visitor_id, key, now_ms * 1_000)
        site, left_bytes = self._fetcher.find_public_site(key), BUDGET_BYTES - visitor.spent_bytes
        if site is None or left_bytes <= 0:
            return None
        variants, variant = predictor.objects.variants, page.variant if page else 0
        headers = variants.predict_navigation(name_of(site), variant, request.headers)
        if headers is None:
            return None
        rules = self._reused.get((key, id(headers))) if is_busy else None
        if rules is None or not 0 < rules.until_s - now_s <= REUSE_S:
            page, links = self._find_links(key, page, headers, now_s, allowance.is_scarce)
            takes_deltas = site.rules.config.predictive_delivery
            minimums = DELTA_PROBABILITIES_MIN if takes_deltas else PROBABILITIES_MIN
            hover_rule = _encode_rule(links, "moderate")
            rules = _PageRules(host + b"/", headers, minimums, hover_rule, now_s + REUSE_S)
            if is_busy and page is not None:
                self._remember(key, rules, now_s)
        if page is None or not predictor.is_enabled:
            return _Reply(query, rules, left_bytes, False, None)
        if visitor_id == client:
            visitor.history = [page.key_hash]
        elif page.key_hash not in visitor.history[-1:]:
            visitor.history = [*visitor.history[1 - HISTORY_MAX :], page.key_hash]
        is_first = len(visitor.history) == 1
        if is_first and rules.first_body and rules.first_bytes <= left_bytes:
            self.counts["rules"] += rules.first_bytes > 0
            query.reply(rules.first_body)
            return None
        next_pages = predictor.navigation.predict_pages(visitor.history, not allowance.is_scarce)
        return _Reply(query, rules, left_bytes, is_first, next_pages)

    def _remember(self, key: bytes, rules: _PageRules, now_s: float) -> None:
        reused = self._reused
        reused.pop((key, id(rules.headers)), None)
        reused[key, id(rules.headers)] = rules
        while len(reused) > REUSED_MAX or next(iter(reused.values())).until_s < now_s:
            reused.popitem(last=False)

    def _record_view(self, client: int, visitor_id: int, key: bytes, now_us: int) -> _Visitor:
        """Update a visitor's budget, and learn the view of a page that was prefetched."""
        if (visitor := self._visitors.get(visitor_id)) is None:
            visitor = self._visitors[visitor_id] = _Visitor()
        records = self._prefetches.setdefault(client >> 32, {})
        for table, newest in ((self._visitors, visitor_id), (self._prefetches, client >> 32)):
            table.move_to_end(newest)
            if len(table) > self._visitors_max:
                table.popitem(last=False)
        if records:
            self._use_prefetch(records, client, visitor_id, key, now_us)
        refill_bytes = BUDGET_BYTES * abs(now_us - visitor.viewed_us) / BUDGET_REFILL_US
        visitor.spent_bytes = max(0.0, visitor.spent_bytes - refill_bytes)
        if abs(now_us - visitor.viewed_us) > native.SESSION_GAP_S * 1_000_000:
            visitor.history.clear()
        visitor.viewed_us = now_us
        return visitor

    def _use_prefetch(
        self, records: dict[bytes, bytes], client: int, visitor_id: int, key: bytes, now_us: int
    ) -> None:
        # Unless a prefetch was a fresh hit, its record has the separate key of prefetches.
        # That key ends in "#"; see zig/src/rules/implicit_vary.zig.
        hashes = [struct.pack("=QQ", *self._slab.hash(each)) for each in (key, key + b"#")]
        if not (found := [RECORD.unpack(records.pop(each)) for each in hashes if each in records]):
            return
        at_us, _, prefetcher_id, size_bytes, *response, _, serial = max(found)
        if now_us - at_us > PREFETCH_TTL_US:
            return
        view = RECORD.pack(now_us, hashes[0], client, size_bytes, *response, _OPEN, serial)
        self._predictor.read_records(view)
        # Leaving a page discards its prefetches. An older one was at best used in another tab.
        if at_us >= (visitor := self._visitors[visitor_id]).viewed_us:
            # A refund to a shared budget would let others test which pages were prefetched.
            visitor.spent_bytes -= size_bytes * (prefetcher_id == visitor_id != client)
            self.counts["used"] += 1
            self.counts["used_bytes"] += size_bytes

    def _find_links(
        self, key: bytes, page: Url | None, headers: Headers, now_s: float, is_scarce: bool
    ) -> tuple[Url | None, list[str]]:
        """Return the page, and the references of its links to cached pages in document order.

        The table of counts gets to know these pages, even if only bots have requested them.
        """
        objects, documents = self._predictor.objects, self._predictor.documents
        links = None if page is None else documents.get_links(page)
        if page is not None and links and not self._cached.has_any_variant(key):
            documents.forget_links(page)  # The page may have been withdrawn.
            return page, []
        if links is None and not is_scarce and (handle := self._cached.find(key, headers, now_s)):
            page = page or objects.read(handle)
            links = documents.read_links(page, handle) if page else None
        references, size_bytes = [], 0
        for link in links or ():
            if handle := self._cached.find(link, headers, now_s):
                reference = to_reference(link.decode("latin-1"))
                if (size_bytes := size_bytes + len(reference)) > LINK_BYTES_MAX:
                    break
                references.append(reference)
                if objects.find(link) is None:
                    objects.read(handle)
        return page, references

    def _send(self, reply: _Reply, now_s: float) -> None:
        """Reply with the likely next pages that are cached and together within the budget.

        They count with their full size, because the browser may not accept a delta.
        """
        rules, predicted, size_bytes = reply.rules, list[str](), 0
        minimums = rules.probabilities_min
        for url, p in reply.next_pages.rank(minimums[0]) if reply.next_pages else ():
            if len(predicted) == len(minimums) or p < minimums[len(predicted)]:
                break
            is_allowed = size_bytes + url.size_bytes <= reply.left_bytes and url.key.startswith(
                rules.host
            )
            if is_allowed and self._cached.find(url.key, rules.headers, now_s):
                predicted.append(to_reference(url.key.decode("latin-1")))
                size_bytes += max(1, url.size_bytes)
        self.counts["rules"] += bool(predicted)
        lists = filter(None, (_encode_rule(predicted, "immediate"), rules.hover_rule))
        body = b'{"prefetch":[%b]}' % ",".join(lists).encode("ascii")
        if reply.is_first and reply.left_bytes == BUDGET_BYTES:
            rules.first_body, rules.first_bytes = body, size_bytes
        reply.query.reply(body)


def _encode_rule(urls: list[str], eagerness: str) -> str:
    """Return a rule as JSON, or "" if it has no URLs."""
    texts = ",".join(map(encode_basestring_ascii, urls))
    return texts and f'{{"tag":"{TAG}","urls":[{texts}],"eagerness":"{eagerness}"}}'


def _unquote(target: bytes) -> bytes:
    """Decode a path. Most have no escapes except those of their slashes."""
    plain = target.replace(b"%2F", b"/")
    return unquote_to_bytes(target) if b"%" in plain else plain
