"""Finds the URL and the variant behind an access record, which has only a hash and a handle.

A URL that shows signs of a secret or of personal data (`sensitive_urls`), or that the operator has
excluded, is remembered only by its hash.
"""

from __future__ import annotations

import re
from array import array
from typing import TYPE_CHECKING, Final
from zlib import crc32

from neuro.edge.browser_headers import Variants
from neuro.engine.cache import EntryMalformed, EntryMeta
from neuro.engine.cache.key import primary_of
from neuro.engine.cache.sensitive_urls import find_secret, is_excluded

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.native import Slab, Url, UrlTable

TAGS_MAX: Final = 64
"""The number of a page's purge tags that the predictor remembers, so that it can prefetch the page
again after a purge by tag.
"""
_SUBRESOURCE: Final = re.compile(
    rb"css|m?js|json|xml|ico|svg|gif|jpe?g|png|webp|avif|xbm|woff2?|ttf|ts|m4[sav]", re.IGNORECASE
)
_HTML: Final = re.compile(rb"\ncontent-type:\s*text/html")
_IMAGE: Final = re.compile(rb"\ncontent-type:\s*image/")


def is_page(url: bytes) -> bool:
    """Whether a URL looks like a document rather than a subresource, by its file extension."""
    return _SUBRESOURCE.fullmatch(url.partition(b"?")[0].rpartition(b".")[2]) is None


def is_html(header_lines: bytes) -> bool:
    """Whether the stored headers of a response have the media type of HTML."""
    return _HTML.search(b"\n" + header_lines.lower()) is not None


def is_image(header_lines: bytes) -> bool:
    """Whether the stored headers of a response have the media type of an image."""
    return _IMAGE.search(b"\n" + header_lines.lower()) is not None


class ObjectReader:
    """Looks up the URL of a cached object that a client has requested, and enters it in the
    predictor's URL table. A URL that seems to contain a secret is entered only by its hash.
    """

    def __init__(
        self,
        slab: Slab,
        urls: UrlTable,
        excluded: tuple[str, ...],
        name_site: Callable[[bytes], str],
        on_read: Callable[[Url, int, bytes], None] = lambda *_: None,
    ) -> None:
        """Create the reader, which enters the URLs of cached objects in the predictor's table.

        Args:
            name_site: Returns the name of the configured site for a cache key.
            on_read: Receives the URL, the handle and the stored headers of each new public object.
        """
        self.variants = Variants()
        self._on_read = on_read
        self._slab = slab
        self._urls = urls
        self._excluded = excluded
        self.name_site = name_site

    def find(self, key: bytes) -> Url | None:
        """Return the predictor's entry for a URL, given its cache key without a `Vary` variant.

        Returns None if the URL is unknown or private.
        """
        url = self._urls.find(self._slab.hash(key)[0])
        return url if url is not None and url.key else None

    def add(self, key: bytes, *, is_document: bool, is_listed: bool = False) -> Url:
        """Return the predictor's entry for a URL, and create it if necessary.

        If the URL seems to contain a secret or is excluded by the operator, the entry's `key` is
        empty, so that the URL itself is not kept.

        Args:
            key: The cache key, without a `Vary` variant.
            is_listed: Whether the site's sitemap has published the URL, which is then no secret.
        """
        key_hash = self._slab.hash(key)[0]
        is_published = is_listed and not is_excluded(key, self._excluded)
        if (url := self._urls.find(key_hash)) is not None:
            has_become_document = url.key and is_document and not url.is_page
            has_become_public = is_published and not url.key
            if not (has_become_document or has_become_public):
                # A page keeps its click counts even if one of its variants is not HTML.
                if url.is_page and is_document:
                    url.is_document = True
                return url
            self._urls.remove(url)
        if not is_published and find_secret(key, self._excluded):
            return self._urls.add(key_hash, b"", self.name_site(key))
        return self._urls.add(
            key_hash, key, self.name_site(key), is_document=is_document, is_page=is_page(key)
        )

    def is_image(self, handle: int) -> bool:
        """Whether an object is cached, and has the media type of an image."""
        if (pinned := self._slab.pin(handle)) is None:
            return False
        headers = pinned.headers
        pinned.release()
        return is_image(headers)

    def read(self, handle: int) -> Url | None:
        """Return the predictor's entry for the URL of a cached object, updated with the object's
        size, TTL and tags. Returns None if the object is no longer cached.
        """
        if (pinned := self._slab.pin(handle)) is None:
            return None
        try:
            key = primary_of(pinned.key)
            headers = pinned.headers
            size_bytes = pinned.body_length or 0
            born_s, expires_s = pinned.born, pinned.expires
            is_document = is_html(headers)
            needs_meta = is_document or key != pinned.key
            meta = EntryMeta.from_bytes(pinned.meta) if needs_meta else None
        except EntryMalformed:
            return None
        finally:
            pinned.release()
        url = self.add(key, is_document=is_document)
        if not url.key:
            url.add_object(handle, 0, expires_s)
            return url
        variant = self.variants.add(self.name_site(key), meta) if meta and meta.vary_names else 0
        url.add_object(handle, variant, expires_s)
        if born_s < url.born_s:  # An older variant.
            return url
        self._on_read(url, handle, headers)
        url.size_bytes = size_bytes
        url.ttl_s = expires_s - born_s
        url.born_s = born_s
        if is_document and meta:
            url.tags = array("I", map(crc32, meta.tags[:TAGS_MAX])) if meta.tags else None
        return url
