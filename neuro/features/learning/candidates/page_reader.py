"""Extracts the URLs that cached pages and video manifests refer to, as candidates for prefetching.

A link is a candidate only if its target has already been served as a public, cacheable page. A
subresource, or the next item of a playlist, may never have been requested. It therefore counts only
if a client was served the current version of the document that names it.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import msgpack

from neuro.edge.browser_headers import is_public_variant
from neuro.edge.parsing.references import DOCUMENT_BYTES_MAX, URL_LENGTH_MAX, Document, MainImage
from neuro.engine.cache import EntryMalformed, EntryMeta
from neuro.engine.cache.key import primary_of
from neuro.engine.cache.sensitive_urls import find_secret
from neuro.engine.http.headers import Headers
from neuro.engine.storage.async_slab_io import is_resident
from neuro.features.learning.candidates.sequences import (
    SequencePredictor,
    is_manifest,
    is_numbered,
    is_segment,
)
from neuro.features.learning.sessions.object_reader import is_html
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.edge.parsing.parser import Parser
    from neuro.edge.parsing.references import References
    from neuro.features.learning.sessions.object_reader import ObjectReader
    from neuro.native import Navigation, Object, Slab, Url

NEW_SUBRESOURCES_MAX: Final = 512
KNOWN_VISITS: Final = 4
COUNTED_LINKS_MAX: Final = 128
"""How many of a page's links, from the top of its HTML, are considered as next pages. This is the
number that `UrlTable.set_links` uses.
"""
LINK_MEMORY_SHARE: Final = 1 / 6
"""The memory for the link URLs of recently parsed pages, as a fraction of the initial memory limit
of the predictor's URL table.
"""
FULL_LINK_MEMORY_SHARE: Final = 1 / 3
"""Once the cache is full, the most memory for the link URLs of parsed pages, as a fraction of the
current memory limit of the predictor's URL table.

That limit follows the number of cached responses, and this fraction allows about 230 bytes for
each.
"""
_PAGE_OVERHEAD_BYTES: Final = 400
_PARSED_HEADERS: Final = re.compile(rb"\n(content-encoding|link):[ \t]*([^\r]*)", re.IGNORECASE)


@dataclass(slots=True)
class _Version:
    """Identifies the parsed version of a document: a hash of its content, the cached object that
    last had this content, and whether a client has received it.
    """

    digest: int
    handle: int
    was_served: bool

    def confirm(self, handle: int, *, was_served: bool) -> None:
        """Record that another cached object has the same content as the parsed document, for
        example after a revalidation, so that it need not be parsed again.
        """
        self.handle = handle
        if was_served:
            self.was_served = True


@dataclass(slots=True)
class _Job:
    """A page or manifest that is being parsed for its links, and the callbacks to run once that
    ends.
    """

    key: bytes
    version: _Version
    callbacks: list[Callable[[], None]] = field(default_factory=list)


class Links:
    """The cache keys that one version of a page links to, in document order."""

    __slots__ = ("_origin", "_targets", "others", "version")

    def __init__(
        self, page_key: bytes, keys: list[bytes], version: _Version, others: bytes
    ) -> None:
        self.version = version
        self.others = others
        """The page's subresources, its sequences of URLs (such as `rel=next`) and its main image,
        packed with MessagePack to save memory.
        """
        self._origin = split_key(page_key).base
        targets = (key.removeprefix(self._origin) for key in keys)
        self._targets = b" %b " % b" ".join(targets)  # Each one has a space on both sides.

    def __contains__(self, key: bytes) -> bool:
        target = key.removeprefix(self._origin)
        return target.startswith(b"/") and b" " not in target and b" %b " % target in self._targets

    @property
    def size_bytes(self) -> int:
        """The memory that this page's list of links takes, including the overhead of its table
        entry.
        """
        return len(self._targets) + len(self.others) + _PAGE_OVERHEAD_BYTES

    def read_main_image(self) -> MainImage | None:
        """Return the image that the parser has identified as the page's main one, or None. Browsers
        preload it if this page is likely to be opened next.
        """
        *_, fields = msgpack.unpackb(self.others)
        return MainImage.from_fields(fields) if fields else None

    def list_first(self, count: int) -> list[bytes]:
        """Return the cache keys of the page's first `count` links, in document order."""
        return [self._origin + each for each in self._targets.split(None, count)[:count]]


class PageReader:
    """Has cached pages and video manifests parsed for the URLs that they refer to, and remembers
    the links of recent pages for prediction.
    """

    def __init__(
        self,
        slab: Slab,
        navigation: Navigation,
        objects: ObjectReader,
        parser: Parser,
        excluded: tuple[str, ...],
    ) -> None:
        self.sequences = SequencePredictor()
        self._slab = slab
        self._urls = navigation.urls
        self._is_cached = navigation.prefetch.is_postponed
        self._objects = objects
        self._parser = parser
        self._excluded = excluded
        self._new_subresources: list[str] = []
        self._jobs: dict[bytes, _Job] = {}  # The newest one, by the cache key of its variant.
        self._links: OrderedDict[bytes, Links] = OrderedDict()
        """The links of recently parsed pages, by the cache key of the page's variant, least
        recently used first.
        """
        self._link_bytes = 0
        self._initial_link_bytes_max = LINK_MEMORY_SHARE * self._urls.bytes_max
        self._link_bytes_max = self._initial_link_bytes_max
        self._packer = msgpack.Packer(buf_size=URL_LENGTH_MAX)

    def limit_growth(self) -> None:
        """Reduce the memory limit for parsed links in proportion to that of the predictor's URL
        table, so that the links of pages that the cache has evicted do not accumulate.
        """
        self._link_bytes_max = min(
            self._initial_link_bytes_max, FULL_LINK_MEMORY_SHARE * self._urls.bytes_max
        )

    def classify(self, url: Url, header_lines: bytes) -> None:
        """Note whether a newly cached response must be parsed for links, and whether its URL may be
        part of a sequence, such as video segments.

        Call this before `url` is updated from the response, since it detects a new URL by
        `url.born_s`.
        """
        url.needs_parsing = is_html(header_lines) or is_manifest(url.key, header_lines)
        if not url.born_s:
            url.is_numbered = is_numbered(url.key.decode("latin-1"))
            if is_segment(url.key):
                url.has_successor = True

    def parse(self, url: Url, handle: int, *, was_served: bool) -> None:
        """Start parsing a cached page or video manifest for the URLs that it refers to.

        Nothing is parsed if the same content has been parsed before, or would have to be read from
        disk.

        Args:
            was_served: Whether a client received the object. If not, only the subresources that
                several clients have requested are proposed for prefetching.
        """
        key = self._find_key(handle)
        links = self._links.get(key)
        pending = self._jobs.get(key)
        known = pending or links
        document = None
        if known is not None and known.version.handle == handle:
            digest = known.version.digest
        else:
            document = self._read(url, handle)
            if document is None:
                return
            digest = hash(document)
        if was_served:
            url.needs_parsing = False

        if links is not None and links.version.digest == digest:
            self._confirm_links(url, links, handle, was_served=was_served)
        elif pending is not None and pending.version.digest == digest:
            pending.version.confirm(handle, was_served=was_served)
        elif document is not None:
            callbacks = pending.callbacks if pending else []
            self._submit(url, document, _Job(key, _Version(digest, handle, was_served), callbacks))

    def call_when_parsed(self, handle: int, callback: Callable[[], None]) -> bool:
        """Call `callback` once the cached page with this handle has been parsed, or parsing has
        failed.

        Returns False, and never calls it, if the page is not being parsed.
        """
        if (job := self._jobs.get(self._find_key(handle))) is not None:
            job.callbacks.append(callback)
        return job is not None

    def get_links(self, handle: int, stored_key: bytes = b"") -> Links | None:
        """Return the links in the HTML of exactly this cached page, or None if it has not been
        parsed.

        The links of another variant or of an earlier version are never returned, because they could
        reveal a URL that this page does not. The lookup marks the links as recently used, so they
        stay in memory longer.

        Args:
            stored_key: The object's cache key, including its variant, if the caller knows it.
        """
        key = stored_key or self._find_key(handle)
        links = self._links.get(key)
        if links is None or links.version.handle != handle:
            return None
        self._links.move_to_end(key)
        return links

    def pop_new_subresources(self) -> list[str]:
        """Return and clear the URLs of the stylesheets, scripts and images that were found in
        parsed pages since the last call, for prefetching.
        """
        distinct = list(dict.fromkeys(self._new_subresources))
        self._new_subresources.clear()
        return distinct

    def forget(self, prefixes: tuple[bytes, ...]) -> None:
        """Discard the parsed links and the known sequences of the URLs with these prefixes."""
        self.sequences.forget(tuple(prefix.decode("latin-1") for prefix in prefixes))
        keys = [key for key in self._links if primary_of(key).startswith(prefixes)]
        for key in keys:
            self._drop_links(key)

    def _find_key(self, handle: int) -> bytes:
        pinned = self._slab.pin(handle) if handle else None
        if pinned is None:
            return b""
        key = pinned.key
        pinned.release()
        return key

    def _read(self, url: Url, handle: int) -> Document | None:
        """Copy the start of a cached page or manifest for the parser.

        Returns None if it is not complete and in memory, or is a variant for one particular client.
        In the latter case, the URL is also marked as not needing to be parsed.
        """
        if (pinned := self._slab.pin(handle)) is None:
            return None
        try:
            if pinned.state != "live" or not is_resident(pinned, 0, DOCUMENT_BYTES_MAX):
                return None
            # What a variant for one client links to may describe that client.
            if not is_public_variant(EntryMeta.from_bytes(pinned.meta)):
                url.needs_parsing = False
                return None
            headers = Headers(_PARSED_HEADERS.findall(b"\n" + pinned.headers))
            return Document(
                url.key.decode("latin-1"),
                is_html(pinned.headers),
                headers.get(b"content-encoding"),
                tuple(headers.get_all(b"link")),
                _read_start(pinned),
            )
        except EntryMalformed:
            return None
        finally:
            pinned.release()

    def _confirm_links(self, page: Url, links: Links, handle: int, *, was_served: bool) -> None:
        """Reuse the links and subresources from an earlier parse of a page for a newly cached copy
        with the same content.
        """
        # If a popular page has not changed, the predictor already knows its subresources.
        is_known = links.version.was_served and page.visits >= KNOWN_VISITS
        links.version.confirm(handle, was_served=was_served)
        if not page.link_count:  # The table of counts may have evicted the URL in between.
            self._count_links(page, links)
        if not is_known:
            subresources, chains, _ = msgpack.unpackb(links.others)
            self._use_references(page, subresources, chains, was_served=was_served)

    def _submit(self, url: Url, document: Document, job: _Job) -> None:
        self._jobs[job.key] = job
        finish = partial(self._finish, url, job, is_html=document.is_html)
        self._parser.submit(self._objects.name_site(url.key), document, finish)

    def _finish(self, url: Url, job: _Job, found: References | None, *, is_html: bool) -> None:
        if self._jobs.get(job.key) is not job:
            return  # A newer version has taken over the callbacks.
        del self._jobs[job.key]
        if found is None:
            url.needs_parsing = True
        elif self._objects.find(url.key) is url:  # It may have been erased.
            if is_html:
                self._set_links(url, found, job)
            was_served = job.version.was_served
            self._use_references(url, found.subresources, found.chains, was_served=was_served)
        for callback in job.callbacks:
            callback()

    def _use_references(
        self, page: Url, subresources: list[str], chains: list[list[str]], *, was_served: bool
    ) -> None:
        """Use the URLs that a parsed document refers to: record their order if they form a
        sequence, such as a playlist, and queue the uncached subresources for prefetching.
        """
        if was_served:
            for chain in chains:
                self.sequences.add_chain(chain)
                page.has_successor = True
        free_count = NEW_SUBRESOURCES_MAX - len(self._new_subresources)
        for subresource in subresources[:free_count]:
            key = subresource.encode("latin-1")
            known = self._objects.find(key)
            if known is not None and self._is_cached(known):
                continue
            is_known = known is not None and known.is_shared
            is_allowed = is_known or (was_served and not find_secret(key, self._excluded))
            if is_allowed and key != page.key:
                self._new_subresources.append(subresource)

    def _set_links(self, page: Url, found: References, job: _Job) -> None:
        # A link is not normalized, because a parameter that the cache key ignores might make it an
        # action.
        keys = [url.encode("latin-1") for url in found.links]
        other_keys = [key for key in keys if key != page.key]
        self._drop_links(job.key)
        others = self._packer.pack((found.subresources, found.chains, found.main_image))
        links = Links(page.key, other_keys, job.version, others)
        self._links[job.key] = links
        self._count_links(page, links)
        self._link_bytes += len(job.key) + links.size_bytes
        while self._link_bytes > self._link_bytes_max:
            self._drop_links(next(iter(self._links)))

    def _count_links(self, page: Url, links: Links) -> None:
        hashes = [self._slab.hash(key)[0] for key in links.list_first(COUNTED_LINKS_MAX)]
        self._urls.set_links(page, hashes)

    def _drop_links(self, key: bytes) -> None:
        links = self._links.pop(key, None)
        if links is not None:
            self._link_bytes -= len(key) + links.size_bytes


def _read_start(pinned: Object) -> bytes:
    """Return the first `DOCUMENT_BYTES_MAX` bytes of a stored body."""
    start = b""
    while piece := pinned.chunk(len(start))[: DOCUMENT_BYTES_MAX - len(start)]:
        start += piece
    return start
