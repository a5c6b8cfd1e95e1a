"""The worker's tasks that select from robots.txt and a sitemap what a node may request."""

from __future__ import annotations

import re
import zlib
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.edge.parsing import robots
from neuro.edge.parsing.content_decoding import decode_start
from neuro.edge.parsing.references import URL_LENGTH_MAX
from neuro.edge.parsing.sitemaps import BYTES_MAX, GZIP_MAGIC, Entry, parse_sitemap
from neuro.util.url_encoding import encode_url

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

FILES_MAX: Final = 256
"""Files of one site. WordPress lists 2,000 pages in each."""
ENTRIES_MAX: Final = 100_000
"""Entries that are read from one file: twice the protocol's limit."""
BLOCK_URLS: Final = 256
"""URLs that the node processes without yielding, in about 1 ms."""
BLOCK_BYTES_MAX: Final = BLOCK_URLS * (URL_LENGTH_MAX + 16)
_BLOCKS_BYTES_MAX: Final = 3 << 19  # Leaves space for one more block in the worker's result.
_URL: Final = re.compile(
    rb"(https?)://([a-z0-9._-]{1,253}|\[[0-9a-f:.]{2,45}\])(:[0-9]{1,5})?(/[!\"$-~]*)?",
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
    """The usable entries of one file."""

    sitemaps: list[bytes]
    blocks: list[bytes]
    """Compressed lines, each with a hash of lastmod or 0, a space, and the URL of a page."""
    foreign_base: bytes = b""
    """The scheme and authority of the first entry that is not on one of the site's hosts."""
    is_truncated: bool = False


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
    return Url(scheme + b"://" + authority, host, match[4] or b"/")


def list_robots(
    data: bytes, coding: bytes | None, hosts: Iterable[bytes], base: bytes
) -> FileEntries:
    """Return the sitemaps that robots.txt names. A relative URL refers to `base`."""
    entries = []
    for url in _read_robots(data, coding).sitemaps:
        absolute = base.decode() + url if url.startswith("/") else url
        entries.append(Entry(absolute, is_sitemap=True))
    return _select(entries, set(hosts), robots.Robots(b""))


def list_sitemap(
    data: bytes,
    coding: bytes | None,
    hosts: Iterable[bytes],
    robots_data: bytes,
    robots_coding: bytes | None,
) -> FileEntries:
    """Return the further sitemaps, and the pages without a query that robots.txt allows.

    Raises:
        ValueError: The data is not a sitemap, or is too large.
    """
    data = decode_start(data, coding, BYTES_MAX + 1)
    if data.startswith(GZIP_MAGIC):
        data = decode_start(data, b"gzip", BYTES_MAX + 1)
    if len(data) > BYTES_MAX:
        raise ValueError(f"larger than {BYTES_MAX >> 20} MiB")
    return _select(parse_sitemap(data), set(hosts), _read_robots(robots_data, robots_coding))


def _read_robots(data: bytes, coding: bytes | None) -> robots.Robots:
    return robots.Robots(decode_start(data, coding, robots.BYTES_MAX))


def _select(entries: Iterable[Entry], hosts: Container[bytes], rules: robots.Robots) -> FileEntries:
    """Return the entries that are on the site's hosts and may be requested, up to the limits."""
    sitemaps: list[bytes] = []
    blocks: list[bytes] = []
    blocks_bytes = 0
    lines: list[bytes] = []  # The pages of the next block.
    foreign_base = b""
    is_truncated = False
    for count, entry in enumerate(entries):
        if count == ENTRIES_MAX or len(sitemaps) == FILES_MAX or blocks_bytes > _BLOCKS_BYTES_MAX:
            is_truncated = True
            break
        url = _parse_url(entry.url)
        if url is None:
            continue
        if url.host not in hosts:
            foreign_base = foreign_base or url.base
        elif entry.is_sitemap:
            sitemaps.append(url.base + url.target)
        elif _may_request(url.target, rules):
            lastmod_hash = zlib.crc32(entry.lastmod.encode())
            lines.append(b"%d %b%b" % (lastmod_hash, url.base, url.target))
        if len(lines) == BLOCK_URLS:
            blocks.append(_compress_block(lines))
            blocks_bytes += len(blocks[-1])
            lines.clear()
    if lines:
        blocks.append(_compress_block(lines))
    return FileEntries(sitemaps, blocks, foreign_base, is_truncated)


def _parse_url(text: str) -> Url | None:
    if len(text) > URL_LENGTH_MAX:
        return None
    return split_url(encode_url(text).encode())


def _may_request(target: bytes, rules: robots.Robots) -> bool:
    if b"?" in target or _DOT_SEGMENT.search(target):
        return False
    return rules.allows(target)


def _compress_block(lines: list[bytes]) -> bytes:
    return zlib.compress(b"\n".join(lines), level=3)
