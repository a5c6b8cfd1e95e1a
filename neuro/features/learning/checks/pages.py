"""The checks' view of the cache, and the index of the pages of all plans."""

from __future__ import annotations

from array import array
from functools import lru_cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Final
from zlib import crc32

from neuro.edge.browser_headers import BROWSER_HEADERS, add_user_agent
from neuro.engine.cache import EntryMalformed, EntryMeta
from neuro.engine.cache.http_messages import SOFT_PURGED, TAGGED
from neuro.engine.cache.purge_rule import make_pages_tag
from neuro.features.learning.checks.site_plan import Copy
from neuro.features.learning.sessions.object_reader import TAGS_MAX, is_html

if TYPE_CHECKING:
    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.engine.http.headers import Headers
    from neuro.features.learning.checks.site_plan import Page
    from neuro.features.learning.sessions.object_reader import ObjectReader
    from neuro.features.learning.stale.serve_stale import StaleRegistry

PAGE_BYTES: Final = 512
"""Bytes of the prediction tables for each page that the plans may hold."""


class PageIndex:
    """The pages of a node's plans, and their cached copies."""

    def __init__(
        self, stale: StaleRegistry, fetcher: BackgroundFetcher, urls: ObjectReader, table_bytes: int
    ) -> None:
        self.by_hash: dict[int, tuple[str, Page]] = {}
        """Each page with its site's name, by the key hash of access records."""
        self.count_max = table_bytes // PAGE_BYTES
        self._slab, self._stale, self._fetcher, self._urls = stale.slab, stale, fetcher, urls

    @property
    def free_count(self) -> int:
        """The number of pages that can still be added."""
        return self.count_max - len(self.by_hash)

    def add(self, site: str, page: Page) -> None:
        """Count the views of a page from now on."""
        self.by_hash[self._slab.hash(page.key)[0]] = site, page

    def remove(self, page: Page) -> None:
        """Undo `add`, unless the key has moved to another site."""
        key_hash = self._slab.hash(page.key)[0]
        if page in self.by_hash.get(key_hash, ()):
            del self.by_hash[key_hash]

    def get_headers(self, key: bytes) -> Headers:
        """Return the request headers of the variant that a page's visitors have received last."""
        url = self._urls.find(key)
        headers = self._urls.variants.get_headers(url.variant) if url else BROWSER_HEADERS
        return add_user_agent(headers)  # Lookups must select the variant that a check stores.

    def find_handle(self, key: bytes) -> int:
        """Return the handle of that variant if it is served without revalidation, or else 0."""
        found = self._fetcher.peek_public(key, self.get_headers(key))
        return found.handle if found and found.serves else 0

    def read_copy(self, handle: int) -> Copy | None:
        """Describe a cached response, or return None if it is gone, invalidated or an error.

        The result is also None for a page that was cached before its site had checks.
        """
        if not handle or (pinned := self._slab.pin(handle)) is None:
            return None
        try:
            # Unlike `pin`, a lookup applies the purges that have not been swept yet.
            if (current := self._slab.acquire(pinned.key, touch=False)) is not None:
                current.release()
            if (
                current is None
                or pinned.state != "live"
                or pinned.flags & SOFT_PURGED
                or pinned.status != HTTPStatus.OK
                or pinned.expires <= pinned.born
                or (site := self._stale.find_site(pinned.key)) is None
            ):
                return None
            tags = EntryMeta.from_bytes(pinned.meta).tags if pinned.flags & TAGGED else ()
            if make_pages_tag(site.title) not in tags and is_html(pinned.headers):
                return None  # It predates the checks, so edits would not invalidate it.
            hashes = _hash_tags(tags[:TAGS_MAX]) if tags else ()
            return Copy(pinned.born, pinned.expires, site.applies_to(pinned), handle, hashes)
        except EntryMalformed:
            return None
        finally:
            pinned.release()

    def is_document(self, handle: int) -> bool:
        """Whether a cached response is an HTML page, and no redirect or error."""
        if not handle or (pinned := self._slab.pin(handle)) is None:
            return False
        status, headers = pinned.status, pinned.headers
        pinned.release()
        return status == HTTPStatus.OK and is_html(headers)

    def has_been_full(self) -> bool:
        """Whether the cache has had to evict or reject objects."""
        return self._slab.eviction()["has_been_full"]


@lru_cache(16)  # Most pages have only the tag of their site.
def _hash_tags(tags: tuple[bytes, ...]) -> array[int]:
    return array("I", map(crc32, tags))
