"""Fetches a site's front page and a few listed pages from its origin, as two anonymous visitors.

One visitor is on a public network and the other on a private one, and a second passes between their
requests. A token that is derived from the address or the time therefore shows as a difference.
`header_dependencies` then varies the request headers. The sandboxed worker parses all content.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import socket
import ssl
import time
import zlib
from enum import Enum, auto
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import neuro
from neuro.abi import calls
from neuro.abi.records import FetchOutcome, HeaderOptions
from neuro.config.sites.recipe_detection import suggest_recipe
from neuro.edge.browser_headers import NAVIGATION_HEADERS
from neuro.edge.origins.client import serialize_request
from neuro.edge.origins.direct_request import DirectResponse, send_directly
from neuro.edge.parsing.content_decoding import decode_start
from neuro.edge.parsing.page_regions import NAME_LENGTH_MAX
from neuro.edge.parsing.page_tokens import PAGE_BYTES_MAX, PageTokens, keep_addresses
from neuro.edge.parsing.sitemap_listing import BLOCK_BYTES_MAX, FileEntries, Url, split_url
from neuro.edge.sitemap_files import REDIRECTS, REDIRECTS_MAX, Content, FileLoader, FileUnusable
from neuro.engine.background_fetches import DOWNLOAD_BYTES_MAX, FetchResult
from neuro.engine.http.headers import Headers
from neuro.engine.internal_request_info import CHECK_ADDRESS, make_anonymous_request
from neuro.errors import UpstreamError
from neuro.features.advice.header_dependencies import Dependency, DependencySearch, UnstablePage
from neuro.features.advice.samples import classify_type, is_private
from neuro.util.worker_process import WorkerUnavailable

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from neuro.edge.parsing.parser import Parser
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.engine.settings import OriginMember, SiteSettings

PAGES_MAX: Final = 6
"""Including the front page. A browser opens as many connections."""
FRONT_PAGE_TIMEOUT_S: Final = 10
LISTING_TIMEOUT_S: Final = 4
COMPARISON_TIMEOUT_S: Final = 40
"""The three phases together take less than the 60 s for which the dashboard and nginx wait."""
INTERVAL_S: Final = 1.0
"""Between the two visitors, so that a timestamp in seconds differs."""
_SITEMAPS_MAX: Final = 3
PUBLIC_ADDRESS: Final = CHECK_ADDRESS
PRIVATE_ADDRESS: Final = "10.88.99.1"
_VISITOR_AGENT: Final = b"Mozilla/5.0 (compatible; neurocache/%b)" % neuro.__version__.encode()
"""It does not say `bot`, because applications such as phpBB give those no session."""
_FORM_PATH: Final = re.compile(rb"[ck]onta[ck]t|log-?in|sign-?in|register|subscribe", re.IGNORECASE)
_LOGIN_PATH: Final = re.compile(rb"(?i)(?<![a-z])(?:log[_-]?[io]n|sign[_-]?in|o?auth|sso)(?![a-z])")
_HARMLESS_HEADER: Final = re.compile(
    rb"age|cache-control|connection|content-(?:encoding|length|security-policy.*)|date|etag|expires"
    rb"|keep-alive|last-modified|nel|report-to|server|server-timing|set-cookie|transfer-encoding"
    rb"|vary|via|cf-ray|x-amz-(?:cf-id|id-2)|x-served-by|x-timer|x-varnish|x-vercel-id"
    rb"|(?:.*-)?(?:cache|cache-hits|cache-status|duration|ratelimit.*|runtime|time)"
    rb"|.*(?:correlation|request|trace)-?id|trace(?:parent|response)"
)
"""Headers that describe one exchange, or that the caching rules examine themselves."""
_UNUSUAL_CHARACTER: Final = re.compile(r"[^\w/.#\[\]-]")
_DENIALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
_PERMANENT_REDIRECTS: Final = (HTTPStatus.MOVED_PERMANENTLY, HTTPStatus.PERMANENT_REDIRECT)
_NO_HEADERS: Final = Headers()


class Difference(Enum):
    """What a page depends on, apart from differences that are harmless."""

    NONE = auto()
    REQUEST = auto()
    """It also changes for the same visitor."""
    ADDRESS = auto()


class ComparedPage(NamedTuple):
    """An HTML page with status 200."""

    url: Url
    responses: Sequence[Headers]
    """The headers that each visitor has received."""
    difference: Difference
    place: str
    """The header or the region of the first difference."""
    has_token: bool
    has_personal_form: bool
    """Whether a form field differs between two requests, so that no recipe shares the page."""
    dependencies: Sequence[Dependency]
    """The request headers that change it, although they select no variant in the cache."""

    @property
    def is_personal(self) -> bool:
        """Whether one visitor's copy may be wrong or secret for another, if it is cached."""
        if self.has_token or self.difference is Difference.REQUEST:
            return True
        # A rule overrides `private` only for a request without a visitor's address.
        return self.difference is Difference.ADDRESS and not all(map(is_private, self.responses))


class FailedComparison(NamedTuple):
    """A URL about which the test has learned nothing, because a request failed."""

    url: Url
    reason: str


class Visits(NamedTuple):
    """The result of visiting some URLs."""

    pages: list[ComparedPage]
    restricted: list[Url]
    """The URLs that a visitor was denied, or that have led the visitors to different places."""
    failed: list[FailedComparison]


class FetchedPage(NamedTuple):
    """A visitor's response for a URL, after redirects within the site."""

    url: Url
    response: DirectResponse
    redirect_problem: str = ""
    """Why a redirect was not followed."""
    permanent_redirect: FetchedPage | None = None
    """The first one on the way. A recipe caches it like a page."""

    @property
    def is_html(self) -> bool:
        """Whether it is an HTML page with status 200."""
        is_ok = self.response.status == HTTPStatus.OK
        return is_ok and classify_type(self.response.headers) == "pages"

    def suggest_recipe(self) -> str:
        """Return the recipe that suits the response, or an empty string."""
        response = self.response
        return suggest_recipe(response.status, response.headers, bytes(response.body))


class ListingProblem(Enum):
    """Why a listing may lack pages."""

    NONE = auto()
    NO_SITEMAP = auto()
    """The site is known to have no sitemap that lists its pages."""
    FAILED = auto()


class Listing(NamedTuple):
    """The pages from which the test selects."""

    urls: Sequence[Url]
    problem: ListingProblem = ListingProblem.NONE
    has_sitemap: bool = False


class FetchFailed(Exception):
    """A page cannot be tested. The message is a clause for the operator."""


class NoResponse(FetchFailed):
    """The origin is down, or its address is wrong."""


class PageFetcher:
    """The requests of one site test."""

    def __init__(
        self, settings: SiteSettings, rules: SiteRules, parser: Parser, public_url: bytes
    ) -> None:
        """Create the fetcher. Without `public_url`, it requests the site's first host."""
        self.named_base = b""
        """The first base URL on another host that a redirect or a sitemap has named."""
        self._settings = settings
        self._rules = rules
        self._parser = parser
        origin = settings.list_origins()[0]
        host = rules.hosts[0]
        authority = origin.authority if host == "*" else host.replace("*", "www").encode()
        scheme = b"https://" if settings.redirects_to_https else b"http://"
        base = public_url or scheme + authority
        self._front_page = split_url(base) or Url(base, authority, b"/")
        # An origin that does not get the site's host name uses its own in links.
        self._hosts = {self._front_page.host, origin.host.encode(), *map(str.encode, rules.hosts)}
        self._loader = FileLoader(self._hosts, parser, self._download)
        self._turn = asyncio.Lock()

    async def fetch_front_page(self) -> FetchedPage:
        """Return the response for `/`. Raises FetchFailed."""
        try:
            async with asyncio.timeout(FRONT_PAGE_TIMEOUT_S):
                page = await self._follow_redirects(self._front_page, PUBLIC_ADDRESS)
        except TimeoutError:
            text = f"the origin did not respond within {FRONT_PAGE_TIMEOUT_S} s"
            raise NoResponse(text) from None
        if page.redirect_problem:
            self._record_location(page.response.headers)
        return page

    async def read_directory(self, path: Path) -> None:
        """Set `named_base` from the sitemap of a directory origin."""
        with contextlib.suppress(OSError, FileUnusable):
            body = await asyncio.to_thread(_read_start, path / "sitemap.xml")
            content = Content(self._front_page, body, None, None)
            self.named_base = (await self._loader.parse("sitemap", content, b"", None)).foreign_base

    def _record_location(self, headers: Headers) -> None:
        target = split_url(headers.get(b"location") or b"")
        if target is not None and target.host not in self._hosts:
            self.named_base = self.named_base or target.base

    async def is_login(self, front_page: FetchedPage) -> bool:
        """Whether the front page is a login form, or redirects to one. Raises FetchFailed."""
        tokens = await self._find_tokens(front_page.response)
        return tokens.has_password_field or bool(_LOGIN_PATH.search(front_page.url.target))

    async def list_pages(self, front_page: FetchedPage) -> Listing:
        """Return pages of the sitemap, or the front page's links if there is no sitemap.

        After a timeout or an unusable file, the listing is empty and has the problem `FAILED`.
        """
        with contextlib.suppress(TimeoutError, FileUnusable):
            async with asyncio.timeout(LISTING_TIMEOUT_S):
                return await self._list_pages(front_page)
        return Listing([], ListingProblem.FAILED)

    async def compare_pages(self, front_page: FetchedPage, urls: Sequence[Url]) -> Visits:
        """Compare the front page and a few of `urls`.

        Raises:
            FetchFailed: The front page could not be compared.
        """
        others = [url for url in urls if url.target not in (b"/", front_page.url.target)]
        results = await asyncio.gather(
            self._compare_in_time(self._front_page, front_page),
            *map(self._compare_in_time, _pick_pages(others)),
        )
        if isinstance(results[0], FailedComparison):
            raise FetchFailed(results[0].reason)
        pages = {each.url.target: each for each in results if isinstance(each, ComparedPage)}
        restricted = [each for each in results if isinstance(each, Url)]
        failed = [each for each in results if isinstance(each, FailedComparison)]
        return Visits(list(pages.values()), restricted, failed)

    # ------------------------------------------------------------- listing

    async def _list_pages(self, front_page: FetchedPage) -> Listing:
        url, response = front_page.url, front_page.response
        robots = await self._read_file(url._replace(target=b"/robots.txt"))
        if pages := await self._read_sitemaps(robots, url):
            return Listing(pages, has_sitemap=True)
        page = Content(url, bytes(response.body), response.headers.get(b"content-encoding"), None)
        arguments = (url.base + url.target, robots.body, robots.coding)
        links = _decode_pages(await self._loader.parse("links", page, *arguments))
        if self.named_base and "*" in self._rules.hosts[0]:
            return Listing(links)  # The node may serve the host that the sitemap names.
        return Listing(links, ListingProblem.NO_SITEMAP)

    async def _read_sitemaps(self, robots: Content, front_page: Url) -> list[Url]:
        """Return the first pages of a few files, because an index has one file for each type."""
        robots_base = b""
        if configured := self._rules.config.checks.sitemap:
            files = [self._loader.resolve(robots.url, configured.encode())]
        else:
            entries = await self._loader.parse("robots", robots, robots.url.base)
            named = _decode_sitemaps(entries)
            robots_base = entries.foreign_base
            usual = (b"/sitemap.xml", b"sitemap.xml")
            files = named or list(
                dict.fromkeys(self._loader.resolve(front_page, each) for each in usual)
            )
        pages: list[Url] = []
        for _ in range(_SITEMAPS_MAX):
            if not files:
                break
            content = await self._read_file(files.pop(0))
            with contextlib.suppress(FileUnusable):
                entries = await self._loader.parse("sitemap", content, robots.body, robots.coding)
                files += _decode_sitemaps(entries)
                pages += _decode_pages(entries)
                self.named_base = self.named_base or entries.foreign_base
        self.named_base = self.named_base or robots_base  # The file may be hosted elsewhere.
        return pages

    async def _read_file(self, url: Url) -> Content:
        """Return a file, which is empty if it is missing."""
        content = None
        with contextlib.suppress(FileUnusable):
            content = await self._loader.download(url)
        return content or Content(url, b"", None, None)

    async def _download(self, url: bytes, headers: Headers) -> FetchResult:
        try:
            response = await self._send(url, headers, PUBLIC_ADDRESS, DOWNLOAD_BYTES_MAX)
        except FetchFailed:
            return FetchResult()
        if response.status in REDIRECTS:
            self._record_location(response.headers)
        return FetchResult(
            outcome=FetchOutcome.DOWNLOADED,
            status=response.status,
            body_bytes=len(response.body),
            header_lines=response.headers.to_bytes(),
            body=bytes(response.body),
        )

    # ---------------------------------------------------------- comparison

    async def _compare_in_time(
        self, url: Url, first: FetchedPage | None = None
    ) -> ComparedPage | Url | FailedComparison | None:
        try:
            async with asyncio.timeout(COMPARISON_TIMEOUT_S):
                first = first or await self._follow_redirects(url, PUBLIC_ADDRESS)
                return await self._compare(url, first)
        except TimeoutError:
            reason = f"the origin did not complete the comparison within {COMPARISON_TIMEOUT_S} s"
            return FailedComparison(url, reason)
        except FetchFailed as error:
            return FailedComparison(url, str(error))

    async def _compare(self, url: Url, first: FetchedPage) -> ComparedPage | Url | None:
        """Return a comparison, the URL if it is restricted, or None if it is no page for anyone."""
        if first.response.status in _DENIALS:
            return url
        await asyncio.sleep(INTERVAL_S)
        second = await self._follow_redirects(url, PRIVATE_ADDRESS)
        if (first.response.status, first.is_html) != (second.response.status, second.is_html):
            return url
        if not first.is_html:
            return None
        if first.url != second.url:
            return url
        responses = (first.response, second.response)
        difference = Difference.NONE
        if place := await self._find_difference(*responses):
            difference = await self._explain_difference(first.url, *responses)
        dependencies: list[Dependency] = []
        if difference is not Difference.REQUEST:
            try:
                dependencies = await self._find_dependencies(first)
            except UnstablePage as error:
                difference = Difference.REQUEST
                place = str(error)
        has_token = (await self._find_tokens(first.response)).has_named_token
        has_personal_form = difference is Difference.REQUEST and await asyncio.to_thread(
            lambda: len(set(map(self._hash_fields, responses))) > 1
        )
        headers = [each.headers for each in responses]
        return ComparedPage(
            first.url, headers, difference, place, has_token, has_personal_form, dependencies
        )

    def _hash_fields(self, response: DirectResponse) -> int:
        coding = response.headers.get(b"content-encoding")
        page = decode_start(bytes(response.body), coding, PAGE_BYTES_MAX)
        return calls.hash_form_fields(page, self._rules.config.key.ignored_fields)

    async def _find_dependencies(self, page: FetchedPage) -> list[Dependency]:
        found = []
        for cached in filter(None, (page.permanent_redirect, page)):
            fetch = partial(self._revisit, cached.url)
            search = DependencySearch(cached.response, fetch, self._find_difference)
            found += await search.run(self._rules.config, page.url.base + b"/")
        return found

    async def _revisit(self, url: Url, headers: Headers) -> DirectResponse:
        # Apache's mod_evasive bans a client at its third request for one page in a second.
        await asyncio.sleep(INTERVAL_S / 2)
        return await self._visit(url, PUBLIC_ADDRESS, headers)

    async def _explain_difference(
        self, url: Url, first: DirectResponse, second: DirectResponse
    ) -> Difference:
        await asyncio.sleep(INTERVAL_S)
        # In this order, two workers that take turns do not look like an effect of the address.
        if await self._find_difference(second, await self._visit(url, PRIVATE_ADDRESS)):
            return Difference.REQUEST
        last = await self._visit(url, PUBLIC_ADDRESS)
        if not await self._find_difference(first, last):
            return Difference.ADDRESS
        # The first rendering can differ from all later ones, while it fills the origin's caches.
        return Difference.REQUEST if await self._find_difference(second, last) else Difference.NONE

    async def _find_difference(self, first: DirectResponse, second: DirectResponse) -> str:
        """Return where two responses differ in a way that is not harmless, or an empty string."""
        if first.status != second.status:
            return "the status"
        lines = _list_significant_headers(first) ^ _list_significant_headers(second)
        if lines:
            name, _ = min(lines)
            return f"the header `{name[:NAME_LENGTH_MAX].decode('latin-1').replace('`', '')}`"
        if first.body == second.body:
            return ""
        codings = [each.headers.get(b"content-encoding") for each in (first, second)]
        data = bytes(first.body + second.body)
        names = await self._parse("difference", data, len(first.body), codings, int(time.time()))
        if not names:
            return ""
        return f"`{_UNUSUAL_CHARACTER.sub('', str(names[0]))[-NAME_LENGTH_MAX:] or 'html'}`"

    async def _find_tokens(self, response: DirectResponse) -> PageTokens:
        coding = response.headers.get(b"content-encoding")
        return PageTokens(*await self._parse("tokens", bytes(response.body), coding))

    async def _parse(self, task: str, data: bytes, *arguments: object) -> Any:
        try:
            return await self._parser.run_task(task, data, *arguments)
        except (WorkerUnavailable, ValueError) as error:
            raise FetchFailed(f"a page could not be parsed: {error}") from error

    # ------------------------------------------------------------ requests

    async def _follow_redirects(self, url: Url, address: str) -> FetchedPage:
        response = await self._visit(url, address)
        redirect_count = 0
        permanent = None
        while response.status in REDIRECTS:
            if permanent is None and response.status in _PERMANENT_REDIRECTS:
                permanent = FetchedPage(url, response)
            if redirect_count == REDIRECTS_MAX:
                return FetchedPage(url, response, "the origin redirects too often")
            try:
                url = self._loader.resolve(url, response.headers.get(b"location") or b"")
            except FileUnusable as error:
                return FetchedPage(url, response, error.problem.detail.removesuffix("."))
            response = await self._visit(url, address)
            redirect_count += 1
        return FetchedPage(url, response, permanent_redirect=permanent)

    async def _visit(self, url: Url, address: str, extra: Headers = _NO_HEADERS) -> DirectResponse:
        """Request a page. Raises FetchFailed if the origin fails or is busy twice in a row."""
        headers = NAVIGATION_HEADERS.extend(extra)
        if b"user-agent" not in headers:
            headers = headers.append(b"User-Agent", _VISITOR_AGENT)
        send = partial(self._send, url.base + url.target, headers, address, PAGE_BYTES_MAX)
        response = await send()
        if _is_failure(response):
            await asyncio.sleep(INTERVAL_S)
            response = await send()
        if _is_failure(response):
            raise FetchFailed(f"the origin responded to a request with status {response.status}")
        if not response.is_complete:  # The two responses may have been cut at different points.
            del response.body[PAGE_BYTES_MAX // 2 :]
        return response

    async def _send(
        self, url: bytes, headers: Headers, address: str, bytes_max: int
    ) -> DirectResponse:
        """Send the request that the site's rules make of a client's. Raises FetchFailed."""
        info = make_anonymous_request(url)
        decision = self._rules.decide(info)
        members = self._settings.origin_sets[self._rules.find_route(info)].members
        member = next(filter(_is_application, members), None)
        if decision.response is not None or member is None:
            raise FetchFailed(f"a rule of the site responds to {url.decode()}")
        forwarded = [
            (b"Host", info.authority if member.keeps_host else member.origin.authority),
            (b"X-Forwarded-For", address.encode()),
            (b"X-Forwarded-Host", info.authority),
            (b"X-Forwarded-Proto", info.scheme),
        ]
        options = HeaderOptions(info.key, address, is_cached=True, lacks_proxy_headers=False)
        sent = Headers(calls.origin_headers(decision.evaluated, [*forwarded, *headers], options))
        target = self._rules.origin_target(info, is_cached=True)
        async with self._turn:
            await asyncio.sleep(INTERVAL_S / self._rules.config.checks.requests_per_s_max)
        try:
            request = serialize_request(b"GET", target, sent)
            return await send_directly(member.origin, request, bytes_max)
        except UpstreamError as error:
            raise FetchFailed(error.message) from error
        except OSError as error:
            text = f"the request to {member.origin.url} failed: {_describe_error(error)}"
            raise NoResponse(text) from error


def _is_failure(response: DirectResponse) -> bool:
    """Whether the status says nothing about the URL."""
    status = response.status
    return status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.TOO_MANY_REQUESTS


def _list_significant_headers(response: DirectResponse) -> set[tuple[bytes, bytes]]:
    lines = set()
    for name, value in response.headers:
        if not _HARMLESS_HEADER.fullmatch(name.lower()):
            lines.add((name.lower(), value))
        elif name.lower() != b"set-cookie" and (addresses := keep_addresses(value)):
            lines.add((name.lower(), addresses))
    return lines


def find_survey_s_max() -> float:
    """Return the time for the front page and the listing, however many base URLs are tried."""
    return FRONT_PAGE_TIMEOUT_S + LISTING_TIMEOUT_S


def _read_start(file: Path) -> bytes:
    if not file.is_file():
        return b""
    with file.open("rb") as stream:
        return stream.read(DOWNLOAD_BYTES_MAX)


def _is_application(member: OriginMember) -> bool:
    origin = member.origin
    return not member.is_shield and origin.directory is None and not origin.bucket.is_enabled


def _describe_error(error: OSError) -> str:
    if error.errno and not isinstance(error, ssl.SSLError | socket.gaierror):
        return os.strerror(error.errno).lower()  # asyncio replaces this text with the address.
    return error.strerror or str(error)


def _decode_sitemaps(entries: FileEntries) -> list[Url]:
    return [url for text, _ in entries.sitemaps if (url := split_url(text))]


def _decode_pages(entries: FileEntries) -> list[Url]:
    """Return the pages of the first block."""
    try:
        text = zlib.decompressobj().decompress(b"".join(entries.blocks[:1]), BLOCK_BYTES_MAX)
    except zlib.error:
        return []
    return [url for line in text.split(b"\n") if (url := split_url(line.partition(b" ")[2]))]


def _pick_pages(urls: Sequence[Url]) -> list[Url]:
    """Return a page that probably has a form, and others from all parts of the list."""
    count = PAGES_MAX - 1
    forms = [url for url in urls if _FORM_PATH.search(url.target)]
    spread = urls[:: max(1, len(urls) // count)]
    return list(dict.fromkeys([*forms[:1], *spread]))[:count]
