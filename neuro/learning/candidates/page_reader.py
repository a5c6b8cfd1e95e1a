"""Reads cached pages and manifests for their links, subresources and successors.

A link only makes a URL a candidate that has been served as a public, cacheable page. A subresource
or a successor may be unknown, so it counts only if a client was served the current version of the
document that names it.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice
from typing import TYPE_CHECKING, Final
from zlib import crc32

import msgpack

from neuro.engine.cache import EntryMalformed, EntryMeta
from neuro.engine.cache.sensitive_urls import find_secret
from neuro.engine.http.headers import Headers
from neuro.engine.storage.async_slab_io import is_resident
from neuro.learning.candidates.content_decoding import decode_start
from neuro.learning.candidates.html_references import (
    HTML_BYTES_MAX,
    find_anchors,
    find_next,
    find_subresources,
)
from neuro.learning.candidates.sequences import (
    SequencePredictor,
    is_manifest,
    is_numbered,
    is_segment,
    read_manifest,
)
from neuro.learning.sessions.object_reader import is_html
from neuro.learning.sessions.variants import is_public_variant

if TYPE_CHECKING:
    from neuro.learning.sessions.object_reader import ObjectReader
    from neuro.native import Object, Slab, Url, UrlTable

LINKED_BYTES_MAX: Final = 256 << 10
"""Bytes of HTML scanned for links. Inline styles often fill the first 64 KiB of a page."""
ANCHORS_MAX: Final = 256
LINK_BYTES_MAX: Final = 1_024
NEW_SUBRESOURCES_MAX: Final = 512
KNOWN_VISITS: Final = 4
LINK_MEMORY_SHARE: Final = 1 / 6
"""Memory for the links of recent pages as text, relative to that of the counts."""
_PAGE_OVERHEAD_BYTES: Final = 144


class PageReader:
    """Parser of cached documents, which remembers the links of recent pages."""

    def __init__(
        self, slab: Slab, urls: UrlTable, objects: ObjectReader, excluded: tuple[str, ...]
    ) -> None:
        self.sequences = SequencePredictor()
        self._slab = slab
        self._urls = urls
        self._objects = objects
        self._excluded = excluded
        self._new_subresources: list[str] = []
        self._links: OrderedDict[bytes, bytes] = OrderedDict()  # MessagePack arrays.
        self._link_bytes = 0
        self._packer = msgpack.Packer(buf_size=LINK_BYTES_MAX)

    def classify(self, url: Url, header_lines: bytes) -> None:
        """Mark what a newly cached object of a URL needs, before the URL is updated from it."""
        url.needs_parsing = is_html(header_lines) or is_manifest(url.key, header_lines)
        if not url.born_s:
            url.is_numbered = is_numbered(url.key.decode("latin-1"))
            url.has_successor |= is_segment(url.key)

    def parse(self, url: Url, handle: int, *, was_served: bool = True) -> None:
        """Parse a cached page or manifest, unless it would have to be read from disk.

        Args:
            was_served: Whether a client received the object. If not, only subresources that several
                clients have requested are queued.
        """
        if (document := self._read(handle)) is None:
            return
        (headers, text), name = document, url.key.decode("latin-1")
        links = [value.decode("latin-1") for value in headers.get_all(b"link")]
        url.needs_parsing, checksum = not was_served, crc32(text, hash(tuple(links)) % 2**32)
        # The counts know the subresources of a popular page that has not changed.
        if checksum == url.checksum and url.visits >= KNOWN_VISITS and url.key in self._links:
            return
        url.checksum = checksum * was_served
        if not is_html(headers.to_bytes()):
            self._add_chains(url, read_manifest(name, text[:HTML_BYTES_MAX]))
            return
        self._set_links(url, text)
        if was_served and (following := find_next(name, links, text[:HTML_BYTES_MAX])):
            self._add_chains(url, [[name, following]])
        for subresource in find_subresources(name, links, text):
            key = subresource.encode("latin-1")
            is_known = (known := self._objects.find(key)) is not None and known.is_shared
            is_allowed = is_known or (was_served and not find_secret(key, self._excluded))
            if is_allowed and len(self._new_subresources) < NEW_SUBRESOURCES_MAX:
                self._new_subresources.append(subresource)

    def get_links(self, page: Url) -> tuple[bytes, ...] | None:
        """Return the cache keys of a page's links in document order, or None if not remembered."""
        if (packed := self._links.get(page.key)) is None:
            return None
        self._links.move_to_end(page.key)
        return tuple(msgpack.unpackb(packed))

    def read_links(self, page: Url, handle: int) -> tuple[bytes, ...]:
        """Like `get_links`, but read them from a cached version of the page."""
        document = self._read(handle)
        return () if document is None or not document[0] else self._set_links(page, document[1])

    def forget_links(self, page: Url) -> None:
        """Stop predicting from the links of a page."""
        self._urls.set_links(page, [])
        self._drop_links(page.key)

    def pop_new_subresources(self) -> list[str]:
        """Return and clear the subresource URLs discovered since the last call."""
        found, self._new_subresources = self._new_subresources, []
        return list(dict.fromkeys(found))

    def forget(self, prefixes: tuple[bytes, ...]) -> None:
        """Remove what is remembered about the URLs with these prefixes."""
        self.sequences.forget(tuple(prefix.decode("latin-1") for prefix in prefixes))
        for key in [key for key in self._links if key.startswith(prefixes)]:
            self._drop_links(key)

    def _read(self, handle: int) -> tuple[Headers, bytes] | None:
        if (pinned := self._slab.pin(handle)) is None:
            return None
        try:
            if pinned.state != "live" or not is_resident(pinned, 0, LINKED_BYTES_MAX):
                return None
            # What a variant for one client links to may describe that client.
            if not is_public_variant(EntryMeta.from_bytes(pinned.meta)):
                return Headers(), b""
            headers, start = (
                Headers.from_bytes(pinned.headers),
                read_start(pinned, LINKED_BYTES_MAX),
            )
        except EntryMalformed:
            return None
        finally:
            pinned.release()
        coding = headers.get(b"content-encoding")
        return headers, start and decode_start(start, coding, LINKED_BYTES_MAX)

    def _add_chains(self, url: Url, chains: list[list[str]]) -> None:
        for chain in chains:
            self.sequences.add_chain(chain)
            url.has_successor = True

    def _set_links(self, page: Url, html: bytes) -> tuple[bytes, ...]:
        # A link is used as it is written. An ignored parameter might make it an action.
        anchors = islice(find_anchors(page.key.decode("latin-1"), html), ANCHORS_MAX)
        keys = (anchor.encode("latin-1") for anchor in dict.fromkeys(anchors) if anchor)
        links = tuple(key for key in keys if key != page.key and len(key) <= LINK_BYTES_MAX)
        self._urls.set_links(page, [self._slab.hash(key)[0] for key in links])
        self._drop_links(page.key)
        self._links[page.key] = packed = self._packer.pack(links)
        self._link_bytes += _count_bytes(page.key, packed)
        while self._link_bytes > LINK_MEMORY_SHARE * self._urls.bytes_max:
            self._drop_links(next(iter(self._links)))
        return links

    def _drop_links(self, key: bytes) -> None:
        if (packed := self._links.pop(key, None)) is not None:
            self._link_bytes -= _count_bytes(key, packed)


def read_start(pinned: Object, bytes_max: int = HTML_BYTES_MAX) -> bytes:
    """Return the first `bytes_max` bytes of a stored body."""
    start = b""
    while piece := pinned.chunk(len(start))[: bytes_max - len(start)]:
        start += piece
    return start


def _count_bytes(key: bytes, packed: bytes) -> int:
    return len(key) + len(packed) + _PAGE_OVERHEAD_BYTES
