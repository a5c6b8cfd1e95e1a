"""The pages in a site's sitemaps: their cache keys, a compact table of them, and their changes.

A sitemap file's entries are kept in the compressed blocks that the parser in
`neuro.edge.parsing.sitemap_listing` returns. The functions here yield to the event loop after each
block, so that a large sitemap does not block it.
"""

from __future__ import annotations

import asyncio
import re
import zlib
from array import array
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.edge.parsing.sitemap_listing import BLOCK_BYTES_MAX, BLOCK_URLS, Url, split_url
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from neuro.edge.sites.site import Site

URLS_MAX: Final = 200_000
KEY_BYTES_MAX: Final = 24 << 20
"""The limit on the total length of the cache keys from one site's sitemap. It also applies
separately to the compressed entries that are kept for the sitemap's files.
"""
_LINE: Final = re.compile(rb'([0-9]{1,10}) (https?://[^/]+)(/[!"$-~]*)')


class ListedPages(Collection[bytes]):
    """A compact, ordered set of the cache keys that a site's sitemap lists. It is a hash table with
    open addressing.

    An entry takes 13 bytes plus its URL's path. In a `dict`, it would take about 100 bytes plus its
    whole key.
    """

    def __init__(self, count_max: int) -> None:
        self.key_bytes = 0
        """The total length of all cache keys in this set, including their scheme and host."""
        self.listed_base = b""
        """The scheme, host and port of the sitemap's first page, as the sitemap writes them."""
        self._base = b""  # The scheme and host of the first key.
        # The concatenated keys. Each starts with the byte 1, which stands for `_base`, or with the
        # byte 0 if it has another base.
        self._keys = bytearray()
        self._offsets = array("I", [0])
        self._slots = array("I", [0]) * (2 * count_max + 1)  # Entry numbers, which start at 1.

    @property
    def is_full(self) -> bool:
        """Whether this set of sitemap pages has reached the limit on the number of URLs or on their
        total length for one site.
        """
        return len(self) >= URLS_MAX or self.key_bytes > KEY_BYTES_MAX

    def add(self, key: bytes) -> None:
        """Add a cache key to the set unless it is present. The table does not grow, so the caller
        must not add more keys than the `count_max` with which it was created.
        """
        slot = self._find_slot(key)
        if self._slots[slot]:
            return
        self._base = self._base or split_key(key).base
        rest = key.removeprefix(self._base)
        self._keys += bytes([rest != key]) + rest
        self.key_bytes += len(key)
        self._offsets.append(len(self._keys))
        self._slots[slot] = len(self)

    def __contains__(self, key: object) -> bool:
        return bool(self._slots[self._find_slot(key)])

    def __iter__(self) -> Iterator[bytes]:
        return map(self._get_key, range(1, len(self) + 1))

    def __len__(self) -> int:
        return len(self._offsets) - 1

    def _get_key(self, number: int) -> bytes:
        start = self._offsets[number - 1]
        base = self._base if self._keys[start] else b""
        return base + self._keys[start + 1 : self._offsets[number]]

    def _find_slot(self, key: object) -> int:
        slot = hash(key) % len(self._slots)
        while (number := self._slots[slot]) and self._get_key(number) != key:
            slot = (slot + 1) % len(self._slots)
        return slot


class ListedPage(NamedTuple):
    """One page of a sitemap, with its cache key and a hash of its `lastmod`. `base` is its scheme,
    host and port as the sitemap writes them.
    """

    key: bytes
    lastmod_hash: int
    base: bytes


class PageDecoder:
    """Converts the compressed blocks of sitemap entries from the sandboxed parser process into the
    cache keys of one site. The blocks are untrusted, so each entry is validated.

    Pages on the host of `base` get its scheme and port. Those on another host of the site that is
    not a wildcard stay as they are listed.
    """

    def __init__(self, site: Site, base: Url) -> None:
        exact_hosts = (host.encode() for host in site.rules.config.hosts if "*" not in host)
        self.hosts = {base.host, *exact_hosts}
        self._table = site.rules.table
        self._base = base

    async def collect_pages(self, blocks: Sequence[bytes]) -> ListedPages:
        """Return the cache keys of the pages in these compressed blocks of sitemap entries, in
        their order, up to the limits on the number and the total length of one site's keys.
        """
        pages = ListedPages(min(URLS_MAX, BLOCK_URLS * len(blocks)))
        for block in blocks:
            for page in self.decode(block):
                if pages.is_full:
                    return pages
                pages.listed_base = pages.listed_base or page.base
                pages.add(page.key)
            await asyncio.sleep(0)
        return pages

    async def collect_lastmods(self, blocks: Iterable[bytes]) -> dict[bytes, int]:
        """Return a hash of the `lastmod` of each page in these compressed blocks of sitemap
        entries, by cache key.
        """
        lastmods: dict[bytes, int] = {}
        for block in blocks:
            for page in self.decode(block):
                lastmods.setdefault(page.key, page.lastmod_hash)
            if len(lastmods) >= URLS_MAX:
                break
            await asyncio.sleep(0)
        return lastmods

    def decode(self, block: bytes) -> Iterator[ListedPage]:
        """Decompress one block of sitemap entries, and yield its pages. Malformed entries and those
        of other sites are skipped.
        """
        try:
            text = zlib.decompressobj().decompress(block, BLOCK_BYTES_MAX)
        except zlib.error:
            return
        make_prefix = cache(lambda base: self.make_key(base, b"/").removesuffix(b"/"))
        for line in text.split(b"\n", BLOCK_URLS - 1):
            match = _LINE.fullmatch(line)
            if match is None:
                continue
            lastmod_hash, base, target = match.groups()
            if prefix := make_prefix(base):
                # The site's key rules change only the query, and evaluating them is slow, so a URL
                # without a query skips them.
                key = self.make_key(base, target) if b"?" in target else prefix + target
                yield ListedPage(key, int(lastmod_hash), base)

    def make_key(self, base: bytes, target: bytes) -> bytes:
        """Return the cache key of a URL from the sitemap, given as its scheme and host (`base`) and
        its path and query (`target`). Returns b"" if the host is not one of this site's.
        """
        url = split_url(base)
        if url is None or url.host not in self.hosts:
            return b""
        _, scheme, authority, _ = split_key(adopt_base(url, self._base).base)
        return self._table.make_key(scheme, authority, target)


@dataclass(slots=True)
class EntryChanges:
    """The changes that one poll has found in the individual files of a sitemap.

    A page that has left one file and entered another has only moved, so the site's added and
    removed pages are computed from these later.
    """

    entered: dict[bytes, int] = field(default_factory=dict)
    """The pages that are new in one of the sitemap's files, as a hash of their `lastmod` by cache
    key.
    """
    left: dict[bytes, int] = field(default_factory=dict)
    modified: list[bytes] = field(default_factory=list)
    needs_new_table: bool = False
    has_feed_changed: bool = False
    is_rebuilt: bool = False

    def list_modified(self) -> list[bytes]:
        """Return the cache keys of the pages whose `lastmod` has changed, including those that have
        also moved to another file of the sitemap.
        """
        moved = [key for key, value in self.entered.items() if self.left.get(key, value) != value]
        return list(dict.fromkeys(self.modified + moved))


def adopt_base(url: Url, other: Url) -> Url:
    """Return `url` with the scheme and port of `other` if both have the same host name, and
    otherwise unchanged.
    """
    return url._replace(base=other.base) if url.host == other.host else url
