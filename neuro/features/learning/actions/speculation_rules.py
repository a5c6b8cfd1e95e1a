"""Generates the speculation rules with which browsers prefetch the likely next pages.

The rules list predicted pages to prefetch at once, and linked pages to prefetch on hover. All of
them are public and cached, so a request for one is harmless even if it loses its tag on the way.
At most, it then revalidates a page that has expired.

The rules must not reveal an unlisted URL. They name only pages that the current page, the visitor's
earlier pages or the home page link to. Counts and GPT-2 rank these pages, but cannot add any.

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
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, TypeVar
from urllib.parse import unquote_to_bytes

from neuro import native
from neuro.edge.background_fetcher import name_of
from neuro.engine.access_log_feed import (
    RECORD,
    RECORD_BYTES,
    RECORD_FLAGS_OFFSET,
    RECORD_HASH_OFFSET,
)
from neuro.features.learning.actions.cached_pages import BUSY_S, RESULTS_MAX, CachedPages
from neuro.features.learning.candidates.page_reader import COUNTED_LINKS_MAX, KNOWN_VISITS
from neuro.telemetry.access_records import OPEN_FLAG
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import keep_running, run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.sites.site import Site
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.engine.http.headers import Headers
    from neuro.engine.queries import Query
    from neuro.features.learning.actions.cached_pages import CachedPage
    from neuro.features.learning.candidates.page_reader import Links
    from neuro.features.learning.predictor import Predictor
    from neuro.features.learning.status.prediction import Hints
    from neuro.native import NextPages, Slab, Url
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
guess costs less if it is sent as a delta, and if it does not delay a likelier page. It costs the
same CPU time, so reduced learning uses the higher values.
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
VISITOR_BYTES: Final = 4_096
"""Bytes of the table of counts for each visitor that is remembered. A visitor takes about 1 KiB."""
BATCH_MAX: Final = 128
"""Queries that share one run of the model. On a busy node, the engine sends them in batches."""
BATCH_WAIT_S: Final = 0.15
"""A little more than the interval of those batches."""
BUSY_BATCH: Final = 8
"""Queries at once from which the node counts as busy for `BUSY_S`, as with scarce CPU time."""
REUSE_S: Final = 10.0
"""A busy node reuses a page's links, and its rules for the start of a visit, for this long. If a
listed page has expired by then, its prefetch is declined.
"""
WAITING_MAX: Final = 1_024
"""Queries that wait until their page is parsed. Further ones are served without its links."""
MODEL_WAIT_S: Final = 3.0
"""How long replies wait while the model is loaded. The engine waits for 5 s."""

_SPECULATIVE: Final = re.compile(b"\x02")  # The flags are exactly NC_ACCESS_SPECULATIVE.
_SERVED: Final = (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED)
_QUERY: Final = struct.Struct("=QQ")
"""The hash of the client address, and the visitor's ID. Their upper 32 bits are the same."""
_ADDRESS_SHIFT: Final = 32
"""Reduces either of those to the part that identifies the address."""
_NO_RULES: Final = b'{"prefetch":[]}'
_Key = TypeVar("_Key")
_Item = TypeVar("_Item")


@dataclass(slots=True)
class _Visitor:
    spent_bytes: float = 0.0
    """Bytes missing from the budget at `viewed_us`, plus those prefetched since."""
    viewed_us: int = 0
    history: list[int] = field(default_factory=list)
    """Key hashes of the viewed pages, oldest first."""

    def add_page(self, key_hash: int, *, is_shared: bool) -> None:
        """Extend the history. `is_shared` is whether several people may use the connection."""
        if is_shared:
            self.history = [key_hash]
        elif not self.history or self.history[-1] != key_hash:
            self.history.append(key_hash)
            del self.history[:-HISTORY_MAX]


@dataclass(slots=True)
class _PageRules:
    """The part of a page's rules that is the same for all visitors with one variant."""

    headers: Headers
    hover_rule: str
    until_s: float
    first_body: bytes = b""
    """The rules for a visitor without history, if their pages fit into the byte budget."""
    first_bytes: float = 0.0
    """The total size of the predicted pages in `first_body`."""


@dataclass(slots=True)
class _View:
    """A query, and what is known about its page view so far."""

    query: Query
    page: Url
    cached: CachedPage | None
    """The response that the visitor gets for the page."""
    history: list[int]
    """Key hashes of the visitor's pages up to this one."""
    host: bytes
    headers: Headers
    site: Site
    left_bytes: float
    is_scarce: bool
    rules: _PageRules | None
    links: Links | None
    """The page's links when the query arrived, if they were known."""
    next_pages: NextPages | None = None


class _LinkedKeys:
    """The keys that a visitor's pages link to. The other pages are looked up only if needed."""

    def __init__(self, own: Links | None, find_others: Callable[[], list[Links]]) -> None:
        self._own = own
        self._find_others = find_others
        self._others: list[Links] | None = None

    def __contains__(self, key: bytes) -> bool:
        if self._own is not None and key in self._own:
            return True
        if self._others is None:
            self._others = self._find_others()
        return any(key in links for links in self._others)


class SpeculationRules(Service):
    """Generator of the rules, with each visitor's history, recent prefetches and byte budget."""

    def __init__(
        self,
        slab: Slab,
        fetcher: BackgroundFetcher,
        predictor: Predictor,
        cpu: CpuBudget,
        clock: Clock,
        catch_up: Callable[[], Iterator[None]],
        may_serve_stale: Callable[[bytes, float], bool],
    ) -> None:
        """Create the generator.

        Args:
            catch_up: Processes the new access records in steps.
            may_serve_stale: Whether an expired object would be served at a Unix time.
        """
        self._may_serve_stale = may_serve_stale
        self.view_listeners: list[Callable[[bytes], object]] = []
        """Each gets an access record for every prefetched page that a browser has displayed."""
        self._catch_up = catch_up
        self._slab = slab
        self._fetcher = fetcher
        self._predictor = predictor
        self._cpu = cpu
        self._clock = clock
        self._cached = CachedPages(slab, fetcher)
        self._session_gap_us = native.SESSION_GAP_S * 1_000_000
        self._visitors: OrderedDict[int, _Visitor] = OrderedDict()
        self._prefetches: OrderedDict[int, bytearray] = OrderedDict()
        """The access records of each address, oldest first and one per URL."""
        self._reused: OrderedDict[tuple[bytes, int], _PageRules] = OrderedDict()
        """By cache key and by the identity of their `headers`, oldest first."""
        self._viewed_records: list[bytes] = []
        """Access records for the views of prefetched pages in this batch."""
        self._used_records: list[bytes] = []
        """Those whose prefetch the browser cannot have discarded."""
        self._queries: deque[Query] = deque()
        self._parsed: deque[_View] = deque()
        """Views whose page has been parsed since their query arrived."""
        self._waiting: set[Query] = set()
        """The queries whose page is being parsed."""
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._waits_until_s = 0.0
        self._is_busy = False
        self._busy_ms = 0
        self._sites: object = None
        self.counts: Hints = {
            "rules": 0,
            "prefetched": 0,
            "declined": 0,
            "used": 0,
            "prefetched_bytes": 0,
            "used_bytes": 0,
        }

    def record_prefetches(self, block: bytes) -> None:
        """Charge the speculative requests in a block of access records to their visitors."""
        flags = block[RECORD_FLAGS_OFFSET::RECORD_BYTES]  # One byte per record.
        for match in _SPECULATIVE.finditer(flags):
            start = match.start() * RECORD_BYTES
            record = block[start : start + RECORD_BYTES]
            _, url_hash, visitor_id, size_bytes, _, _, status, *_ = RECORD.unpack(record)
            if status not in _SERVED:
                self.counts["declined"] += 1
                continue
            self.counts["prefetched"] += 1
            self.counts["prefetched_bytes"] += size_bytes
            if (visitor := self._visitors.get(visitor_id)) is not None:
                visitor.spent_bytes += size_bytes
            if (records := self._prefetches.get(visitor_id >> _ADDRESS_SHIFT)) is not None:
                _pop_record(records, url_hash)
                records += record
                del records[: -PREFETCHES_MAX * RECORD_BYTES]

    def serve(self, query: Query) -> None:
        """Reply to a query with the rules of its page, together with those that arrive with it."""
        if self._is_stopped:
            query.reply(_NO_RULES)
        else:
            self._queries.append(query)
            self._wake()

    def forget_client(self, client: int) -> None:
        """Erase the visitors at an address."""
        address = client >> _ADDRESS_SHIFT
        self._prefetches.pop(address, None)
        visitor_ids = [each for each in self._visitors if each >> _ADDRESS_SHIFT == address]
        for visitor_id in visitor_ids:
            del self._visitors[visitor_id]

    def record_purge(self) -> None:
        """Stop reusing rules, which may name a purged page."""
        self._reused.clear()
        self._cached.record_purge()

    def forget_pages(self) -> None:
        """Stop reusing anything about pages, which may have been erased or made private."""
        self._reused.clear()
        self._cached.forget()

    async def _lifespan(self) -> AsyncIterator[None]:
        """At the end, send empty rules for the queries that are waiting, and for all later ones."""
        yield
        self._is_stopped = True
        await cancel_tasks(self._task)
        parsed_queries = [view.query for view in self._parsed]
        for query in (*self._queries, *self._waiting, *parsed_queries):
            query.reply(_NO_RULES)

    def _wake(self) -> None:
        if not self._is_stopped and (self._task is None or self._task.done()):
            self._task = keep_running(self._run, "serve speculation rules")

    def _resume(self, view: _View) -> None:
        self._waiting.remove(view.query)
        self._parsed.append(view)
        # A run of the model costs as much as 20 views in it, so a busy node awaits its next batch.
        delay_s = BATCH_WAIT_S if self._is_busy else 0.0
        asyncio.get_running_loop().call_later(delay_s, self._wake_if_parsed, view)

    def _wake_if_parsed(self, view: _View) -> None:
        if self._parsed and self._parsed[0] is view:
            self._wake()

    async def _run(self) -> None:
        while True:
            queries = _pop_batch(self._queries)
            views = _pop_batch(self._parsed)
            try:
                await run_in_slices(self._prepare(queries, views), self._cpu)
                predictions = [each.next_pages for each in views if each.next_pages is not None]
                await self._wait_for_model(predictions)
                await run_in_slices(self._complete(views, predictions), self._cpu)
            finally:
                self._reply_to_rest(queries, views)
            if not (self._queries or self._parsed):
                return
            await asyncio.sleep(0)

    def _reply_to_rest(self, queries: list[Query], views: list[_View]) -> None:
        """Send empty rules for the queries of a batch, except those that a later one will serve."""
        batch = {*queries, *(view.query for view in views)}
        postponed = self._waiting.union(view.query for view in self._parsed)
        for query in batch - postponed:
            query.reply(_NO_RULES)  # This has no effect after another reply.

    def _prepare(self, queries: list[Query], views: list[_View]) -> Iterator[None]:
        """Add the views of the queries to `views`, and find the candidates of all, in steps."""
        now_ms = self._clock.wall_ms()
        self._update_busy(len(queries), now_ms)
        if queries and not self._is_busy:
            yield from self._catch_up()
        self._begin_lookups()
        for query in queries:
            view = self._admit(query, now_ms)
            if view is not None:
                is_waiting = self._wait_for_links(view)
                if not is_waiting:
                    views.append(view)
            yield
        self._report_used_prefetches()
        for view in views:
            if view.rules is None:
                self._set_page_rules(view, now_ms / 1_000)
            yield
        if not self._predictor.is_enabled:
            return
        navigation = self._predictor.navigation
        for view in views:
            view.next_pages = navigation.predict_pages(view.history, not view.is_scarce)
            yield

    def _update_busy(self, query_count: int, now_ms: int) -> None:
        if query_count >= BUSY_BATCH or self._cpu.is_reduced or self._cpu.get_allowance().is_scarce:
            self._busy_ms = now_ms
        self._is_busy = abs(now_ms - self._busy_ms) / 1_000 < BUSY_S

    def _begin_lookups(self) -> None:
        if (sites := self._fetcher.get_sites()) is not self._sites:
            self._sites = sites
            self.forget_pages()
        self._cached.begin_batch(self._clock.wall_ms() / 1_000, is_busy=self._is_busy)

    def _report_used_prefetches(self) -> None:
        viewed = b"".join(self._viewed_records)
        self._viewed_records.clear()
        self._predictor.read_records(viewed, is_busy=self._is_busy)
        used = b"".join(self._used_records)
        self._used_records.clear()
        if used:
            for listener in self.view_listeners:
                listener(used)

    async def _wait_for_model(self, predictions: list[NextPages]) -> None:
        while self._predictor.model.request_loading(predictions):
            if not self._waits_until_s:
                self._waits_until_s = time.monotonic() + MODEL_WAIT_S
            if time.monotonic() >= self._waits_until_s:
                return
            await asyncio.sleep(BATCH_WAIT_S)

    def _complete(self, views: list[_View], predictions: list[NextPages]) -> Iterator[None]:
        """Run the model and send the rules, in steps."""
        yield from self._predictor.model.predict_in_steps(predictions)
        self._begin_lookups()
        for view in views:
            self._send(view)
            yield

    def _admit(self, query: Query, now_ms: int) -> _View | None:
        """Record a page view, and start parsing its page if necessary.

        Returns None if the query gets empty rules, or has been served with reused ones.
        """
        predictor = self._predictor
        host, _, target = query.request.key.partition(RULES_PATH)
        if not target.startswith(b"%2F"):
            return None
        key = host + _unquote(target)
        client, visitor_id = _QUERY.unpack(query.payload)
        page = predictor.objects.find(key)
        allowance = self._cpu.get_allowance(is_protected=bool(page and page.site.is_protected))
        link_count = None if page is None or page.needs_parsing else page.link_count
        if not predictor.navigation.admit_query(client, page, link_count, allowance, time.time()):
            return None

        visitor = self._record_view(client, visitor_id, key, now_ms * 1_000)
        if not link_count and predictor.is_skipped(key):
            return None
        site = self._fetcher.find_public_site(key)
        left_bytes = BUDGET_BYTES - visitor.spent_bytes
        if site is None or left_bytes <= 0:
            return None
        headers = self._predict_headers(site, page, query)
        if headers is None:
            return None

        cached = self._cached.find(key, headers)
        links = self._get_links(cached)
        if cached and (page is None or links is None):
            page = self._read_page(page, cached.handle, is_scarce=allowance.is_scarce)
        if page is None:
            return None
        visitor.add_page(page.key_hash, is_shared=visitor_id == client)

        rules = self._find_reusable(key, headers, now_ms / 1_000) if cached else None
        is_first = len(visitor.history) == 1
        if rules and is_first and rules.first_body and rules.first_bytes <= left_bytes:
            self._send_reused(query, rules)
            return None
        return _View(
            query=query,
            page=page,
            cached=cached,
            history=visitor.history.copy(),
            host=host,
            headers=headers,
            site=site,
            left_bytes=left_bytes,
            is_scarce=allowance.is_scarce,
            rules=rules,
            links=links,
        )

    def _predict_headers(self, site: Site, page: Url | None, query: Query) -> Headers | None:
        """Return the headers that will select the variants of the visitor's next pages."""
        variants = self._predictor.objects.variants
        variant = page.variant if page else 0
        return variants.predict_navigation(name_of(site), variant, query.request.headers)

    def _send_reused(self, query: Query, rules: _PageRules) -> None:
        if rules.first_bytes > 0:  # They name a predicted page.
            self.counts["rules"] += 1
        query.reply(rules.first_body)

    def _get_links(self, page: CachedPage | None) -> Links | None:
        return self._predictor.documents.get_links(page.handle, page.stored_key) if page else None

    def _find_current_links(self, view: _View) -> Links | None:
        """Look the page up again, because it may have been purged while the view waited."""
        return self._get_links(self._cached.find(view.page.key, view.headers))

    def _find_stale_links(self, view: _View, now_s: float) -> Links | None:
        """Return the links of an expired page, if the staleness budget would serve it to anyone."""
        page = self._cached.find(view.page.key, view.headers, may_be_stale=True)
        links = self._get_links(page)
        if page and links and self._may_serve_stale(page.stored_key, now_s):
            return links
        return None

    def _read_page(self, page: Url | None, handle: int, *, is_scarce: bool) -> Url | None:
        """Return the page of a cached object, and start to read its links."""
        if page is None and not is_scarce:
            page = self._predictor.objects.read(handle)
        if page is None or not page.key:
            return None
        may_queue = not is_scarce or page.visits >= KNOWN_VISITS  # Rules name only linked pages.
        self._predictor.documents.parse(page, handle, was_served=False, may_queue=may_queue)
        return page

    def _wait_for_links(self, view: _View) -> bool:
        """Let a view wait if its page is being parsed, and return whether it does."""
        if view.links or not view.cached or len(self._waiting) >= WAITING_MAX:
            return False
        resume = partial(self._resume, view)
        is_parsing = self._predictor.documents.call_when_parsed(view.cached.handle, resume)
        if is_parsing:
            self._waiting.add(view.query)
        return view.query in self._waiting

    def _set_page_rules(self, view: _View, now_s: float) -> None:
        """Build the part of a view's rules that does not depend on its visitor."""
        links = self._find_current_links(view) or self._find_stale_links(view, now_s)
        references = self._collect_hover_links(links, view) if links else []
        hover_rule = _encode_rule(references, "moderate")
        view.rules = _PageRules(view.headers, hover_rule, now_s + REUSE_S)
        if self._is_busy and links and view.cached:
            self._remember(view.page.key, view.rules, now_s)

    def _find_reusable(self, key: bytes, headers: Headers, now_s: float) -> _PageRules | None:
        rules = self._reused.get((key, id(headers))) if self._is_busy else None
        return rules if rules and 0 < rules.until_s - now_s <= REUSE_S else None

    def _remember(self, key: bytes, rules: _PageRules, now_s: float) -> None:
        reused = self._reused
        reused_key = (key, id(rules.headers))
        reused[reused_key] = rules
        reused.move_to_end(reused_key)
        while len(reused) > RESULTS_MAX or _get_oldest(reused).until_s < now_s:
            reused.popitem(last=False)

    def _record_view(self, client: int, visitor_id: int, key: bytes, now_us: int) -> _Visitor:
        """Update a visitor's budget, and learn the view of a page that was prefetched."""
        if (visitor := self._visitors.get(visitor_id)) is None:
            visitor = self._visitors[visitor_id] = _Visitor()
        address = client >> _ADDRESS_SHIFT
        records = self._prefetches.setdefault(address, bytearray())
        visitors_max = self._predictor.navigation.urls.bytes_max // VISITOR_BYTES
        _mark_newest(self._visitors, visitor_id, visitors_max)
        _mark_newest(self._prefetches, address, visitors_max)
        if records:
            self._use_prefetch(records, client, visitor_id, key, now_us)
        idle_us = abs(now_us - visitor.viewed_us)
        refill_bytes = BUDGET_BYTES * idle_us / BUDGET_REFILL_US
        visitor.spent_bytes = max(0.0, visitor.spent_bytes - refill_bytes)
        if idle_us > self._session_gap_us:
            visitor.history.clear()
        visitor.viewed_us = now_us
        self._drop_idle_visitors(now_us)
        return visitor

    def _drop_idle_visitors(self, now_us: int) -> None:
        """Forget a few visitors whose session has ended, and whose budget is full again."""
        for _ in range(2):
            idle_us = abs(now_us - _get_oldest(self._visitors).viewed_us)
            if idle_us <= self._session_gap_us:
                return
            self._visitors.popitem(last=False)
            if len(self._prefetches) > len(self._visitors):
                self._prefetches.popitem(last=False)

    def _use_prefetch(
        self, records: bytearray, client: int, visitor_id: int, key: bytes, now_us: int
    ) -> None:
        """If a viewed page was prefetched, learn the view and refund the prefetch."""
        page_hash = self._hash_key(key)
        # Unless a prefetch was a fresh hit, its record has the separate key of prefetches.
        # That key ends in "#"; see zig/src/rules/implicit_vary.zig.
        prefetches = []
        for url_hash in (page_hash, self._hash_key(key + b"#")):
            record = _pop_record(records, url_hash)
            if record is not None:
                prefetches.append(RECORD.unpack(record))
        if not prefetches:
            return
        latest = max(prefetches)  # A record starts with its time.
        at_us, _, prefetcher_id, size_bytes, *response, _, serial = latest
        if now_us - at_us > PREFETCH_TTL_US:
            return
        view = RECORD.pack(now_us, page_hash, client, size_bytes, *response, OPEN_FLAG, serial)
        self._viewed_records.append(view)
        visitor = self._visitors[visitor_id]
        # Leaving a page discards its prefetches. An older one was at best used in another tab.
        if at_us < visitor.viewed_us:
            return
        # A refund to a shared budget would let others test which pages were prefetched.
        is_shared = visitor_id == client
        if prefetcher_id == visitor_id and not is_shared:
            visitor.spent_bytes -= size_bytes
        self.counts["used"] += 1
        self.counts["used_bytes"] += size_bytes
        self._used_records.append(view)

    def _hash_key(self, key: bytes) -> bytes:
        """Return the hash of a cache key as it appears in access records."""
        return struct.pack("=QQ", *self._slab.hash(key))

    def _collect_hover_links(self, links: Links, view: _View) -> list[str]:
        """Return the references of the links to cached pages, in document order.

        The table of counts gets to know these pages, even if only bots have requested them. With a
        staleness budget, they may have expired: the engine declines a prefetch that the budget does
        not cover.
        """
        may_be_stale = view.site.has_staleness_budget
        objects = self._predictor.objects
        references = []
        size_bytes = 0
        for link in links.list_first(COUNTED_LINKS_MAX):
            page = self._cached.find(link, view.headers, may_be_stale=may_be_stale)
            if page is None:
                continue
            size_bytes += len(page.reference) - len('""')
            if size_bytes > LINK_BYTES_MAX:
                break
            references.append(page.reference)
            if objects.find(link) is None:
                objects.read(page.handle)
        return references

    def _find_other_links(self, view: _View) -> list[Links]:
        """Return the current links of the home page and the earlier pages that the model reads."""
        urls = self._predictor.navigation.urls
        visited = [urls.find(key_hash) for key_hash in view.history[-native.HISTORY_MAX : -1]]
        keys = [page.key for page in visited if page is not None]
        keys.append(view.host + b"/")
        found = [self._get_links(self._cached.find(key, view.headers)) for key in keys]
        return [links for links in found if links]

    def _send(self, view: _View) -> None:
        """Reply with the predicted pages and the hover rule."""
        assert view.rules is not None
        predicted, size_bytes = self._select_predicted(view)
        if predicted:
            self.counts["rules"] += 1
        rules = (_encode_rule(predicted, "immediate"), view.rules.hover_rule)
        body = b'{"prefetch":[%b]}' % ",".join(filter(None, rules)).encode("ascii")
        if len(view.history) == 1 and view.left_bytes == BUDGET_BYTES:
            view.rules.first_body = body
            view.rules.first_bytes = size_bytes
        view.query.reply(body)

    def _select_predicted(self, view: _View) -> tuple[list[str], int]:
        """Return the likely next pages that are linked, cached and together within the budget.

        They count with their full size, because the browser may not accept a delta. A page that the
        visitor has viewed and that its browser caches needs no prefetch.

        Returns:
            The references of the pages, and their total size in bytes.
        """
        is_cheap = view.site.rules.config.dictionary_compression and not self._cpu.is_reduced
        minimums = DELTA_PROBABILITIES_MIN if is_cheap else PROBABILITIES_MIN
        linked = _LinkedKeys(self._find_current_links(view), partial(self._find_other_links, view))
        references: list[str] = []
        size_bytes = 0
        ranked = view.next_pages.rank(minimums[0]) if view.next_pages else []
        for url, p in ranked:
            place = len(references)
            if place == len(minimums) or p < minimums[place]:
                break
            if size_bytes + url.size_bytes > view.left_bytes:
                continue
            if not url.key.startswith(view.host + b"/") or url.key not in linked:
                continue
            page = self._cached.find(url.key, view.headers)
            if page is None or (page.is_cached_by_browsers and url.key_hash in view.history):
                continue
            references.append(page.reference)
            size_bytes += max(1, url.size_bytes)
        return references, size_bytes


def _pop_batch(queue: deque[_Item]) -> list[_Item]:
    count = min(BATCH_MAX, len(queue))
    return [queue.popleft() for _ in range(count)]


def _get_oldest(table: OrderedDict[_Key, _Item]) -> _Item:
    return next(iter(table.values()))


def _mark_newest(table: OrderedDict[_Key, _Item], key: _Key, count_max: int) -> None:
    """Move an entry to the end, and drop the oldest one if the table is too large."""
    table.move_to_end(key)
    if len(table) > count_max:
        table.popitem(last=False)


def _pop_record(records: bytearray, url_hash: bytes) -> bytearray | None:
    """Remove and return the access record of a URL."""
    start = records.find(url_hash) - RECORD_HASH_OFFSET
    if start < 0 or start % RECORD_BYTES != 0:
        return None
    record = records[start : start + RECORD_BYTES]
    del records[start : start + RECORD_BYTES]
    return record


def _encode_rule(references: list[str], eagerness: str) -> str:
    """Return a rule as JSON, or "" if it has no URLs."""
    if not references:
        return ""
    urls = ",".join(references)
    return f'{{"tag":"{TAG}","urls":[{urls}],"eagerness":"{eagerness}"}}'


def _unquote(target: bytes) -> bytes:
    """Decode a path. Most have no escapes except those of their slashes."""
    plain = target.replace(b"%2F", b"/")
    return unquote_to_bytes(target) if b"%" in plain else plain
