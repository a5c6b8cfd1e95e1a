"""Fetches a site's front page and a few listed pages from its origin, as two anonymous visitors.

The visitors have different addresses, and a second passes between their requests. A token that is
derived from the address or the time therefore shows as a difference. The sandboxed worker parses
all content.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import socket
import ssl
import zlib
from enum import Enum, auto
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.sites.recipe_detection import suggest_recipe
from neuro.edge.browser_headers import NAVIGATION_HEADERS, OWN_AGENT
from neuro.edge.origins.client import serialize_request
from neuro.edge.origins.direct_request import DirectResponse, send_directly
from neuro.edge.parsing.page_tokens import PAGE_BYTES_MAX, PageTokens
from neuro.edge.parsing.sitemap_listing import BLOCK_BYTES_MAX, FileEntries, Url, split_url
from neuro.edge.sitemap_files import REDIRECTS, REDIRECTS_MAX, Content, FileLoader, FileUnusable
from neuro.engine.background_fetches import DOWNLOAD_BYTES_MAX, FetchOutcome, FetchResult
from neuro.engine.http.headers import Headers
from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS, make_anonymous_request
from neuro.errors import UpstreamError
from neuro.features.advice.samples import classify_type, is_private
from neuro.util.worker_process import WorkerUnavailable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.edge.parsing.parser import Parser
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.engine.settings import OriginMember, SiteSettings

PAGES_MAX: Final = 6
"""Including the front page. A browser opens as many connections."""
FRONT_PAGE_TIMEOUT_S: Final = 10
LISTING_TIMEOUT_S: Final = 4
COMPARISON_TIMEOUT_S: Final = 11
"""The three phases together take less than the 30 s for which the dashboard waits."""
INTERVAL_S: Final = 1.0
"""Between the two visitors, so that a timestamp in seconds differs."""
_SITEMAPS_MAX: Final = 3
_OTHER_ADDRESS: Final = "192.88.99.200"
"""Unassigned, like `ANONYMOUS_ADDRESS`."""
_FORM_PATH: Final = re.compile(rb"[ck]onta[ck]t|log-?in|sign-?in|register|subscribe", re.IGNORECASE)


class Difference(Enum):
    """What the content of a page depends on."""

    NONE = auto()
    TIME = auto()
    """It also changes for the same visitor."""
    ADDRESS = auto()


class ComparedPage(NamedTuple):
    """An HTML page with status 200."""

    url: Url
    responses: Sequence[Headers]
    """The headers that each visitor has received."""
    difference: Difference
    has_token: bool

    @property
    def is_personal(self) -> bool:
        """Whether one visitor's copy may be wrong or secret for another, if it is cached."""
        # A rule that overrides `private` keeps the visitor's address from the origin.
        depends_on_address = self.difference is Difference.ADDRESS
        return self.has_token or (depends_on_address and not all(map(is_private, self.responses)))


class FetchedPage(NamedTuple):
    """The first visitor's response for a URL, after redirects within the site."""

    url: Url
    response: DirectResponse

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


class FetchFailed(Exception):
    """A page cannot be tested. The message is a clause for the operator."""


class NoResponse(FetchFailed):
    """The origin is down, or its address is wrong."""


class PageFetcher:
    """The requests of one site test."""

    def __init__(self, settings: SiteSettings, rules: SiteRules, parser: Parser) -> None:
        self._settings = settings
        self._rules = rules
        self._parser = parser
        origin = settings.list_origins()[0]
        host = rules.hosts[0]
        authority = origin.authority if host == "*" else host.replace("*", "www").encode()
        base = (b"https://" if settings.redirects_to_https else b"http://") + authority
        self._front_page = split_url(base) or Url(base, authority, b"/")
        # An origin that does not get the site's host name uses its own in links.
        hosts = {self._front_page.host, origin.host.encode(), *map(str.encode, rules.hosts)}
        self._loader = FileLoader(hosts, parser, self._download)

    async def fetch_front_page(self) -> FetchedPage:
        """Return the response for `/`. Raises FetchFailed."""
        try:
            async with asyncio.timeout(FRONT_PAGE_TIMEOUT_S):
                return await self._follow_redirects(self._front_page)
        except TimeoutError:
            text = f"the origin did not respond within {FRONT_PAGE_TIMEOUT_S} s"
            raise NoResponse(text) from None

    async def list_pages(self, front_page: FetchedPage) -> Listing:
        """Return pages of the sitemap, or the front page's links if there is no sitemap.

        After a timeout or an unusable file, the listing is empty and has the problem `FAILED`.
        """
        # Parse a page only to start the parser's process, which must not count toward the timeout.
        with contextlib.suppress(FetchFailed):
            await self._find_tokens(front_page.response)
        with contextlib.suppress(TimeoutError, FileUnusable):
            async with asyncio.timeout(LISTING_TIMEOUT_S):
                return await self._list_pages(front_page)
        return Listing([], ListingProblem.FAILED)

    async def compare_pages(
        self, front_page: FetchedPage, urls: Sequence[Url]
    ) -> list[ComparedPage]:
        """Compare the front page and a few of `urls`. Those that fail or are too slow are omitted.

        Raises:
            FetchFailed: No page could be compared.
        """
        others = [url for url in urls if url.target not in (b"/", front_page.url.target)]
        results = await asyncio.gather(
            self._compare_in_time(front_page), *map(self._compare_in_time, _pick_pages(others))
        )
        pages = {each.url.target: each for each in results if isinstance(each, ComparedPage)}
        if not pages:
            raise FetchFailed(results[0])
        return list(pages.values())

    # ------------------------------------------------------------- listing

    async def _list_pages(self, front_page: FetchedPage) -> Listing:
        url, response = front_page
        robots = await self._read_file(url._replace(target=b"/robots.txt"))
        if pages := await self._read_sitemaps(robots, url):
            return Listing(pages)
        page = Content(url, bytes(response.body), response.headers.get(b"content-encoding"), None)
        arguments = (url.base + url.target, robots.body, robots.coding)
        links = _decode_pages(await self._loader.parse("links", page, *arguments))
        if "*" in self._rules.hosts[0]:
            return Listing(links)  # The sitemap may list a name that only the visitors will show.
        return Listing(links, ListingProblem.NO_SITEMAP)

    async def _read_sitemaps(self, robots: Content, front_page: Url) -> list[Url]:
        """Return the first pages of a few files, because an index has one file for each type."""
        if configured := self._rules.config.checks.sitemap:
            files = [self._loader.resolve(robots.url, configured.encode())]
        else:
            named = _decode_sitemaps(await self._loader.parse("robots", robots, robots.url.base))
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
        return pages

    async def _read_file(self, url: Url) -> Content:
        """Return a file, which is empty if it is missing."""
        content = None
        with contextlib.suppress(FileUnusable):
            content = await self._loader.download(url)
        return content or Content(url, b"", None, None)

    async def _download(self, url: bytes, headers: Headers) -> FetchResult:
        try:
            response = await self._send(url, headers, ANONYMOUS_ADDRESS, DOWNLOAD_BYTES_MAX)
        except FetchFailed:
            return FetchResult()
        return FetchResult(
            outcome=FetchOutcome.DOWNLOADED,
            status=response.status,
            body_bytes=len(response.body),
            header_lines=response.headers.to_bytes(),
            body=bytes(response.body),
        )

    # ---------------------------------------------------------- comparison

    async def _compare_in_time(self, page: FetchedPage | Url) -> ComparedPage | str:
        """Return a comparison, or the reason why there is none."""
        try:
            async with asyncio.timeout(COMPARISON_TIMEOUT_S):
                if isinstance(page, Url):
                    page = await self._follow_redirects(page)
                return await self._compare(page)
        except TimeoutError:
            return f"the origin did not repeat a page within {COMPARISON_TIMEOUT_S} s"
        except FetchFailed as error:
            return str(error)

    async def _compare(self, page: FetchedPage) -> ComparedPage:
        if not page.is_html:
            raise FetchFailed("the response is not an HTML page")
        url, first = page
        await asyncio.sleep(INTERVAL_S)
        second = await self._visit(url, _OTHER_ADDRESS)
        if second.status != HTTPStatus.OK:
            raise FetchFailed(f"the origin responded to a second request with {second.status}")
        tokens = await self._find_tokens(first)
        difference = await self._find_difference(url, first, second)
        has_token = tokens.has_named_token
        if difference is not Difference.NONE and await self._find_tokens(second) != tokens:
            has_token = True
        return ComparedPage(url, (first.headers, second.headers), difference, has_token)

    async def _find_difference(
        self, url: Url, first: DirectResponse, second: DirectResponse
    ) -> Difference:
        if first.body == second.body:
            return Difference.NONE
        # In this order, two workers that take turns do not look like an effect of the address.
        for address, earlier in ((_OTHER_ADDRESS, second), (ANONYMOUS_ADDRESS, first)):
            if (await self._visit(url, address)).body != earlier.body:
                return Difference.TIME
        return Difference.ADDRESS

    async def _find_tokens(self, response: DirectResponse) -> PageTokens:
        coding = response.headers.get(b"content-encoding")
        try:
            return PageTokens(*await self._parser.run_task("tokens", bytes(response.body), coding))
        except (WorkerUnavailable, ValueError, TypeError) as error:
            raise FetchFailed(f"a page could not be parsed: {error}") from error

    # ------------------------------------------------------------ requests

    async def _follow_redirects(self, url: Url) -> FetchedPage:
        for _ in range(REDIRECTS_MAX + 1):
            response = await self._visit(url, ANONYMOUS_ADDRESS)
            if response.status not in REDIRECTS:
                return FetchedPage(url, response)
            try:
                url = self._loader.resolve(url, response.headers.get(b"location") or b"")
            except FileUnusable as error:
                raise FetchFailed(error.problem.detail.removesuffix(".")) from error
        raise FetchFailed("the origin redirects too often")

    async def _visit(self, url: Url, address: str) -> DirectResponse:
        headers = NAVIGATION_HEADERS.append(b"User-Agent", OWN_AGENT)
        response = await self._send(url.base + url.target, headers, address, PAGE_BYTES_MAX)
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
        options = (info.key, address.encode(), True, False)
        sent = decision.call("origin_headers", Headers(forwarded).extend(headers), options)
        target = self._rules.origin_target(info, is_cached=True)
        try:
            request = serialize_request(b"GET", target, sent)
            return await send_directly(member.origin, request, bytes_max)
        except UpstreamError as error:
            raise FetchFailed(error.message) from error
        except OSError as error:
            text = f"the request to {member.origin.url} failed: {_describe_error(error)}"
            raise NoResponse(text) from error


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
