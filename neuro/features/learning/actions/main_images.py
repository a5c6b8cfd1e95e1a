"""Publishes the `Link` headers with which browsers load the main images of the likely next pages.

A visitor waits mostly for the main image of a page, and a hover comes too late to fetch it. The
response for a page therefore names the main images of the pages that are likeliest to follow it.
The headers go to every visitor, so the prediction uses the page alone, and no visitor's history.
They name only cached, public images of cached, public pages that the page links to.

A view of a page makes this module compute its headers and pass them to the engine, for the later
views. They have no expiry time, so that a quiet site has them too. The engine sends a header only
while the page, the next page and the image are unchanged, and delays the requests that the header
causes (zig/src/proxy/prediction/image_preloads.zig).
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro import native
from neuro.abi import constants
from neuro.abi.constants import AccessFlag
from neuro.abi.records import ImageList, Link
from neuro.edge.browser_headers import find_selecting_headers
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, RECORD_FLAGS_OFFSET
from neuro.engine.cache import EntryMalformed, EntryMeta
from neuro.engine.cache.key import primary_of
from neuro.engine.cpu_budget import Level
from neuro.features.learning.actions.page_rules import may_be_denied
from neuro.features.learning.actions.rule_file import choose_validity
from neuro.features.learning.actions.visitors import BUDGET_BYTES
from neuro.util.bounded_table import BoundedTable
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterator

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.parsing.references import MainImage
    from neuro.edge.sites.site import Site
    from neuro.engine.http.headers import Headers
    from neuro.engine.learned_values import LearnedValues
    from neuro.features.learning.actions.cached_pages import CachedPage, CachedPages
    from neuro.features.learning.actions.scheduler import PrefetchScheduler
    from neuro.features.learning.candidates.page_reader import Links
    from neuro.features.learning.predictor import Predictor
    from neuro.native import NextPages, Slab, Url

PATH: Final = constants.IMAGE_PRELOAD_PATH.decode()
"""The path prefix of the image URLs in `Link: rel=preload` headers, by which the engine recognizes
a preload.
"""
IMAGE_BYTES_MAX: Final = BUDGET_BYTES // 2
"""The largest image that browsers are advised to preload for a likely next page. The engine
declines the preload of a larger file.
"""
LINK_BYTES_MAX: Final = 1_536
"""The maximum size of one `Link` header that preloads an image. A response has at most two. They
leave 1 KiB for other headers if a proxy in front of the node accepts 4 KiB.
"""
DUE_PAGES_MAX: Final = 1_024
"""The number of viewed pages whose image preload headers are computed in one round of the
prediction loop. Any further page is considered again at its next view.
"""
BUSY_VIEWS_MIN: Final = 8
"""Under load, a page needs this many views before image preload headers are computed for it. Most
pages with fewer views are not viewed again, so the work would be wasted.
"""
REVIEWS_MAX: Final = 4_096
IMAGE_ACCEPT: Final = b"image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8"
"""A typical `Accept` header of a browser's image request. It selects the cached variant of an image
if no real request for that image has been seen.
"""

_VIEW: Final = re.compile(re.escape(bytes([AccessFlag.PAGE_VIEW | AccessFlag.OPEN])))


class _View(NamedTuple):
    """A viewed page for which image preload headers are being computed, with the request headers
    that select its cached variant, and the pages that may follow it.
    """

    url: Url
    headers: Headers
    handle: int
    site: Site
    next_pages: NextPages

    @property
    def may_be_stale(self) -> bool:
        return self.site.has_staleness_budget


@dataclass(slots=True)
class _Review:
    """When the image preload headers of a page are computed again: at the first view after the Unix
    time `due_s`, or after `views_left` further views, whichever comes first.
    """

    due_s: float
    views_left: int


class MainImages:
    """Computes the `Link` headers with which a viewed page makes browsers preload the main images
    of the likely next pages, and passes them to the engine.
    """

    def __init__(
        self,
        predictor: Predictor,
        cached: CachedPages,
        fetcher: BackgroundFetcher,
        scheduler: PrefetchScheduler,
        slab: Slab,
        learned: LearnedValues,
        wake: Callable[[], None],
    ) -> None:
        """Create the component that computes image preload headers.

        Args:
            wake: Makes the prediction loop call `publish` soon, even if no further request arrives.
        """
        self._wake = wake
        self._predictor = predictor
        self._cached = cached
        self._fetcher = fetcher
        self._scheduler = scheduler
        self._slab = slab
        self._learned = learned
        self._due_handles: set[int] = set()
        self._reviews: BoundedTable[int, _Review] = BoundedTable(REVIEWS_MAX)
        """When the image preload headers of each page must be computed again, by its cache
        handle.
        """

    def record_accesses(self, block: bytes) -> None:
        """Find the page views in a block of access log records, and queue those pages whose image
        preload headers are missing or old.
        """
        for match in _VIEW.finditer(block[RECORD_FLAGS_OFFSET::RECORD_BYTES]):
            start = match.start() * RECORD_BYTES
            self.record_views(block[start : start + RECORD_BYTES])

    def record_views(self, views: bytes) -> None:
        """Queue the viewed pages whose image preload headers are missing or old.

        `views` is a block of access log records that are all page views.
        """
        for time_us, _, _, _, handle, *_ in RECORD.iter_unpack(views):
            review = self._reviews.get(handle)
            if review is not None and review.views_left > 0 and time_us / 1e6 < review.due_s:
                review.views_left -= 1
            elif handle and len(self._due_handles) < DUE_PAGES_MAX:
                self._due_handles.add(handle)

    def forget_pages(self) -> None:
        """Compute the image preload headers of every page again at its next view. Call this when
        the engine has discarded them.
        """
        self._reviews.clear()

    def list_hashes(self, page_handle: int) -> list[int]:
        """Return the hashed cache keys of a cached page's main image, one for each of its URLs,
        such as the sizes in `srcset`.
        """
        links = self._predictor.documents.get_links(page_handle)
        image = links.read_main_image() if links else None
        keys = map(self._fetcher.normalize, image.list_urls() if image else ())
        return [self._slab.hash(key.encode("latin-1"))[0] for key in keys]

    def publish(self, now_s: float) -> Iterator[None]:
        """For each queued page, predict the next pages, and give the engine the `Link` headers that
        preload their main images. Yields after each page, so that other work can run.
        """
        handles = self._due_handles
        self._due_handles = set()
        views = []
        for handle in handles:
            if (view := self._prepare(handle, now_s)) is not None:
                views.append(view)
            yield
        yield from self._predictor.model.predict_in_steps([view.next_pages for view in views])
        for view in views:
            self._publish_view(view)
            yield

    def _prepare(self, handle: int, now_s: float) -> _View | None:
        """Collect the possible next pages of a viewed page, for the model to rank.

        Returns None if the page gets no image preload headers, for example because it is not
        public, or has too few views for the current load.
        """
        if (pinned := self._slab.pin(handle)) is None:
            return None
        key = primary_of(pinned.key)
        meta = pinned.meta
        pinned.release()
        url = self._predictor.objects.find(key)
        if url is None:
            return None
        load = self._predictor.loads.get_load(url.site)
        if load.level != Level.LOW and url.views < BUSY_VIEWS_MIN:
            return None
        # The headers are recomputed as often as the speculation rules that visitors share.
        validity = choose_validity(load, url.views)
        self._reviews[handle] = _Review(now_s + validity.lifetime_ms / 1_000, validity.use_count)
        site = self._fetcher.find_public_site(key)
        if site is None or not site.rules.config.sends_speculation_rules:
            return None
        try:
            headers = find_selecting_headers(EntryMeta.from_bytes(meta))
        except EntryMalformed:
            return None
        next_pages = self._predictor.navigation.predict_pages([url.key_hash], True)
        if headers is None or next_pages is None:
            return None
        return _View(url, headers, handle, site, next_pages)

    def _publish_view(self, view: _View) -> None:
        """Give the engine the `Link` headers that preload the images of a page's likely next pages.

        All cache lookups happen in this one call, so that a configuration reload cannot come
        between them.
        """
        own = self._cached.find(view.url.key, view.headers, may_be_stale=view.may_be_stale)
        own_links = self._get_links(view.url, own, view) if own else None
        if own is None or own_links is None:
            return
        links = []
        # The browser has the page's own image, which may be a banner that all pages share.
        known_images = [own_links.read_main_image()]
        for url, page in self._list_next_pages(view, own_links):
            page_links = self._get_links(url, page, view)
            image = page_links.read_main_image() if page_links else None
            if image is None or image in known_images:
                continue
            known_images.append(image)
            if (link := self._make_link(page, image, view)) is not None:
                links.append(link)
        images = ImageList(own.digest, view.may_be_stale, links)
        self._learned.set_image_list(self._slab.hash(own.stored_key)[0], images)

    def _list_next_pages(self, view: _View, links: Links) -> list[tuple[Url, CachedPage]]:
        """Return the pages that are likeliest to follow a viewed page, of those that it links to
        and that are cached and open to all of its visitors.
        """
        config = view.site.rules.config
        pages = []
        for url, _ in view.next_pages.rank(native.SENT_PROBABILITY_MIN):
            if url.key not in links or may_be_denied(config, url.key, view.url.key):
                continue
            page = self._cached.find(url.key, view.headers, may_be_stale=view.may_be_stale)
            if page is not None:
                pages.append((url, page))
        return pages[: native.SENT_PAGES_MAX]

    def _get_links(self, url: Url, page: CachedPage, view: _View) -> Links | None:
        """Return the links in the HTML of a cached page, or None if it has not been parsed yet.

        In that case, start parsing it, and compute the preload headers for `view` again afterward.
        """
        documents = self._predictor.documents
        if documents.get_links(page.handle, page.stored_key) is None:
            documents.parse(url, page.handle, was_served=False)
            documents.call_when_parsed(page.handle, partial(self._repeat, view, page))
        return documents.get_links(page.handle, page.stored_key)

    def _repeat(self, view: _View, parsed: CachedPage) -> None:
        if self._predictor.documents.get_links(parsed.handle, parsed.stored_key) is not None:
            self._due_handles.add(view.handle)
            self._wake()

    def _make_link(self, page: CachedPage, image: MainImage, view: _View) -> Link | None:
        """Return the `Link` header that preloads the main image of a likely next page.

        Returns None if no size of the image is cached and fresh, or the header would be too long.
        Expired files of the image are proposed for a prefetch.
        """
        entries = {}
        for url in image.list_urls():
            selecting = view.headers.replace(b"Accept", self._find_accept(url))
            found = self._cached.find_image(url.encode("latin-1"), selecting, IMAGE_BYTES_MAX)
            if found is None:
                continue
            if found.is_hit:
                entries[url] = found.entry
            # An edit makes all files of a site outdated, and on a quiet site no visitor may refetch
            # this one soon.
            else:
                self._scheduler.consider_subresource(found.key, selecting)
                self._reviews.pop(view.handle, None)
        value = format_link(image, entries)
        if not entries or len(value) > LINK_BYTES_MAX:
            return None
        return Link(page.entry, page.digest, list(entries.values()), value)

    def _find_accept(self, url: str) -> bytes:
        """Return the Accept header with which a browser has last selected a variant of an image.

        The header differs between browsers and their versions, so this is only an estimate. When a
        browser requests the preload, the engine looks the image up again with the real header.
        """
        objects = self._predictor.objects
        known = objects.find(self._fetcher.normalize(url).encode("latin-1"))
        if known is None or not known.variant:
            return IMAGE_ACCEPT
        return objects.variants.get_headers(known.variant).get(b"accept") or IMAGE_ACCEPT


def format_link(image: MainImage, cached_urls: Container[str]) -> str:
    """Return the value of a `Link` header that preloads the same file as the image's element.

    A file that is not in `cached_urls` gets a URL that the engine declines. If it were left out of
    `srcset`, the browser would download another size, which the next page would not use.

    Source: HTML Standard section 4.2.4.4 (processing `Link` headers).
    """

    def add_prefix(url: str) -> str:
        target = split_key(url.encode("latin-1")).target.decode() if url in cached_urls else "/"
        return PATH + target

    parameters = [f"<{add_prefix(image.url)}>", "rel=preload", "as=image", "fetchpriority=low"]
    if image.srcset:
        candidates = (f"{add_prefix(url)} {descriptor}".strip() for url, descriptor in image.srcset)
        parameters.append(f'imagesrcset="{", ".join(candidates)}"')
    if image.srcset and image.sizes:
        parameters.append(f'imagesizes="{image.sizes}"')
    if image.media_type:
        parameters.append(f'type="{image.media_type}"')
    if image.crossorigin:
        parameters.append(f"crossorigin={image.crossorigin}")
    return "; ".join(parameters)
