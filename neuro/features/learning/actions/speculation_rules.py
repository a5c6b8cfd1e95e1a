"""Computes the speculation rules with which browsers prefetch the likely next pages.

The rules list predicted pages to prefetch at once, and linked pages to prefetch on hover. All of
them are public and cached, so a request for one is harmless even if it loses its tag on the way.
At most, it then revalidates a page that has expired.

The rules must not reveal an unlisted URL. They name only pages that the current page, the visitor's
earlier pages or the home page link to. Counts and GPT-2 rank these pages, but cannot add any.

A visitor's history is used only while the site's load is low. Otherwise the rules depend on the
page alone, and the engine serves them to further visitors without a query. It leaves out the pages
that are no longer cached, and applies each visitor's byte budget
(zig/src/fetch/drivers/speculation_rules.zig).

Source: HTML Standard section 7.6 (speculative loading).
"""

from __future__ import annotations

import asyncio
import struct
import time
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.edge.background_fetcher import name_of
from neuro.engine.cpu_budget import Level
from neuro.features.learning.actions.rule_file import RuleFile, Validity, choose_validity
from neuro.features.learning.candidates.page_reader import COUNTED_LINKS_MAX
from neuro.util.key_parts import split_key
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import keep_running, run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.engine.cpu_budget import Load
    from neuro.engine.http.headers import Headers
    from neuro.engine.learned_values import LearnedValues
    from neuro.engine.queries import Query
    from neuro.features.learning.actions.cached_pages import CachedPage, CachedPages
    from neuro.features.learning.actions.visitors import Visitors
    from neuro.features.learning.candidates.page_reader import Links
    from neuro.features.learning.predictor import Predictor
    from neuro.native import NextPages, Url

TOPIC: Final = "speculation-rules"
PREDICTED_MAX: Final = 4
"""Predicted pages in a file. The engine names the first 2 that are fresh and fit the budget."""
LINK_BYTES_MAX: Final = 2_048
"""Limit on the hover links of one page, which the browser downloads for each view."""
NEW_PAGE_S: Final = 2
"""Up to this age, a page counts as fetched for the visitor who requests its rules."""
BATCH_MAX: Final = 128
"""Queries that share one run of the model. Under load, the engine sends them in batches."""
BATCH_WAIT_S: Final = 0.275
"""A little more than the interval of those batches."""
WAITING_MAX: Final = 1_024
"""Queries that wait until their page is parsed. Further ones are served without its links."""
MODEL_WAIT_S: Final = 3.0
"""How long replies wait while the model is loaded. The engine waits for 5 s."""

_QUERY: Final = struct.Struct("=QQ")
"""The hash of the client address, and the visitor's ID. The cache key of the page follows."""


@dataclass(slots=True)
class _View:
    """A query, and what is known about its page view so far."""

    query: Query
    page: Url
    cached: CachedPage | None
    """The response that the visitor gets for the page."""
    history: list[int]
    """Key hashes of the visitor's pages up to this one, or of this one alone."""
    headers: Headers
    site: Site
    load: Load
    next_pages: NextPages | None = None
    found: dict[bytes, CachedPage | None] = field(default_factory=dict)
    """The lookups of the current step, by key."""


@dataclass(slots=True)
class _Source:
    """A cached page and its links."""

    page: CachedPage
    links: Links


class SpeculationRules(Service):
    """Handler of the engine's queries for the rules of a page."""

    def __init__(
        self,
        edge: EdgeService,
        fetcher: BackgroundFetcher,
        predictor: Predictor,
        cached: CachedPages,
        visitors: Visitors,
        learned: LearnedValues,
        catch_up: Callable[[], Iterator[None]],
        may_serve_stale: Callable[[bytes, float], bool],
    ) -> None:
        """Create the handler.

        Args:
            catch_up: Processes the new access records in steps.
            may_serve_stale: Whether an expired object would be served at a Unix time.
        """
        self._cpu = edge.access.cpu
        self._clock = edge.clock
        self._fetcher = fetcher
        self._predictor = predictor
        self._visitors = visitors
        self._learned = learned
        self._catch_up = catch_up
        self._may_serve_stale = may_serve_stale
        self._cached = cached
        self._queries: deque[Query] = deque()
        self._parsed: deque[_View] = deque()
        """Views whose page has been parsed since their query arrived."""
        self._waiting: set[Query] = set()
        """The queries whose page is being parsed."""
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._waits_until_s = 0.0

    def serve(self, query: Query) -> None:
        """Reply to a query with the rules of its page, together with those that arrive with it."""
        if self._is_stopped:
            query.reply()
        else:
            self._queries.append(query)
            self._wake()

    async def _lifespan(self) -> AsyncIterator[None]:
        """At the end, send empty rules for the queries that are waiting, and for all later ones."""
        yield
        self._is_stopped = True
        await cancel_tasks(self._task)
        parsed_queries = [view.query for view in self._parsed]
        for query in (*self._queries, *self._waiting, *parsed_queries):
            query.reply()

    # ------------------------------------------------------------- batches

    def _wake(self) -> None:
        if not self._is_stopped and (self._task is None or self._task.done()):
            self._task = keep_running(self._run, "serve speculation rules")

    def _resume(self, view: _View) -> None:
        self._waiting.remove(view.query)
        self._parsed.append(view)
        if view.load.level == Level.LOW:
            self._wake()
        else:  # A run of the model costs as much as 20 views in it, so await the next batch.
            asyncio.get_running_loop().call_later(BATCH_WAIT_S, self._wake_if_parsed, view)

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
            query.reply()  # This has no effect after another reply.

    def _prepare(self, queries: list[Query], views: list[_View]) -> Iterator[None]:
        """Add the views of the queries to `views`, and find the candidates of all, in steps."""
        if queries and self._predictor.loads.is_low_for_some_site:
            yield from self._catch_up()
        for query in queries:
            view = self._admit(query)
            if view is not None:
                is_waiting = self._wait_for_links(view)
                if not is_waiting:
                    views.append(view)
            yield
        for view in views:
            self._add_linked_urls(view)
            if self._predictor.is_enabled:
                view.next_pages = self._predictor.navigation.predict_pages(view.history, True)
            yield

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
        for view in views:
            self._send(view)
            yield

    # ------------------------------------------------------------- one view

    def _admit(self, query: Query) -> _View | None:
        """Start parsing the page of a query if necessary. Returns None if it gets empty rules."""
        predictor = self._predictor
        client, visitor_id = _QUERY.unpack_from(query.payload)
        key = query.payload[_QUERY.size :]
        now_s = self._clock.wall_ms() / 1_000
        page = predictor.objects.find(key)
        counted_site = page.site if page else predictor.loads.find_site(key)
        load = predictor.loads.get_load(counted_site)
        if not predictor.navigation.record_query(client, counted_site, now_s):
            return None
        if not self._is_worthwhile(key, page, load):
            return None

        site = self._fetcher.find_public_site(key)
        if site is None:
            return None
        variant = page.variant if page else 0
        variants = predictor.objects.variants
        headers = variants.predict_navigation(name_of(site), variant, query.request.headers)
        if headers is None:
            return None
        cached = self._cached.find(key, headers, may_be_stale=site.has_staleness_budget)
        if cached is not None and (page is None or self._get_links(cached) is None):
            page = self._read_page(page, cached.handle)
        if page is None:
            return None

        history = self._visitors.list_history(visitor_id, now_s) if load.level == Level.LOW else []
        if history[-1:] != [page.key_hash]:
            history.append(page.key_hash)
        return _View(query, page, cached, history, headers, site, load)

    def _is_worthwhile(self, key: bytes, page: Url | None, load: Load) -> bool:
        """Whether the node has the CPU time to compute which links of a page browsers prefetch.

        Under load, the first visitor of a page that was not cached gets none, because most such
        pages have no second one.
        """
        if load.level == Level.LOW or (page is not None and page.views > 0):
            return True
        return load.view_share == 1 and self._cached.find_age_s(key) > NEW_PAGE_S

    def _read_page(self, page: Url | None, handle: int) -> Url | None:
        """Return the page of a cached object, and start to read its links."""
        page = page or self._predictor.objects.read(handle)
        if page is None or not page.key:
            return None
        self._predictor.documents.parse(page, handle, was_served=False)
        return page

    def _wait_for_links(self, view: _View) -> bool:
        """Let a view wait if its page is being parsed, and return whether it does."""
        if view.cached is None or self._get_links(view.cached) or len(self._waiting) >= WAITING_MAX:
            return False
        resume = partial(self._resume, view)
        is_parsing = self._predictor.documents.call_when_parsed(view.cached.handle, resume)
        if is_parsing:
            self._waiting.add(view.query)
        return view.query in self._waiting

    def _add_linked_urls(self, view: _View) -> None:
        """Let the counts know the cached pages that a page links to, so that they can be ranked.

        Otherwise they would lack those that only bots and background checks have requested.
        """
        objects = self._predictor.objects
        links = self._get_links(view.cached) if view.cached else None
        for link in links.list_first(COUNTED_LINKS_MAX) if links else ():
            if objects.find(link) is None and (page := self._find_page(link, view)) is not None:
                objects.read(page.handle)

    def _send(self, view: _View) -> None:
        """Reply with the rules. All lookups are in this step, so no reload divides them."""
        view.found.clear()
        own = self._find_own_source(view)
        sources = [own] if own else []
        predicted = self._select_predicted(view, sources)
        linked = self._select_linked(view, own.links) if own else []
        is_shared = own is not None and len(view.history) == 1
        names = self._predictor.objects.variants.get_selecting_names(name_of(view.site))
        file = RuleFile(
            version=self._learned.rule_file_version,
            validity=choose_validity(view.load, view.page.views) if is_shared else Validity(),
            may_be_stale=view.site.has_staleness_budget,
            selecting_names=b",".join(sorted(names)),
            sources=[source.page.entry for source in sources],
            predicted=[page.entry for page in predicted],
            linked=[page.entry for page in linked],
        )
        view.query.reply(file.to_bytes())

    def _select_linked(self, view: _View, links: Links) -> list[CachedPage]:
        """Return the cached pages among the links, in document order."""
        pages = []
        size_bytes = 0
        for link in links.list_first(COUNTED_LINKS_MAX):
            page = self._find_page(link, view)
            if page is None:
                continue
            size_bytes += page.reference_bytes
            if size_bytes > LINK_BYTES_MAX:
                break
            pages.append(page)
        return pages

    def _select_predicted(self, view: _View, sources: list[_Source]) -> list[CachedPage]:
        """Return the likely next pages that are cached and linked.

        A page that the visitor has viewed and that its browser caches needs no prefetch.

        Args:
            sources: The view's own page, if its links are known. Other pages are added if their
                links are used.
        """
        pages: list[CachedPage] = []
        for url, _ in view.next_pages.rank(native.SENT_PROBABILITY_MIN) if view.next_pages else ():
            if len(pages) == PREDICTED_MAX:
                break
            page = self._find_page(url.key, view)
            if page is None or (page.is_cached_by_browsers and url.key_hash in view.history):
                continue
            if any(url.key in source.links for source in sources):
                pages.append(page)
            elif (source := self._find_other_source(url.key, view)) is not None:
                sources.append(source)
                pages.append(page)
        return pages

    # ------------------------------------------------------------- lookups

    def _find_page(self, key: bytes, view: _View) -> CachedPage | None:
        """With a staleness budget, the page may have expired. The engine checks that again."""
        if key not in view.found:
            may_be_stale = view.site.has_staleness_budget
            view.found[key] = self._cached.find(key, view.headers, may_be_stale=may_be_stale)
        return view.found[key]

    def _get_links(self, page: CachedPage) -> Links | None:
        return self._predictor.documents.get_links(page.handle, page.stored_key)

    def _find_own_source(self, view: _View) -> _Source | None:
        """Return the view's page, unless it has expired and would not be served to anyone."""
        page = self._find_page(view.page.key, view)
        if page is None or (links := self._get_links(page)) is None:
            return None
        now_s = self._clock.wall_ms() / 1_000
        is_served = page.is_hit or self._may_serve_stale(page.stored_key, now_s)
        return _Source(page, links) if is_served else None

    def _find_other_source(self, link: bytes, view: _View) -> _Source | None:
        """Return the home page or one of the earlier pages that the model reads, with that link."""
        urls = self._predictor.navigation.urls
        visited = [urls.find(key_hash) for key_hash in view.history[-native.HISTORY_MAX : -1]]
        keys = [page.key for page in visited if page is not None]
        for key in (*keys, split_key(view.page.key).base + b"/"):
            page = self._cached.find(key, view.headers)
            links = self._get_links(page) if page else None
            if page is not None and links is not None and link in links:
                return _Source(page, links)
        return None


def _pop_batch[Item](queue: deque[Item]) -> list[Item]:
    count = min(BATCH_MAX, len(queue))
    return [queue.popleft() for _ in range(count)]
