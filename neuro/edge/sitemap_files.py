"""Downloads robots.txt, sitemaps and feeds, and has the sandboxed worker parse them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple
from urllib.parse import urljoin

from neuro.abi.records import FetchOutcome
from neuro.edge.browser_headers import OWN_AGENT
from neuro.edge.parsing.references import URL_LENGTH_MAX
from neuro.edge.parsing.sitemap_listing import (
    SHOWN_LENGTH_MAX,
    SKIPPED_MAX,
    FileEntries,
    Url,
    split_url,
)
from neuro.engine.background_fetches import DOWNLOAD_BYTES_MAX, FetchResult
from neuro.engine.http.headers import Headers
from neuro.util.url_encoding import encode_url
from neuro.util.worker_process import WorkerUnavailable

if TYPE_CHECKING:
    from neuro.edge.parsing.parser import Parser

REDIRECTS_MAX: Final = 5
"""RFC 9309 section 2.3.1.2."""
_HEADERS: Final = Headers(
    ((b"User-Agent", OWN_AGENT), (b"Accept", b"*/*"), (b"Accept-Encoding", b"gzip"))
)
REDIRECTS: Final = (301, 302, 303, 307, 308)
_OVERLOADS: Final = (0, 408, 429, 502, 503, 504)

State = Literal["found", "missing", "truncated", "invalid", "foreign", "unavailable"]
Download = Callable[[bytes, Headers], Awaitable[FetchResult | None]]
"""Requests a URL from the origin. The result is None if the site's rules deny it."""


class Problem(NamedTuple):
    """Why a file cannot be used, or only in part. `detail` is a sentence for the operator."""

    state: State
    detail: str


class FileUnusable(Exception):
    """One file cannot be used. If `ends_read`, no further request should be sent."""

    def __init__(self, state: State, url: Url, reason: str, *, ends_read: bool = False) -> None:
        super().__init__(reason)
        self.problem = describe_problem(state, url, reason)
        self.ends_read = ends_read


class Content(NamedTuple):
    """A downloaded file. `url` is its location after redirects."""

    url: Url
    body: bytes
    coding: bytes | None
    etag: bytes | None
    last_modified: bytes | None = None


class FileLoader:
    """The requests and the worker's tasks for one site. Its methods raise `FileUnusable`."""

    def __init__(self, hosts: set[bytes], parser: Parser, download: Download) -> None:
        self.origin_s = 0.0
        """The total time to first byte of all requests."""
        self._hosts = hosts
        self._parser = parser
        self._download = download

    async def download(self, url: Url, etag: bytes | None = None) -> Content | None:
        """Follow redirects within the site. Returns None if `etag` is still current at `url`.

        Last-Modified is not used. It is often the date of the newest entry, which a removal does
        not advance.
        """
        headers = _HEADERS.extend(Headers([(b"If-None-Match", etag)])) if etag else _HEADERS
        for _ in range(REDIRECTS_MAX + 1):
            result = await self._download(url.base + url.target, headers)
            if result is None:
                reason = "is denied or redirected by the site's rules"
                raise FileUnusable("missing", url, reason)
            self.origin_s += result.first_byte_s
            if result.status == HTTPStatus.NOT_MODIFIED and headers is not _HEADERS:
                return None
            response = Headers.from_bytes(result.header_lines)
            if result.status not in REDIRECTS:
                _require_body(url, result)
                coding = response.get(b"content-encoding")
                validators = response.get(b"etag"), response.get(b"last-modified")
                return Content(url, result.body, coding, *validators)
            url = self.resolve(url, response.get(b"location") or b"")
            headers = _HEADERS
        raise FileUnusable("missing", url, "redirects too often")

    def resolve(self, url: Url, location: bytes) -> Url:
        """Return the absolute form of a location, which must be on one of the site's hosts."""
        try:
            joined = urljoin((url.base + url.target).decode(), location[:URL_LENGTH_MAX].decode())
            found = split_url(encode_url(joined).encode())
        except ValueError:
            found = None
        if found is None:
            raise FileUnusable("invalid", url, "leads to an invalid URL")
        if found.host not in self._hosts:
            reason = f"leads to {found.base.decode()}, which is not this site"
            raise FileUnusable("foreign", url, reason)
        return found

    async def parse(self, task: str, content: Content, *arguments: object) -> FileEntries:
        """Run a task of `neuro.edge.parsing.sitemap_listing`."""
        url, body, coding, *_ = content
        try:
            value = await self._parser.run_task(task, body, coding, [*self._hosts], *arguments)
            return decode_listing(value)
        except WorkerUnavailable as error:
            reason = f"was not read, because the parser worker {error}"
            raise FileUnusable("unavailable", url, reason, ends_read=True) from error
        except ValueError as error:
            if b"<html" in body[:URL_LENGTH_MAX].lower():
                raise FileUnusable("missing", url, "is an HTML page") from error
            raise FileUnusable("invalid", url, f"is invalid: {error}") from error


def describe_problem(state: State, url: Url, reason: str) -> Problem:
    """Return a problem whose sentence starts with a file's URL."""
    return Problem(state, f"{format_url(url)} {reason}.")


def format_url(url: Url) -> str:
    """Return a URL for a message."""
    return (url.base + url.target)[:SHOWN_LENGTH_MAX].decode()


def decode_listing(value: Any) -> FileEntries:
    """Validate the worker's result for one file. Raises ValueError."""
    match value:
        case [
            list(sitemaps),
            list(blocks),
            list(skipped),
            int(),
            bytes(base),
            bool(),
            int(),
            bytes(),
        ]:
            is_valid = (
                all(isinstance(each, bytes) for each in blocks)
                and all(_is_pair(each, bytes, int) for each in sitemaps)
                and all(_is_pair(each, str, str) for each in skipped)
                and (not base or split_url(base) is not None)
            )
            if is_valid:
                shown = [(_clean(url), _clean(reason)) for url, reason in skipped[:SKIPPED_MAX]]
                return FileEntries(*value)._replace(skipped=shown)
    raise ValueError("malformed result")


def _is_pair(value: Any, first: type, second: type) -> bool:
    return isinstance(value, list | tuple) and [*map(type, value)] == [first, second]


def _clean(text: str) -> str:
    return "".join(filter(str.isprintable, text[:SHOWN_LENGTH_MAX]))


def _require_body(url: Url, result: FetchResult) -> None:
    status = result.status
    reason = f"has status {status}" if status else "got no response from the origin"
    if status in _OVERLOADS or status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        raise FileUnusable("unavailable", url, reason, ends_read=status in _OVERLOADS)
    if status != HTTPStatus.OK:
        raise FileUnusable("missing", url, reason)
    if result.body_bytes > DOWNLOAD_BYTES_MAX:
        raise FileUnusable("truncated", url, f"is larger than {DOWNLOAD_BYTES_MAX >> 20} MiB")
    if result.outcome != FetchOutcome.DOWNLOADED:
        raise FileUnusable("unavailable", url, "was not received completely", ends_read=True)
