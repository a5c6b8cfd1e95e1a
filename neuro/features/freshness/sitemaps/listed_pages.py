"""The pages in a site's sitemaps: their cache keys, a compact table of them, and their changes.

A file's entries are kept as the compressed blocks of `neuro.edge.parsing.sitemap_listing`. The
functions here yield to the event loop after each block.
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
"""Limit on the keys of one site, and on the entries that are kept for its files."""
_LINE: Final = re.compile(rb'([0-9]{1,10}) (https?://[^/]+)(/[!"$-~]*)')


class ListedPages(Collection[bytes]):
    """An ordered set of cache keys, with open addressing.

    An entry takes 13 bytes and its path, compared with about 100 and its whole key in a `dict`.
    """

    def __init__(self, count_max: int) -> None:
        self.key_bytes = 0
        """The total length of the keys."""
        self.listed_base = b""
        """The scheme and authority of the first page as it is listed."""
        self._base = b""  # The scheme and host of the first key.
        self._keys = bytearray()  # Each starts with 1 in place of the base, or else with 0.
        self._offsets = array("I", [0])
        self._slots = array("I", [0]) * (2 * count_max + 1)  # Entry numbers, which start at 1.

    @property
    def is_full(self) -> bool:
        """Whether the table has reached a limit of one site."""
        return len(self) >= URLS_MAX or self.key_bytes > KEY_BYTES_MAX

    def add(self, key: bytes) -> None:
        """Add a key unless it is present. The caller must stay within `count_max`."""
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
    """An entry of a block. `base` is its scheme and authority as they are listed."""

    key: bytes
    lastmod_hash: int
    base: bytes


class PageDecoder:
    """Converts the worker's blocks, which are untrusted, to the cache keys of one site.

    Pages on the host of `base` get its scheme and port. Those on another exact host of the site
    stay as they are listed.
    """

    def __init__(self, site: Site, base: Url) -> None:
        exact_hosts = (host.encode() for host in site.rules.config.hosts if "*" not in host)
        self.hosts = {base.host, *exact_hosts}
        self._table = site.rules.table
        self._base = base

    async def collect_pages(self, blocks: Sequence[bytes]) -> ListedPages:
        """Return the pages in their order, up to the limits."""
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
        """Return the hashes of lastmod by key."""
        lastmods: dict[bytes, int] = {}
        for block in blocks:
            for page in self.decode(block):
                lastmods.setdefault(page.key, page.lastmod_hash)
            if len(lastmods) >= URLS_MAX:
                break
            await asyncio.sleep(0)
        return lastmods

    def decode(self, block: bytes) -> Iterator[ListedPage]:
        """Yield the valid pages of a block."""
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
                # The site's rules change only queries, and evaluating them is slow.
                key = self.make_key(base, target) if b"?" in target else prefix + target
                yield ListedPage(key, int(lastmod_hash), base)

    def make_key(self, base: bytes, target: bytes) -> bytes:
        """Return a primary key, or b"" for another site's host."""
        url = split_url(base)
        if url is None or url.host not in self.hosts:
            return b""
        _, scheme, authority, _ = split_key(adopt_base(url, self._base).base)
        return self._table.make_key(scheme, authority, target)


@dataclass(slots=True)
class EntryChanges:
    """How the entries of single files have changed. A page may have moved to another file."""

    entered: dict[bytes, int] = field(default_factory=dict)
    """The hashes of lastmod of the keys that are new in a file."""
    left: dict[bytes, int] = field(default_factory=dict)
    modified: list[bytes] = field(default_factory=list)
    needs_new_table: bool = False
    has_feed_changed: bool = False
    is_rebuilt: bool = False

    def list_modified(self) -> list[bytes]:
        """Return the keys with another lastmod, including those that have moved."""
        moved = [key for key, value in self.entered.items() if self.left.get(key, value) != value]
        return list(dict.fromkeys(self.modified + moved))


def adopt_base(url: Url, other: Url) -> Url:
    """Give a URL the scheme and the port of another one, if that is on the same host."""
    return url._replace(base=other.base) if url.host == other.host else url
