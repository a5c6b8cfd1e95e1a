"""Checks which URLs are public HTML pages that a given browser would get from the cache.

Only such pages may appear in speculation rules, the list of pages that a browser should prefetch.
Any other link may be an action, such as a logout, which a browser must not request before the
click. The same check applies to the main images of those pages.

A *dry run*, in which the engine evaluates a request without serving it, decides which variant of a
URL a browser gets. Its result is remembered. While the URL's variants stay the same, a cheaper
cache lookup shows whether that variant is still fresh.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from http import HTTPStatus
from json.encoder import encode_basestring_ascii
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi.records import Reference
from neuro.engine.cache.http_messages import NO_DIRECT_HIT, SOFT_PURGED
from neuro.engine.cache.key import primary_of, to_reference
from neuro.features.learning.actions.page_rules import may_add_header
from neuro.features.learning.sessions.object_reader import is_html, is_image
from neuro.util.bounded_table import BoundedTable

if TYPE_CHECKING:
    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.engine.http.headers import Headers
    from neuro.native import Object, Slab
    from neuro.util.clock import Clock

RESULTS_MAX: Final = 4_096
_BROWSER_TTL: Final = re.compile(rb"\ncache-control:(?![^\r]*no-)[^\r]*\bmax-age=[1-9]")
_BROWSER_REUSE: Final = re.compile(rb"\n(cache-control:[^\r]*\bmax-age=[1-9]|etag:|last-modified:)")
"""Matches the response headers that let a browser reuse a file: a positive `max-age`, or a
validator. With a validator, the browser at most revalidates its copy.
"""
_NO_STORE: Final = re.compile(rb"\ncache-control:[^\r]*\bno-store")


@dataclass(slots=True)
class CachedPage:
    """The cached response that a browser would get for a URL, given its request headers."""

    primary_handle: int
    """The handle of the cache entry under the URL's own key: the response itself or, with `Vary`,
    the entry that leads to the variants. A new variant or a purge replaces it, which shows that
    this lookup result is outdated.
    """
    stored_key: bytes
    handle: int
    entry: Reference
    """The page's cache identifiers and URL, by which the engine finds it."""
    digest: int
    """The length and the CRC-32C of the body in one number, which shows whether the content has
    changed. `digestOf` in the engine's browser_prefetch.zig computes the same value.
    """
    is_page: bool
    """Whether the response is an HTML page that works the same if the browser has prefetched it."""
    is_cached_by_browsers: bool
    is_confirmed: bool
    """Whether the engine has confirmed, with a simulated request, that it would serve this response
    as a hit. It cannot confirm that while the response is expired.
    """
    is_hit: bool = False
    is_expired: bool = False
    """Whether the response's TTL has ended by itself, and not through a soft purge."""


class CachedImage(NamedTuple):
    """A cached image file that a browser may preload because it is the main image of a likely next
    page. `entry` identifies it to the engine, and `is_hit` says whether it is served without a
    fetch.
    """

    key: bytes
    entry: Reference
    is_hit: bool


class CachedPages:
    """Finds out whether a browser would get a URL from the cache as a public page or image.

    The results for recently examined pages are remembered, because each takes a simulated request
    in the engine.
    """

    def __init__(self, slab: Slab, fetcher: BackgroundFetcher, clock: Clock) -> None:
        self._clock = clock
        self._slab = slab
        self._fetcher = fetcher
        self._results: BoundedTable[tuple[bytes, int], CachedPage] = BoundedTable(RESULTS_MAX)
        self._headers: Headers | None = None
        self._variant = 0

    def forget(self) -> None:
        """Discard the remembered results of which URLs are public, cached pages, for example
        because the configuration of a site has changed.
        """
        self._results.clear()

    def find(
        self, key: bytes, headers: Headers, *, may_be_stale: bool = False
    ) -> CachedPage | None:
        """Return the public HTML page that a browser with these request headers would get from the
        cache, or None if it would have to wait for the origin.

        Args:
            may_be_stale: Whether to return an expired page too.
        """
        if headers is not self._headers:
            self._headers = headers
            self._variant = hash(headers)
        page = self._check(key, headers)
        if page is None or not page.is_page:
            return None
        is_usable = page.is_hit or (may_be_stale and page.is_expired)
        return page if is_usable else None

    def find_image(self, url: bytes, headers: Headers, bytes_max: int) -> CachedImage | None:
        """Return the cached, public image at a URL, even if it has expired.

        Returns None if the image is larger than `bytes_max`, or if its headers do not let a browser
        reuse it, which would make a preload useless.

        The URL must be from a public page. It is then no secret, even if it seems to contain a
        token.
        """
        found = self._fetcher.peek_public(url, headers, is_listed=True)
        if found is None or not found.handle or (stored := self._slab.pin(found.handle)) is None:
            return None
        try:
            lines = b"\n" + stored.headers.lower()
            is_reusable = _BROWSER_REUSE.search(lines) and not _NO_STORE.search(lines)
            if stored.status != HTTPStatus.OK or not is_image(stored.headers) or not is_reusable:
                return None
            if (stored.body_length or 0) > bytes_max:
                return None
            key = primary_of(stored.key)
            if (primary := self._slab.acquire(key, touch=False)) is None:
                return None
            primary.release()
            return CachedImage(
                key, self._make_reference(key, primary.handle, stored, ""), found.serves
            )
        finally:
            stored.release()

    def may_become_page(self, key: bytes) -> bool:
        """Whether an uncached page of the sitemap is expected to be public, and to work the same if
        the browser has prefetched it.
        """
        site = self._fetcher.find_public_site(key)
        if site is None or not site.decisions.may_be_shared(key):
            return False
        return not may_add_header(site.rules.config, key, "clear-site-data")

    def find_age_s(self, key: bytes) -> int:
        """Return how long a URL has been cached, or 0 if it is not."""
        if (primary := self._slab.acquire(key, touch=False)) is None:
            return 0
        born_s = primary.born
        primary.release()
        return self._clock.wall_s() - born_s

    def _check(self, key: bytes, headers: Headers) -> CachedPage | None:
        """Return the cached response that a request with these headers selects, or None.

        The remembered result is reused while the same response is cached. Otherwise, the engine
        simulates the request.
        """
        if (primary := self._slab.acquire(key, touch=False)) is None:
            return None
        primary.release()
        known = self._results.get((key, self._variant))
        if known is not None and known.primary_handle == primary.handle:
            page = self._update(key, known)
            if page is not None:
                return page
        return self._run_dry(key, headers, primary.handle)

    def _update(self, key: bytes, page: CachedPage) -> CachedPage | None:
        """Update a remembered lookup result with whether its response is fresh or expired now.

        Returns None if the cache entry alone cannot show that, for example after a purge. The
        engine must then simulate the request again.
        """
        if (stored := self._slab.acquire(page.stored_key, touch=False)) is None:
            return None
        try:
            if stored.needs_revalidation or self._fetcher.is_outdated(page.stored_key):
                return None
            if stored.handle != page.handle:  # A revalidation has replaced the variant.
                if stored.flags & NO_DIRECT_HIT:
                    return None
                page = self._record(key, stored, page.primary_handle, serves=page.is_confirmed)
            stale_s = self._clock.wall_s() - stored.expires
            is_fresh = stale_s < 0
            page.is_hit = is_fresh
            page.is_expired = not is_fresh and _had_ttl(stored)
            # Within stale-while-revalidate, only a dry run shows whether it is a hit.
            is_known = page.is_confirmed if is_fresh else stale_s >= stored.stale_while_revalidate_s
            return page if is_known else None
        finally:
            stored.release()

    def _run_dry(self, key: bytes, headers: Headers, primary_handle: int) -> CachedPage | None:
        self._results.pop((key, self._variant), None)
        found = self._fetcher.peek_public(key, headers)
        if found is None or not found.handle:
            return None
        if (stored := self._slab.pin(found.handle)) is None:
            return None
        page = self._record(key, stored, primary_handle, serves=found.serves)
        stored.release()
        return page

    def _record(
        self, key: bytes, stored: Object, primary_handle: int, *, serves: bool
    ) -> CachedPage:
        is_page = stored.status == HTTPStatus.OK and is_html(stored.headers)
        page = self._results[key, self._variant] = CachedPage(
            primary_handle=primary_handle,
            stored_key=stored.key,
            handle=stored.handle,
            entry=self._make_reference(key, primary_handle, stored, quote_reference(key)),
            digest=(stored.body_length or 0) << 32 | stored.body_crc32c,
            is_page=is_page and not self._clears_site_data(key, stored),
            is_cached_by_browsers=bool(_BROWSER_TTL.search(b"\n" + stored.headers.lower())),
            is_confirmed=serves,
            is_hit=serves,
            is_expired=stored.expires <= self._clock.wall_s() and _had_ttl(stored),
        )
        return page

    def _clears_site_data(self, key: bytes, stored: Object) -> bool:
        """Whether a page is sent with `Clear-Site-Data`, as a logout page may be.

        Chromium ignores that header in a prefetched page, even after the click. The visitor would
        see the logout page, but keep the credentials in the browser's storage.
        """
        if b"\nclear-site-data:" in b"\n" + stored.headers.lower():
            return True
        site = self._fetcher.find_public_site(key)
        return site is not None and may_add_header(site.rules.config, key, "clear-site-data")

    def _make_reference(
        self, key: bytes, primary_handle: int, stored: Object, url: str
    ) -> Reference:
        hashes = self._slab.hash(key)[0], self._slab.hash(stored.key)[0]
        return Reference(*hashes, primary_handle, stored.handle, url)


def quote_reference(key: bytes) -> str:
    """Return the path and the query of a cache key as a JSON string."""
    return encode_basestring_ascii(to_reference(key.decode("latin-1")))


def _had_ttl(stored: Object) -> bool:
    return stored.born < stored.expires and not stored.flags & SOFT_PURGED
