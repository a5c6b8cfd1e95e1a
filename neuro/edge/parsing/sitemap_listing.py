"""The worker's tasks that select from robots.txt, sitemaps and feeds what a node may request."""

from __future__ import annotations

import re
import zlib
from typing import TYPE_CHECKING, Final, NamedTuple

import msgpack

from neuro.edge.parsing import robots
from neuro.edge.parsing.content_decoding import decode_start
from neuro.edge.parsing.feeds import find_feed_urls, parse_feed
from neuro.edge.parsing.html_references import find_references, parse_markup
from neuro.edge.parsing.references import DOCUMENT_BYTES_MAX, URL_LENGTH_MAX
from neuro.edge.parsing.sitemaps import BYTES_MAX, Entry, parse_sitemap, unpack_file
from neuro.util.url_encoding import HTTP_URL, encode_url

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

FILES_MAX: Final = 256
"""Files of one site. WordPress lists 2,000 pages in each."""
ENTRIES_MAX: Final = 100_000
"""Entries that are read from one file: twice the protocol's limit."""
SKIPPED_MAX: Final = 20
"""Unused entries that are reported with their reason."""
SHOWN_LENGTH_MAX: Final = 200
"""Characters of a URL in a message."""
BLOCK_URLS: Final = 256
"""URLs that the node processes without yielding, in about 1 ms."""
BLOCK_BYTES_MAX: Final = BLOCK_URLS * (URL_LENGTH_MAX + 16)
_BLOCKS_BYTES_MAX: Final = 3 << 19  # Leaves space for one more block in the worker's result.
_URL: Final = re.compile(
    rb"(https?)://([a-z0-9._-]{1,253}|\[[0-9a-f:.]{2,45}\])(:[0-9]{1,5})?([/?][!\"$-~]*)?",
    re.IGNORECASE,
)
_DOT_SEGMENT: Final = re.compile(rb"/(?:\.|%2e){1,2}(?:/|\Z)", re.IGNORECASE)
_DEFAULT_PORTS: Final = {b"http": b":80", b"https": b":443"}


class Url(NamedTuple):
    """A normalized URL. `base` is its scheme and authority."""

    base: bytes
    host: bytes
    target: bytes


class FileEntries(NamedTuple):
    """The entries of one file."""

    sitemaps: Sequence[tuple[bytes, int]] = ()
    """The URLs of further files, each with a hash of its lastmod, or 0 if that has no time."""
    blocks: Sequence[bytes] = ()
    """Compressed lines, each with a hash of lastmod or 0, a space, and the URL of a page."""
    skipped: Sequence[tuple[str, str]] = ()
    """The first entries that are not used, each with the reason."""
    skipped_count: int = 0
    foreign_base: bytes = b""
    """The scheme and authority of the first entry that is not on one of the site's hosts."""
    is_truncated: bool = False
    feed_hash: int = 0
    """A hash of the URLs and dates of all entries of a feed, including the skipped ones."""
    robots_rules: bytes = b""
    """For robots.txt, its `Robots.rules` as msgpack."""


def split_url(url: bytes) -> Url | None:
    """Return the parts of an encoded HTTP URL, or None if it is invalid or too long."""
    if len(url) > URL_LENGTH_MAX:
        return None
    match = _URL.fullmatch(url)
    if match is None:
        return None
    scheme = match[1].lower()
    host = match[2].lower()
    port = match[3] or b""
    authority = host if port == _DEFAULT_PORTS[scheme] else host + port
    return Url(scheme + b"://" + authority, host, b"/" + (match[4] or b"").removeprefix(b"/"))


def list_robots(
    data: bytes, coding: bytes | None, hosts: Iterable[bytes], base: bytes
) -> FileEntries:
    """Return the rules of robots.txt, and its sitemaps. A relative URL refers to `base`."""
    entries = []
    parsed = _read_robots(data, coding)
    for url in parsed.sitemaps:
        absolute = base.decode() + url if url.startswith("/") else url
        entries.append(Entry(absolute, is_sitemap=True))
    listing = _Selection(hosts, robots.Robots(b"")).select(entries)
    return listing._replace(robots_rules=msgpack.packb(parsed.rules))


def list_feed_links(
    data: bytes, coding: bytes | None, hosts: Iterable[bytes], url: bytes
) -> FileEntries:
    """Return as `sitemaps` the feeds that the page at `url` names. Raises ValueError."""
    urls = find_feed_urls(url.decode(), decode_start(data, coding, DOCUMENT_BYTES_MAX))
    entries = [Entry(each, is_sitemap=True) for each in urls]
    return _Selection(hosts, robots.Robots(b"")).select(entries)


def list_links(
    data: bytes,
    coding: bytes | None,
    hosts: Iterable[bytes],
    url: bytes,
    robots_data: bytes,
    robots_coding: bytes | None,
) -> FileEntries:
    """Return the links of the page at `url`, except those with a query, which may be actions."""
    markup = parse_markup(decode_start(data, coding, DOCUMENT_BYTES_MAX))
    links = find_references(url.decode(), [], markup).links
    selection = _Selection(hosts, _read_robots(robots_data, robots_coding), allows_query=False)
    return selection.select(map(Entry, links))


def list_sitemap(
    data: bytes,
    coding: bytes | None,
    hosts: Iterable[bytes],
    robots_data: bytes,
    robots_coding: bytes | None,
) -> FileEntries:
    """Return the further sitemaps, and the pages that robots.txt allows.

    Raises:
        ValueError: The data is not a sitemap, or is too large.
    """
    selection = _Selection(hosts, _read_robots(robots_data, robots_coding))
    return selection.select(parse_sitemap(_decode_file(data, coding)))


def list_feed(
    data: bytes,
    coding: bytes | None,
    hosts: Iterable[bytes],
    robots_data: bytes,
    robots_coding: bytes | None,
) -> FileEntries:
    """Like `list_sitemap`, but skip URLs with a query, such as the diffs in a wiki's feed."""
    items = parse_feed(_decode_file(data, coding))
    selection = _Selection(hosts, _read_robots(robots_data, robots_coding), allows_query=False)
    listing = selection.select(Entry(item.url, str(item.content_hash)) for item in items)
    dated_urls = repr([(item.url, item.date) for item in items])
    return listing._replace(feed_hash=zlib.crc32(dated_urls.encode()))


def _decode_file(data: bytes, coding: bytes | None) -> bytes:
    data = unpack_file(decode_start(data, coding, BYTES_MAX + 1))
    if not data.strip():
        raise ValueError("the body is empty")
    return data


def _read_robots(data: bytes, coding: bytes | None) -> robots.Robots:
    return robots.Robots(decode_start(data, coding, robots.BYTES_MAX))


class _Selection:
    """The entries of one file that are on the site's hosts and may be requested."""

    def __init__(
        self, hosts: Iterable[bytes], rules: robots.Robots, *, allows_query: bool = True
    ) -> None:
        self._hosts = set(hosts)
        self._rules = rules
        self._allows_query = allows_query
        self._sitemaps: list[tuple[bytes, int]] = []
        self._blocks: list[bytes] = []
        self._blocks_bytes = 0
        self._lines: list[bytes] = []  # The pages of the next block.
        self._skipped: list[tuple[str, str]] = []
        self._skipped_count = 0
        self._foreign_base = b""

    def select(self, entries: Iterable[Entry]) -> FileEntries:
        is_truncated = False
        for count, entry in enumerate(entries):
            is_full = len(self._sitemaps) == FILES_MAX or self._blocks_bytes > _BLOCKS_BYTES_MAX
            if is_full or count == ENTRIES_MAX:
                is_truncated = True
                break
            self._add(entry)
        if self._lines:
            self._end_block()
        return FileEntries(
            self._sitemaps,
            self._blocks,
            self._skipped,
            self._skipped_count,
            self._foreign_base,
            is_truncated,
        )

    def _add(self, entry: Entry) -> None:
        # Existing escapes keep their case, as in a browser that follows the site's links.
        is_short = len(entry.url) <= URL_LENGTH_MAX
        url = split_url(encode_url(entry.url).encode()) if is_short else None
        lastmod_hash = zlib.crc32(entry.lastmod.encode())
        if url is None:
            is_absolute = HTTP_URL.match(entry.url)
            self._skip(entry, "invalid or too long" if is_absolute else "not an absolute HTTP URL")
        elif url.host not in self._hosts:
            self._foreign_base = self._foreign_base or url.base
            self._skip(entry, "not on a host of this site")
        elif entry.is_sitemap:
            has_time = ":" in entry.lastmod  # A date would not show the second edit of a day.
            self._sitemaps.append((url.base + url.target, lastmod_hash if has_time else 0))
        elif _DOT_SEGMENT.search(url.target.partition(b"?")[0]):
            self._skip(entry, "has a dot segment")
        elif b"?" in url.target and not self._allows_query:
            self._skip(entry, "a feed's entry with a query")
        elif not self._rules.allows(url.target):
            self._skip(entry, "disallowed by robots.txt")
        else:
            self._lines.append(b"%d %b%b" % (lastmod_hash, url.base, url.target))
            if len(self._lines) == BLOCK_URLS:
                self._end_block()

    def _skip(self, entry: Entry, reason: str) -> None:
        self._skipped_count += 1
        if len(self._skipped) < SKIPPED_MAX:
            self._skipped.append((entry.url[:SHOWN_LENGTH_MAX], reason))

    def _end_block(self) -> None:
        block = zlib.compress(b"\n".join(self._lines), level=3)
        self._blocks.append(block)
        self._blocks_bytes += len(block)
        self._lines.clear()
