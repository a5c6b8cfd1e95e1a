"""Reads the pages that a site lists as public, from robots.txt and its sitemaps.

The engine downloads the files from the site's origin, anonymously and without the cache. The
sandboxed worker parses them (`neuro.edge.parsing.sitemap_listing`). Its results are kept, so a
later read sends conditional requests and parses only the files that have changed.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
import zlib
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from functools import cache
from http import HTTPStatus
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple
from urllib.parse import urljoin
from weakref import WeakKeyDictionary

from neuro.edge.browser_headers import OWN_AGENT
from neuro.edge.parsing import robots
from neuro.edge.parsing.sitemap_listing import (
    BLOCK_BYTES_MAX,
    BLOCK_URLS,
    FILES_MAX,
    FileEntries,
    Url,
    split_url,
)
from neuro.engine.background_fetches import DOWNLOAD_BYTES_MAX, FetchOutcome, FetchResult
from neuro.engine.http.headers import Headers
from neuro.features.freshness.listed_pages import ListedPages
from neuro.util.key_parts import split_key
from neuro.util.url_encoding import encode_url
from neuro.util.worker_process import WorkerUnavailable

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.parsing.parser import Parser
    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_rules import SiteRules

URLS_MAX: Final = 200_000
KEY_BYTES_MAX: Final = 24 << 20
"""Limit on the keys of one sitemap, and on the results that are kept for its files."""
READ_BYTES_MAX: Final = 128 << 20
READ_S_MAX: Final = 180.0
"""Time for the requests and the parsing of one read, without the waits for a permit."""
ROBOTS_TTL_S: Final = 600.0
REDIRECTS_MAX: Final = 5
"""RFC 9309 section 2.3.1.2."""
BASES_MAX: Final = 4
"""Schemes and hosts of one site whose files are kept."""
_HEADERS: Final = Headers(
    (
        (b"User-Agent", OWN_AGENT),
        (b"Accept", b"*/*"),
        (b"Accept-Encoding", b"gzip"),
    )
)
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_OVERLOADS: Final = (0, 408, 429, 502, 503, 504)
_LINE: Final = re.compile(rb'([0-9]{1,10}) (https?://[^/]+)(/[!"$->@-~]*)')

State = Literal["found", "missing", "truncated", "invalid", "foreign", "unavailable"]


@dataclass(slots=True)
class Permit:
    """The permission for one origin request. The reader fills in the response."""

    status: int = 0
    """0 if there was no response."""
    retry_after_s: int = 0


AcquirePermit = Callable[[], AbstractAsyncContextManager[Permit]]


@dataclass(frozen=True, slots=True)
class Sitemap:
    """The result of one read. `truncated` means that only a part could be used."""

    state: State
    detail: str
    """A sentence for the operator."""
    pages: Mapping[bytes, int] = field(default_factory=dict)
    """A hash of lastmod, or 0, by primary cache key, in the order of the sitemap.

    This is the same object as before if no entry has changed, or if the state is `unavailable`.
    """
    listed_base: bytes = b""
    """The scheme and authority of the first page as it is listed, or empty without pages."""


class _Unusable(Exception):
    """One file cannot be used. If `ends_read`, no further request should be sent."""

    def __init__(self, state: State, url: Url, problem: str, *, ends_read: bool = False) -> None:
        super().__init__(problem)
        self.result = Sitemap(state, f"{(url.base + url.target)[:200].decode()} {problem}.")
        self.ends_read = ends_read


class _File(NamedTuple):
    """A downloaded sitemap. `url` is its location after redirects."""

    url: Url
    validators: Headers
    digest: bytes
    listing: FileEntries | str
    """The entries, or why the file is invalid."""


@dataclass(slots=True)
class _Known:
    """What the previous read of a site has found."""

    robots: tuple[bytes, bytes | None] = (b"", None)
    """The body of robots.txt and its content coding."""
    robots_expires_s: float = 0.0
    roots: list[Url] = field(default_factory=list)
    foreign_base: bytes = b""
    files: dict[Url, _File] = field(default_factory=dict)
    blocks: list[bytes] = field(default_factory=list)
    sitemap: Sitemap = Sitemap("missing", "")
    """The pages of `blocks`."""


class SitemapReader:
    """Reader of the sitemaps of a node's sites."""

    def __init__(self, fetcher: BackgroundFetcher, parser: Parser) -> None:
        self._fetcher = fetcher
        self._parser = parser
        self._known: WeakKeyDictionary[SiteRules, dict[bytes, _Known]] = WeakKeyDictionary()

    async def read(self, site: Site, base: bytes, permit: AcquirePermit) -> Sitemap:
        """Return the listed pages without a query that robots.txt allows.

        Args:
            base: A scheme and an authority of the site. Pages on that host get its scheme and port.
                Those on another exact host of the site stay as they are listed.
            permit: Wraps each origin request.
        """
        if (root := split_url(base)) is None:
            return Sitemap("unavailable", "The site has no valid host name.")
        bases = self._known.setdefault(site.rules, {})
        known = bases[base] = bases.pop(base, _Known())
        if len(bases) > BASES_MAX:
            del bases[next(iter(bases))]
        try:
            sitemap = await _Read(self._fetcher, self._parser, site, root, permit, known).run()
        except _Unusable as error:
            sitemap = error.result
        if not sitemap.pages:
            known.robots_expires_s = 0.0  # The operator may be correcting it.
        if sitemap.state == "unavailable":
            return replace(known.sitemap, state=sitemap.state, detail=sitemap.detail)
        return sitemap


class _Read:
    """One read of a site's files."""

    def __init__(
        self,
        fetcher: BackgroundFetcher,
        parser: Parser,
        site: Site,
        root: Url,
        permit: AcquirePermit,
        known: _Known,
    ) -> None:
        self._fetcher, self._parser, self._permit = fetcher, parser, permit
        self._rules, self._root, self._known = site.rules, root, known
        exact_hosts = (host.encode() for host in site.rules.config.hosts if "*" not in host)
        self._hosts = {root.host, *exact_hosts}
        self._problems: list[Sitemap] = []
        self._spent_s = 0.0
        self._received_bytes = 0

    async def run(self) -> Sitemap:
        known = self._known
        if monotonic() >= known.robots_expires_s:
            await self._read_robots()
        listings = await self._read_files()
        blocks = [block for each in listings for block in each.blocks]
        if blocks != known.blocks:
            known.blocks, known.sitemap = blocks, await self._collect_pages(blocks)
        if not known.sitemap.pages:
            return self._explain_absence(listings)
        if self._problems:
            return replace(known.sitemap, state="truncated", detail=self._problems[0].detail)
        return known.sitemap

    def _explain_absence(self, listings: list[FileEntries]) -> Sitemap:
        bases = filter(None, (*(each.foreign_base for each in listings), self._known.foreign_base))
        if failures := [each for each in self._problems if each.state == "unavailable"]:
            return failures[0]
        if base := next(bases, b"").decode():
            return Sitemap("foreign", f"The sitemap is for {base}, which is not this site.")
        detail = "The sitemap lists no URL without a query that robots.txt allows."
        return self._problems[0] if self._problems else Sitemap("invalid", detail)

    async def _read_robots(self) -> None:
        known, url = self._known, self._root._replace(target=b"/robots.txt")
        listing = FileEntries([], [])
        content: tuple[bytes, bytes | None] = b"", None
        try:
            url, headers, body = await self._download(url, None)
        except _Unusable as error:
            if error.result.state != "missing":  # RFC 9309 sections 2.3.1.3 and 2.3.1.4.
                raise
        else:
            content = (body or b"")[: robots.BYTES_MAX], headers.get(b"content-encoding")
            if isinstance(parsed := await self._parse("robots", url, *content, url.base), str):
                raise _Unusable("invalid", url, f"is invalid: {parsed}")
            listing = parsed
        kept = known.files.items() if content == known.robots else ()
        known.files = {each: file for each, file in kept if not isinstance(file.listing, str)}
        known.robots, known.robots_expires_s = content, monotonic() + ROBOTS_TTL_S
        known.roots = self._list_children(url, listing) or [url._replace(target=b"/sitemap.xml")]
        known.foreign_base = listing.foreign_base

    async def _read_files(self) -> list[FileEntries]:
        urls, files, listings = [*self._known.roots], dict[Url, _File](), list[FileEntries]()
        seen, block_count, kept_bytes = set(urls), 0, 0
        for count, url in enumerate(urls):  # The list grows.
            if (
                count == FILES_MAX
                or (block_count - count) * BLOCK_URLS > URLS_MAX  # A file's last block is partial.
                or kept_bytes > KEY_BYTES_MAX
                or self._received_bytes > READ_BYTES_MAX
                or self._spent_s > READ_S_MAX
            ):
                self._add_problem("truncated", url, "was skipped: the sitemap is too large or slow")
                break
            if (file := await self._try_read_file(url)) is None:
                continue
            files[url] = file
            if isinstance(listing := file.listing, str):
                self._add_problem("invalid", url, f"is invalid: {listing}")
                continue
            if listing.is_truncated:
                self._add_problem("truncated", url, "has too many entries")
            listings.append(listing)
            block_count += len(listing.blocks)
            kept_bytes += sum(map(len, listing.blocks + listing.sitemaps))
            if len(urls) <= FILES_MAX:
                urls += [
                    each for each in self._list_children(file.url, listing) if each not in seen
                ]
                seen.update(urls)
        self._known.files = files
        return listings

    def _add_problem(self, state: State, url: Url, problem: str) -> None:
        self._problems.append(_Unusable(state, url, problem).result)

    def _list_children(self, parent: Url, listing: FileEntries) -> list[Url]:
        urls = filter(None, map(split_url, listing.sitemaps))
        return [*dict.fromkeys(_move(url, parent) for url in urls if url.host in self._hosts)]

    async def _try_read_file(self, url: Url) -> _File | None:
        previous = self._known.files.get(url)
        try:
            return await self._read_file(url, previous)
        except _Unusable as error:
            if error.ends_read:
                raise
            self._problems.append(error.result)
            return previous if error.result.state == "unavailable" else None

    async def _read_file(self, url: Url, previous: _File | None) -> _File | None:
        location, headers, body = await self._download(url, previous)
        if body is None:
            return previous
        digest = (await asyncio.to_thread(hashlib.sha256, body)).digest()
        if previous is not None and previous.digest == digest:
            listing = previous.listing
        else:
            coding = headers.get(b"content-encoding")
            listing = await self._parse("sitemap", url, body, coding, *self._known.robots)
        if isinstance(listing, str) and b"<html" in body[:1_024].lower():
            raise _Unusable("missing", url, "is an HTML page")
        # Last-Modified is often the date of the newest entry, which a removal does not advance.
        validators = Headers((b"If-None-Match", tag) for tag in headers.get_all(b"etag")[:1])
        return _File(location, validators, digest, listing)

    async def _download(
        self, url: Url, previous: _File | None
    ) -> tuple[Url, Headers, bytes | None]:
        """Return the final URL, the headers, and the body unless `previous` is still current."""
        for _ in range(REDIRECTS_MAX + 1):
            validators = previous.validators if previous and previous.url == url else Headers()
            result = await self._request(url, _HEADERS.extend(validators))
            status, headers = result.status, Headers.from_bytes(result.header_lines)
            if status in _REDIRECTS:
                url = self._follow(url, headers.get(b"location") or b"")
            elif status == HTTPStatus.NOT_MODIFIED and validators:
                return url, headers, None
            else:
                _require_body(url, result)
                return url, headers, result.body
        raise _Unusable("missing", url, "redirects too often")

    async def _request(self, url: Url, headers: Headers) -> FetchResult:
        async with self._permit() as permit:
            started_s, result = monotonic(), None
            if (started := self._fetcher.download(url.base + url.target, headers)) is not None:
                result = await started
                permit.status, permit.retry_after_s = result.status, result.retry_after_s
                self._received_bytes += result.body_bytes
            self._spent_s += monotonic() - started_s
        if result is None:
            raise _Unusable("unavailable", url, "is denied or redirected by the site's rules")
        return result

    def _follow(self, url: Url, location: bytes) -> Url:
        try:
            joined = urljoin((url.base + url.target).decode(), location[:2_048].decode())
            found = split_url(encode_url(joined).encode())
        except ValueError:
            found = None
        if found is None:
            raise _Unusable("invalid", url, "redirects to an invalid URL")
        if found.host not in self._hosts:
            problem = f"redirects to {found.base.decode()}, which is not this site"
            raise _Unusable("foreign", url, problem)
        return found

    async def _parse(
        self, task: str, url: Url, body: bytes, coding: bytes | None, *arguments: object
    ) -> FileEntries | str:
        started_s = monotonic()
        try:
            value = await self._parser.run_task(task, body, coding, [*self._hosts], *arguments)
            return decode_listing(value)
        except WorkerUnavailable as error:
            problem = f"was not read, because the parser worker {error}"
            raise _Unusable("unavailable", url, problem, ends_read=True) from error
        except ValueError as error:
            return str(error)
        finally:
            self._spent_s += monotonic() - started_s

    async def _collect_pages(self, blocks: list[bytes]) -> Sitemap:
        pages, listed_base = ListedPages(min(URLS_MAX, BLOCK_URLS * len(blocks))), b""
        for block in blocks:
            find_prefix = cache(self._find_key_prefix)
            for base, path, lastmod in decode_block(block):
                if len(pages) == URLS_MAX or pages.key_bytes > KEY_BYTES_MAX:
                    detail = f"Only the first {len(pages):,} pages of the sitemap are used."
                    return Sitemap("truncated", detail, pages, listed_base)
                if prefix := find_prefix(base):
                    listed_base = listed_base or base
                    pages.add(prefix + path, lastmod)
            await asyncio.sleep(0)
        detail = f"The sitemap lists {len(pages):,} page{'s' * (len(pages) != 1)}."
        return Sitemap("found", detail, pages, listed_base)

    def _find_key_prefix(self, base: bytes) -> bytes:
        """Return the part of a cache key before the path, or b"" for another site's host."""
        if (url := split_url(base)) is None or url.host not in self._hosts:
            return b""
        _, scheme, authority, _ = split_key(_move(url, self._root).base)
        return self._rules.table.make_key(scheme, authority, b"/").removesuffix(b"/")


def decode_listing(value: Any) -> FileEntries:
    """Validate the worker's result for one file. Raises ValueError."""
    match value:
        case [list(sitemaps), list(blocks), bytes(base), bool(is_truncated)] if all(
            isinstance(each, bytes) for each in sitemaps + blocks
        ):
            return FileEntries(sitemaps, blocks, base if split_url(base) else b"", is_truncated)
    raise ValueError("malformed result")


def decode_block(block: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield the unchecked base URL, the path and the hash of lastmod of each page in a block."""
    try:
        text = zlib.decompressobj().decompress(block, BLOCK_BYTES_MAX)
    except zlib.error:
        return
    for line in text.split(b"\n", BLOCK_URLS - 1):
        if match := _LINE.fullmatch(line):
            yield match[2], match[3], int(match[1]) & 0xFFFF_FFFF


def _move(url: Url, other: Url) -> Url:
    """Give a URL the scheme and the port of another one on the same host."""
    return Url(other.base, url.host, url.target) if url.host == other.host else url


def _require_body(url: Url, result: FetchResult) -> None:
    status = result.status
    problem = f"has status {status}" if status else "got no response from the origin"
    if status in _OVERLOADS or status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        raise _Unusable("unavailable", url, problem, ends_read=status in _OVERLOADS)
    if status != HTTPStatus.OK:
        raise _Unusable("missing", url, problem)
    if result.body_bytes > DOWNLOAD_BYTES_MAX:
        raise _Unusable("truncated", url, f"is larger than {DOWNLOAD_BYTES_MAX >> 20} MiB")
    if result.outcome != FetchOutcome.DOWNLOADED:
        raise _Unusable("unavailable", url, "was not received completely", ends_read=True)
