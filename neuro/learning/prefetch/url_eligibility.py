"""Tracks requested URLs and decides which may be learned from and prefetched.

Requests must pass the privacy filters of `sessionizer`. A URL is prefetched only after several
clients have requested it, so that one client cannot make the node fetch invented or personal URLs.
The exceptions are subresources and sequential successors of a page that was served to a client in
its current version.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.engine.cache.key import primary_of
from neuro.engine.cache.sensitive_urls import find_secret
from neuro.engine.http.headers import Headers
from neuro.engine.storage.async_slab_io import is_resident
from neuro.learning.prefetch.content_decoding import decode_start
from neuro.learning.prefetch.predictors.sequential_prefetch import SequencePredictor, read_manifest
from neuro.learning.prefetch.predictors.subresource_extraction import (
    HTML_BYTES_MAX,
    find_next,
    find_subresources,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.native import Object, Slab

PAGES_MAX: Final = 16_384
"""URLs tracked (about 6 MB), evicted in LRU order."""
NEW_SUBRESOURCES_MAX: Final = 512
HANDLES_MAX: Final = 4
_HTML: Final = b"text/html"
_MANIFEST_TYPES: Final = (b"mpegurl", b"dash+xml")
_MANIFEST_ENDS: Final = (b".m3u8", b".mpd")


@dataclass(slots=True)
class UrlInfo:
    """Metadata of a requested URL: size, type and TTL."""

    url: str
    """Empty if the URL is private and must not be used."""
    size_bytes: int
    is_document: bool
    lifetime_s: int = 0
    """Freshness lifetime, or 0 if unknown."""
    handles: tuple[int, ...] = ()
    """Objects already parsed. Another handle means new content or another variant."""


class UrlTracker:
    """Bounded table of requested URLs, their subresources and their prefetch eligibility."""

    def __init__(
        self, slab: Slab, excluded: tuple[str, ...], may_fetch: Callable[[str], bool]
    ) -> None:
        self.may_fetch = may_fetch
        """Whether enough distinct clients have requested a URL for it to be prefetched."""
        self.sequences = SequencePredictor()
        self.on_page_view: Callable[[UrlInfo, int, int], None] = lambda *_: None
        """Called with each HTML page that is served, its slab handle and the client."""
        self._slab = slab
        self._excluded = excluded
        self._by_hash: OrderedDict[bytes, UrlInfo] = OrderedDict()
        self._new_subresources: list[str] = []

    def find(self, page_hash: bytes, handle: int, client: int) -> UrlInfo | None:
        """Record a client's request for a URL, and return what is known about that URL.

        Returns None if the URL is private or its cached object is gone.

        Args:
            page_hash: Hash of the URL.
            handle: Slab handle of the object that was served.
            client: Pseudonymous ID of the client.
        """
        page = self._by_hash.get(page_hash)
        if page is None:
            page = self.read(handle)
            if page is None:
                return None
            self._enter(page_hash, page)
        else:
            self._by_hash.move_to_end(page_hash)
            if handle not in page.handles:
                self._read_again(page, handle)
        if page.url and page.is_document:
            self.on_page_view(page, handle, client)
        return page if page.url else None

    def _read_again(self, page: UrlInfo, handle: int) -> None:
        """Parse a new version of the page, since a redeployed site has different scripts."""
        page.handles = (*page.handles, handle)[-HANDLES_MAX:]
        now = self.read(handle)
        if now is not None:
            page.size_bytes, page.lifetime_s = now.size_bytes, now.lifetime_s

    def pop_new_subresources(self) -> list[str]:
        """Return and clear the subresource URLs discovered since the last call."""
        found, self._new_subresources = self._new_subresources, []
        return found

    def forget(self, prefix: str) -> None:
        """Remove all tracked URLs with this prefix."""
        self.sequences.forget(prefix)
        for page_hash, page in list(self._by_hash.items()):
            if page.url.startswith(prefix):
                del self._by_hash[page_hash]

    def _enter(self, page_hash: bytes, page: UrlInfo) -> None:
        self._by_hash[page_hash] = page
        if len(self._by_hash) > PAGES_MAX:
            self._by_hash.popitem(last=False)

    def read(self, handle: int, *, was_served: bool = True) -> UrlInfo | None:
        """Parse a cached object, queue its subresources for prefetch and return its metadata.

        Returns None if the object is gone or would have to be read from disk.

        Args:
            was_served: Whether a client received the object. If not, only subresources that several
                clients have requested are queued.
        """
        pinned = self._slab.pin(handle)
        if pinned is None:
            return None
        try:
            key, headers = primary_of(pinned.key), Headers.from_bytes(pinned.headers)
            size_bytes, lifetime_s = pinned.body_length or 0, pinned.expires - pinned.born
            media_type = headers.get(b"content-type") or b""
            is_document = media_type.lower().startswith(_HTML)
            is_manifest = any(name in media_type.lower() for name in _MANIFEST_TYPES)
            is_manifest = is_manifest or key.partition(b"?")[0].endswith(_MANIFEST_ENDS)
            is_read = is_document or is_manifest
            if is_read and not is_resident(pinned, 0, HTML_BYTES_MAX):
                return None
            start = read_start(pinned) if is_read and size_bytes else b""
        finally:
            pinned.release()
        if find_secret(key, self._excluded):
            return UrlInfo("", size_bytes, is_document, handles=(handle,))
        url = key.decode("latin-1")
        html = start and decode_start(start, headers.get(b"content-encoding"), HTML_BYTES_MAX)
        links = [value.decode("latin-1") for value in headers.get_all(b"link")]
        if is_manifest and not is_document:
            chains, html = read_manifest(url, html), b""
        else:
            chains = [[url, following]] if (following := find_next(url, links, html)) else []
        for chain in chains if was_served else ():
            self.sequences.add_chain(chain)
        subresources = tuple(
            subresource
            for subresource in find_subresources(url, links, html)
            if not find_secret(subresource.encode("latin-1"), self._excluded)
        )
        if len(self._new_subresources) < NEW_SUBRESOURCES_MAX:
            self._new_subresources += (
                subresources if was_served else filter(self.may_fetch, subresources)
            )
        return UrlInfo(url, size_bytes, is_document, lifetime_s, handles=(handle,))


def read_start(pinned: Object, bytes_max: int = HTML_BYTES_MAX) -> bytes:
    """Return the first `bytes_max` bytes of a stored body."""
    start = b""
    while piece := pinned.chunk(len(start))[: bytes_max - len(start)]:
        start += piece
    return start
