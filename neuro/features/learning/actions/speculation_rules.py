"""Computes the speculation rules with which browsers prefetch the likely next pages.

The rules list predicted pages to prefetch at once, and linked pages to prefetch on hover. All of
them are public, and cached or in the sitemap. A request for one is therefore harmless even if a
service worker removes the header that marks it as a prefetch.

The rules must not reveal an unlisted URL. They name only pages that the current page, the visitor's
earlier pages or the home page link to. The click counts and GPT-2 rank these pages, but cannot add
any.

A visitor's history is used only while the site's load is low. Otherwise the rules depend on the
page alone, and the engine serves them to further visitors without a query to Python. It leaves out
the pages that are no longer cached, and limits the bytes that each visitor prefetches
(zig/src/fetch/drivers/speculation_rules.zig).

Source: HTML Standard section 7.6 (speculative loading).
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.abi.records import RuleFile, RulesRequest, Validity
from neuro.edge.background_fetcher import name_of
from neuro.engine.cpu_budget import Level
from neuro.features.learning.actions.cached_pages import quote_reference
from neuro.features.learning.actions.page_rules import may_be_denied
from neuro.features.learning.actions.rule_file import choose_validity
from neuro.features.learning.candidates.page_reader import COUNTED_LINKS_MAX
from neuro.util.key_parts import split_key
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import keep_running, run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.engine.cpu_budget import Load
    from neuro.engine.http.headers import Headers
    from neuro.engine.learned_values import LearnedValues
    from neuro.engine.queries import Query
    from neuro.features.learning.actions.cached_pages import CachedPage, CachedPages
    from neuro.features.learning.actions.visitors import Visitors
    from neuro.features.learning.candidates.page_reader import Links
    from neuro.features.learning.freshness_interface import Freshness
    from neuro.features.learning.predictor import Predictor
    from neuro.native import NextPages, Url

PREDICTED_MAX: Final = 4
"""The number of likely next pages that are passed to the engine for a page. Of these, the engine
advises the browser to prefetch the first 2 that are fresh and fit the visitor's download limit.
"""
LINK_BYTES_MAX: Final = 2_048
"""The maximum total length of the URLs that a page's speculation rules list for prefetching on
hover. The browser downloads this list at each page view, so it must stay small.
"""
NEW_PAGE_S: Final = 2
"""A page that was cached at most this long ago is assumed to have been a miss for the visitor who
now requests its speculation rules. Under load, no rules are computed for such a first view.
"""
BATCH_MAX: Final = 128
"""The number of requests for speculation rules that share one run of the prediction model. Under
load, the engine passes these requests to Python in batches.
"""
BATCH_WAIT_S: Final = 0.275
"""Under load, how long a request for speculation rules waits to share a run of the model with the
engine's next batch of such requests. It is a little more than the interval between batches.
"""
WAITING_MAX: Final = 1_024
"""The number of requests for speculation rules that may wait until the HTML of their page is
parsed. Further ones are served at once, without the links of that page.
"""
MODEL_WAIT_S: Final = 3.0
"""How long requests for speculation rules wait while the prediction model is being loaded. This
must be less than the 5 s for which the engine waits for the reply.
"""
_RULES_PATH: Final = b"/.well-known/neurocache/next/"

type _Query = Query[RulesRequest, RuleFile]


@dataclass(slots=True)
class _View:
    """A browser's request for the speculation rules of the page that it displays, with the data
    that has been collected so far to compute them.
    """

    query: _Query
    page: Url
    cached: CachedPage | None
    """The cached response that the visitor gets for the viewed page, or None if there is none."""
    history: list[int]
    """The hashed cache keys of the pages that the visitor has viewed, ending with the current one.
    Under load, it has only the current page.
    """
    headers: Headers
    site: Site
    load: Load
    next_pages: NextPages | None = None
    found: dict[bytes, CachedPage | None] = field(default_factory=dict)
    """The results of the cache lookups for this view's links, by key, so that none is repeated.
    They are discarded before the reply is built, because the cache may have changed.
    """


@dataclass(slots=True)
class _Source:
    """A cached page and the links in its HTML. A browser may be advised to prefetch only URLs that
    such a page links to.
    """

    page: CachedPage
    links: Links


class SpeculationRules(Service):
    """Computes, at the engine's request, which pages a browser should prefetch from the page that
    it displays. The engine sends the result to the browser as speculation rules.
    """

    def __init__(
        self,
        edge: EdgeService,
        freshness: Freshness,
        predictor: Predictor,
        cached: CachedPages,
        visitors: Visitors,
        learned: LearnedValues,
        catch_up: Callable[[], Iterator[None]],
        may_serve_stale: Callable[[bytes, float], bool],
    ) -> None:
        """Create the handler that computes which pages a browser should prefetch.

        Args:
            catch_up: Makes the predictor read the newest access log records, yielding between
                steps.
            may_serve_stale: Whether the expired object with a key would be served at a Unix time.
        """
        self._cpu = edge.access.cpu
        self._clock = edge.clock
        self._freshness = freshness
        self._fetcher = freshness.fetcher
        self._predictor = predictor
        self._visitors = visitors
        self._learned = learned
        self._catch_up = catch_up
        self._may_serve_stale = may_serve_stale
        self._cached = cached
        self._queries: deque[_Query] = deque()
        self._parsed: deque[_View] = deque()
        """The requests for speculation rules that have waited for their page's HTML to be parsed,
        and can now join the next batch.
        """
        self._waiting: set[_Query] = set()
        """The requests for speculation rules that wait until their page's HTML is parsed."""
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._waits_until_s = 0.0

    def serve(self, query: _Query) -> None:
        """Queue the engine's query for which pages a browser should prefetch from a page.

        Queries that arrive together are processed as one batch. After shutdown, the reply is empty.
        """
        if self._is_stopped:
            query.reply()
        else:
            self._queries.append(query)
            self._wake()

    async def _lifespan(self) -> AsyncIterator[None]:
        """At shutdown, reply with an empty prefetch list to all waiting and later queries for
        speculation rules, so that the engine does not wait for them.
        """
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
        # One run of the model costs as much as 20 more views in a run, so wait for the next batch.
        else:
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

    def _reply_to_rest(self, queries: list[_Query], views: list[_View]) -> None:
        """Send an empty prefetch list for each query of a batch that has had no reply, for example
        after an error. Queries that wait for their page to be parsed are left for a later batch.
        """
        batch = {*queries, *(view.query for view in views)}
        postponed = self._waiting.union(view.query for view in self._parsed)
        for query in batch - postponed:
            query.reply()  # This has no effect after another reply.

    def _prepare(self, queries: list[_Query], views: list[_View]) -> Iterator[None]:
        """Prepare a batch of requests for speculation rules for the prediction model.

        Adds a page view to `views` for each query that need not wait for the parser, and then
        collects the possible next pages of all views. Yields after each step, so that other work
        can run.
        """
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
        """Run the prediction model on a batch of page views, and reply to each with the pages that
        its browser should prefetch. Yields after each step, so that other work can run.
        """
        yield from self._predictor.model.predict_in_steps(predictions)
        for view in views:
            self._send(view)
            yield

    # ------------------------------------------------------------- one view

    def _admit(self, query: _Query) -> _View | None:
        """Look up the page and the visitor's history for a request for speculation rules, and start
        parsing the page's HTML if its links are not known.

        Returns None if the browser gets an empty prefetch list, for example because the page is not
        public or the load is too high.
        """
        predictor = self._predictor
        client, visitor_id = query.payload.client_hash, query.payload.visitor
        key = query.payload.page_key
        now_s = self._clock.wall_ms() / 1_000
        page = predictor.objects.find(key)
        counted_site = page.site if page else predictor.loads.find_site(key)
        load = predictor.loads.get_load(counted_site)
        if not predictor.navigation.record_query(client, counted_site, now_s):
            return None
        if not self._is_worthwhile(key, page, load):
            return None

        site = self._fetcher.find_public_site(key)
        if site is None or _may_be_denied(site, key):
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

        Under load, this is skipped for the first visitor of a page that was not cached, because
        most such pages have no second visitor. Short of overload, it is still done if a hover may
        save that visitor a miss.
        """
        if load.level == Level.LOW or (page is not None and page.views > 0):
            return True
        if load.level == Level.HIGH and self._freshness.may_lack_listed_pages(key):
            return True
        return load.view_share == 1 and self._cached.find_age_s(key) > NEW_PAGE_S

    def _read_page(self, page: Url | None, handle: int) -> Url | None:
        """Return the predictor's entry for the URL of a cached page, and start parsing its HTML for
        links. Without `page`, the entry is created. Returns None if the URL must not be tracked.
        """
        page = page or self._predictor.objects.read(handle)
        if page is None or not page.key:
            return None
        self._predictor.documents.parse(page, handle, was_served=False)
        return page

    def _wait_for_links(self, view: _View) -> bool:
        """If the HTML of a viewed page is still being parsed, postpone the request for its
        speculation rules until the links are known. Returns whether it was postponed.
        """
        if view.cached is None or self._get_links(view.cached) or len(self._waiting) >= WAITING_MAX:
            return False
        resume = partial(self._resume, view)
        is_parsing = self._predictor.documents.call_when_parsed(view.cached.handle, resume)
        if is_parsing:
            self._waiting.add(view.query)
        return view.query in self._waiting

    def _add_linked_urls(self, view: _View) -> None:
        """Enter the cached pages that a viewed page links to in the predictor's URL table, because
        only URLs in that table can be predicted.

        The table would otherwise lack the pages that only bots or the node itself have requested.
        """
        objects = self._predictor.objects
        links = self._get_links(view.cached) if view.cached else None
        for link in links.list_first(COUNTED_LINKS_MAX) if links else ():
            if objects.find(link) is None and (page := self._find_page(link, view)) is not None:
                objects.read(page.handle)

    def _send(self, view: _View) -> None:
        """Reply to the engine with the pages that the browser should prefetch, at once and on
        hover.

        All cache lookups happen in this one call, so that a configuration reload cannot come
        between them.
        """
        view.found.clear()
        own = self._find_own_source(view)
        sources = [own] if own else []
        predicted = self._select_predicted(view, sources)
        linked, uncached = self._select_linked(view, own.links) if own else ([], [])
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
            uncached=uncached,
        )
        view.query.reply(file)

    def _select_linked(self, view: _View, links: Links) -> tuple[list[CachedPage], list[str]]:
        """Return the links for the browser to prefetch on hover: cached pages, and the quoted URLs
        of the sitemap's other pages.

        The cached ones go first, because a hover gets their content. Both are in document order,
        and end once all URLs exceed `LINK_BYTES_MAX`.
        """
        pages, others = [], []
        left_bytes = LINK_BYTES_MAX
        for key in links.list_first(COUNTED_LINKS_MAX):
            if (page := self._find_page(key, view)) is None:
                others.append(key)
            elif (left_bytes := left_bytes - len(page.entry.url)) >= 0:
                pages.append(page)
            else:
                return pages, []
        uncached = []
        for key in filter(self._cached.may_become_page, self._freshness.select_listed(others)):
            url = quote_reference(key)
            left_bytes -= len(url)
            if left_bytes < 0:
                break
            uncached.append(url)
        return pages, uncached

    def _select_predicted(self, view: _View, sources: list[_Source]) -> list[CachedPage]:
        """Return the likely next pages that a browser should prefetch at once.

        Each must be cached, and linked from the current page, an earlier page of the visitor or the
        home page. A page that the visitor has viewed and that the browser has cached is left out.

        Args:
            sources: The pages whose links permit a prefetch. It initially has the current page, if
                its links are known. Other pages are appended if their links are used.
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
        """Return the public, cached page that the visitor's browser would get for a key, or None.

        If the site may serve stale responses, the page may have expired. The engine checks again
        whether it can be served.
        """
        if key not in view.found:
            may_be_stale = view.site.has_staleness_budget
            view.found[key] = self._cached.find(key, view.headers, may_be_stale=may_be_stale)
        return view.found[key]

    def _get_links(self, page: CachedPage) -> Links | None:
        return self._predictor.documents.get_links(page.handle, page.stored_key)

    def _find_own_source(self, view: _View) -> _Source | None:
        """Return the viewed page and the links in its HTML, from which the prefetch list is made.

        Returns None if the page is not cached or not parsed, or has expired and would not be served
        stale.
        """
        page = self._find_page(view.page.key, view)
        if page is None or (links := self._get_links(page)) is None:
            return None
        now_s = self._clock.wall_ms() / 1_000
        is_served = page.is_hit or self._may_serve_stale(page.stored_key, now_s)
        return _Source(page, links) if is_served else None

    def _find_other_source(self, link: bytes, view: _View) -> _Source | None:
        """Return a cached page that links to `link`, among the visitor's recent pages and the home
        page.

        Such a link shows that the URL is no secret, so the browser may be advised to prefetch it
        even if the current page does not link to it.
        """
        urls = self._predictor.navigation.urls
        visited = [urls.find(key_hash) for key_hash in view.history[-native.HISTORY_MAX : -1]]
        keys = [page.key for page in visited if page is not None]
        for key in (*keys, split_key(view.page.key).base + b"/"):
            page = self._cached.find(key, view.headers)
            links = self._get_links(page) if page else None
            if page and links and link in links and not _may_be_denied(view.site, key):
                return _Source(page, links)
        return None


def _may_be_denied(site: Site, key: bytes) -> bool:
    """Whether a client that may request speculation rules may be denied a page. Any client can
    request the rules of any page, so they must not reveal the links of such a page.
    """
    return may_be_denied(site.rules.config, key, split_key(key).base + _RULES_PATH)


def _pop_batch[Item](queue: deque[Item]) -> list[Item]:
    count = min(BATCH_MAX, len(queue))
    return [queue.popleft() for _ in range(count)]
