"""Generated visits through every recipe, to an origin that echoes what it learns about a visitor.

The paths come from the recipe's own rules, and the headers from the engine's lists, so a new rule
or header is tested without a change here. No visitor may get another one's value, with two
exceptions. The origin may declare a response public. And the site test rejects a site whose pages
show the visitor's address or issue an identity, so no page here does either without `private`.
"""

from __future__ import annotations

import contextlib
import itertools
import mimetypes
import re
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import pytest

from neuro.config.sites.recipes import RECIPES
from tests.support.checked_lists import publish_list
from tests.support.edge import run_edge
from tests.support.site_toml import FRESH, MEDIAWIKI_WITH_RULE, TEXT, read_site

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Sequence

    from neuro.config.sites.conditions import RequestRule, ResponseRule
    from neuro.config.sites.schema import SiteConfig
    from tests.support.edge import Client, Reply
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

READER_ADDRESS = b"127.0.7.77"
PRIVATE = b"Cache-Control: private, must-revalidate, max-age=0"
MODIFIED = b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT"
OPTIONAL_COOKIE = b"Set-Cookie: _fbp=1"
SUFFIXES = (b"/x.css", b"/x.woff2", b"/x.js")
BY_EXTENSION = (b"Cache-Control: public, max-age=604800",)
BY_DIRECTORY = (b"Cache-Control: max-age=604800",)
"""What a web server adds for the path of a static file, whichever script has responded."""
CACHING_HEADERS = (
    (),
    (b"Cache-Control: max-age=0", b"Vary: Cookie"),
    (b"Cache-Control: public, max-age=0",),
    (b"Cache-Control: no-cache", b'ETag: "1"'),
    (MODIFIED,),
    (PRIVATE, b"Vary: Cookie"),
    (b"Expires: Sat, 01 Jan 2000 00:00:00 GMT", OPTIONAL_COOKIE),
)
API_TYPES = (
    *(b"application/json", b"application/JSON; charset=UTF-8", b"application/ld+json"),
    *(b"application/activity+json", b"application/x-ndjson", b"application/xml", b"text/xml"),
    *(b"text/plain", b"text/csv", b"application/x-protobuf", b"application/vnd.unknown", b""),
)
FILE_TYPES = (
    *(b"text/css", b"text/javascript", b"image/png", b"font/woff2", b"video/mp4"),
    *(b"application/pdf", b"application/octet-stream"),
)
OTHER_TYPES = (
    *(b"text/html", b"application/xhtml+xml", b"application/rss+xml", b"text/x-component"),
    *FILE_TYPES,
)
FILE_RECIPES = ("mastodon", "mirror", "registry", "video")
"""These name the paths of their files, whose types they cannot know."""
HEADERS_PER_VISIT = 12
LINKING_PAGE = b"/links/"
_MIME_TYPES = mimetypes.MimeTypes()
_SECRET = re.compile(rb"secret-\w+|" + re.escape(READER_ADDRESS))


class Visitor(NamedTuple):
    lines: tuple[bytes, ...]
    is_reader: bool = False
    """Whether the visitor has `READER_ADDRESS`, for which the origin sends `private`."""

    @property
    def secrets(self) -> set[bytes]:
        address = {READER_ADDRESS} if self.is_reader else set()
        return address.union(*map(_SECRET.findall, self.lines))


WITH_SESSION = Visitor((b"Cookie: _ga=secret-a; session=secret-b",))
WITH_CREDENTIALS = Visitor((b"Authorization: Bearer secret-c",))
BROWSER = Visitor(
    (b"User-Agent: secret-d", b"Accept-Language: secret-e", b"Referer: https://a.example/secret-f")
)
READER = BROWSER._replace(is_reader=True)
WITHOUT_HEADERS = Visitor(())


def make_tracked_visitor(site: SiteConfig) -> Visitor:
    """Return a visitor with a cookie from each built-in list, and those that `site` ignores."""
    names = ("ajs_user_id", "cookie_notice_accepted", "AWSALB", *site.key.ignored_cookies)
    cookies = "; ".join(f"{name.replace('*', 'x')}=secret-g" for name in names)
    return Visitor((*BROWSER.lines, f"Cookie: {cookies}".encode()))


def list_header_lines() -> list[bytes]:
    """Return a line with a secret for each header that the engine knows, and for unknown ones."""
    source = Path(__file__).parents[3] / "zig/src/http/proxying/header_classes.zig"
    words = b" ".join(re.findall(rb"^ +\\\\(.*)", source.read_bytes(), re.MULTILINE)).split()
    names = [word + b"x" if word.endswith(b"-") else word for word in words]
    names += [b"x-unknown", b"cart-token", b"x_forwarded_for", b"hx-request", b"rsc"]
    # The engine rejects a request with text in one of these.
    framing = (b"content-length", b"expect", b"host", b"transfer-encoding")
    return [name + b": secret-h" for name in dict.fromkeys(names) if name not in framing]


def make_path(pattern: str) -> bytes:
    return b"/" + pattern.replace("*", "a").lstrip("/").encode()


def list_paths(site: SiteConfig) -> list[bytes]:
    """Return a page, and a path for the first and the last pattern of each path condition."""
    patterns = {"/account.php"}
    rules: list[RequestRule | ResponseRule] = [*site.bypass, *site.request_headers]
    rules += [*site.ttl, *site.response_headers]
    for rule in rules:
        for conditions in (rule, *rule.unless):
            patterns.update(conditions.path[:1], conditions.path[-1:])
    return sorted(set(map(make_path, patterns)))


def list_cases(site: SiteConfig) -> Iterator[tuple[bytes, tuple[bytes, ...]]]:
    """Yield paths with the caching headers that the origin sends for them."""
    for path in list_paths(site):
        yield from ((path, lines) for lines in CACHING_HEADERS)
        for suffix in SUFFIXES:
            yield path + suffix, ()
            yield path + suffix, BY_EXTENSION
    for rule in site.bypass:
        if not rule.signed_in:
            continue
        for exception in rule.unless:
            yield from ((make_path(pattern), BY_DIRECTORY) for pattern in exception.path)


def make_echo(request: OriginRequest, lines: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Return the body and the headers of a response that shows the visitor's details."""
    received = b"\n".join(b"%b: %b" % line for line in request.lines)
    typed = lines if any(line.startswith(b"Content-Type") for line in lines) else (TEXT, *lines)
    if READER_ADDRESS in received:
        return received, TEXT, PRIVATE
    if lines in (BY_EXTENSION, BY_DIRECTORY):
        # This header declares the file public, so only a login makes the content personal.
        return b" ".join(re.findall(rb"secret-[bc]", received)), *typed
    return received, *typed


class Visits:
    """An edge with a recipe, in front of an origin that echoes each request."""

    def __init__(self, origin: ScriptedOrigin, reader: Client, others: Client) -> None:
        self._reader = reader
        self._others = others
        self._headers_by_target: dict[bytes, tuple[bytes, ...]] = {}
        self._serials = itertools.count()
        self.hit_count = 0
        origin.default = self._respond

    async def _respond(self, request: OriginRequest) -> None:
        if request.target.startswith(LINKING_PAGE):
            target = bytes.fromhex(request.target.removeprefix(LINKING_PAGE).decode())
            await request.respond(b'<a href="%b">' % target, TEXT, FRESH)
            return
        await request.respond(*make_echo(request, self._headers_by_target[request.target]))

    async def add_url(self, path: bytes, lines: tuple[bytes, ...]) -> bytes:
        """Return a new target for which the origin sends these headers, and link to it."""
        target = b"%b?n=%d" % (path, next(self._serials))
        self._headers_by_target[target] = lines
        await self.request(LINKING_PAGE + target.hex().encode(), WITHOUT_HEADERS)
        return target

    async def request(self, target: bytes, visitor: Visitor, method: bytes = b"GET") -> Reply:
        client = self._reader if visitor.is_reader else self._others
        client.send(method, target, visitor.lines)
        return await client.read()

    async def check(self, target: bytes, first: Visitor) -> bool:
        """Let `first` and another client request a URL, and return whether they share it."""
        is_shared = False
        # The first request is complete. The second is reduced, and stores the copy.
        for visitor in (first, first, WITHOUT_HEADERS):
            reply = await self.request(target, visitor)
            case = (target, self._headers_by_target[target], first, reply)
            assert reply.status == 200 or visitor is first, case
            assert set(_SECRET.findall(reply.body)) <= visitor.secrets, case
            is_shared = bool(re.search(b"hit|collapsed", reply.cache_status))
            assert not is_shared or not reply.get(b"set-cookie"), case
        self.hit_count += is_shared
        return is_shared

    async def check_new_and_known_url(
        self, path: bytes, lines: tuple[bytes, ...], first: Visitor
    ) -> bool:
        """Like `check` for a new URL, and again after a POST has removed its cached response."""
        target = await self.add_url(path, lines)
        if not await self.check(target, first):
            return False
        await self.request(target, WITHOUT_HEADERS, b"POST")
        await self.check(target, first)
        return True


@contextlib.asynccontextmanager
async def open_visits(origin: ScriptedOrigin, site: SiteConfig) -> AsyncIterator[Visits]:
    async with run_edge(origin.url, rules=site) as edge:
        publish_list(edge)
        reader = await edge.connect(local_addr=(READER_ADDRESS.decode(), 0))
        others = await edge.connect()
        with contextlib.closing(reader), contextlib.closing(others):
            yield Visits(origin, reader, others)


@pytest.mark.parametrize("recipe", RECIPES)
async def test_no_visitor_gets_the_value_of_another(origin: ScriptedOrigin, recipe: str) -> None:
    site = read_site(f'recipe = "{recipe}"')
    visitors = (WITH_SESSION, WITH_CREDENTIALS, READER, make_tracked_visitor(site))
    async with open_visits(origin, site) as visits:
        for path, lines in list_cases(site):
            # Without a TTL rule, Last-Modified allows any cache to share a response (RFC 9111).
            if MODIFIED in lines and not site.ttl:
                continue
            # Each visitor is once the first, whose response the cache would keep.
            for first in visitors:
                await visits.check_new_and_known_url(path, lines, first)
        assert visits.hit_count or recipe in ("registry", "webdav"), "nothing was cached"


async def check_headers(
    visits: Visits, path: bytes, lines: tuple[bytes, ...], sent: Sequence[bytes]
) -> None:
    """Try request headers together. If one prevents caching, and so hides the others, split them."""
    is_shared = await visits.check_new_and_known_url(path, lines, Visitor(tuple(sent)))
    if not is_shared and len(sent) > 1:
        await check_headers(visits, path, lines, sent[: len(sent) // 2])
        await check_headers(visits, path, lines, sent[len(sent) // 2 :])


@pytest.mark.parametrize("recipe", sorted(set(RECIPES) - {"registry", "webdav"}))
async def test_no_request_header_and_no_content_type_leaks_a_value(
    origin: ScriptedOrigin, recipe: str
) -> None:
    site = read_site(MEDIAWIKI_WITH_RULE if recipe == "mediawiki" else f'recipe = "{recipe}"')
    async with open_visits(origin, site) as visits:
        shared = []
        for path, media_type in itertools.product(list_paths(site), (*OTHER_TYPES, *API_TYPES[:1])):
            caching = (PRIVATE,) if recipe == "mediawiki" else (b"Cache-Control: max-age=0",)
            for lines in ((), caching if media_type == b"text/html" else (MODIFIED,)):
                has_file_name = re.search(rb"\.(?!php)\w+$", path) and b"html" not in media_type
                if MODIFIED in lines and (media_type in FILE_TYPES or has_file_name):
                    continue  # Any cache may share such a file (RFC 9111 section 4.2.2).
                typed = (b"Content-Type: " + media_type, *lines)
                if await visits.check_new_and_known_url(path, typed, BROWSER):
                    shared.append((path, typed))
        assert shared, "nothing was cached"
        sent = list_header_lines()
        starts = range(0, len(sent), HEADERS_PER_VISIT)
        for start, (path, typed) in zip(starts, itertools.cycle(shared)):
            await check_headers(visits, path, typed, sent[start : start + HEADERS_PER_VISIT])


def is_file_of_recipe(recipe: str, path: bytes, media_type: bytes) -> bool:
    """Whether a response with the type of an API is a static file nevertheless."""
    type_of_extension = _MIME_TYPES.guess_type(path.decode())[0]
    if type_of_extension and media_type.lower().startswith(type_of_extension.encode()):
        return True
    if recipe == "bucket" and (type_of_extension or not media_type):
        return True
    is_named = path != b"/account.php" and not path.startswith(b"/api/")
    return recipe in FILE_RECIPES and is_named


@pytest.mark.parametrize("recipe", RECIPES)
async def test_identity_that_an_api_issues_is_not_shared(
    origin: ScriptedOrigin, recipe: str
) -> None:
    site = read_site(f'recipe = "{recipe}"')
    serials = itertools.count()
    headers_by_target: dict[bytes, tuple[bytes, ...]] = {}

    async def respond(request: OriginRequest) -> None:
        identity = b"identity-%d" % next(serials)
        issued = (b"Cart-Token: " + identity, b"Link: </cart;jsessionid=%b>; rel=self" % identity)
        await request.respond(identity, *issued, *headers_by_target[request.target])

    origin.default = respond
    paths = [*list_paths(site), b"/api/cart"]
    types = itertools.cycle(API_TYPES)
    async with run_edge(origin.url, rules=site) as edge:
        with contextlib.closing(await edge.connect()) as client:
            for path, lines in itertools.product(paths, CACHING_HEADERS):
                # A rotation gives each type to each kind of caching header, with few requests.
                for media_type in API_TYPES if path == b"/api/cart" else (next(types),):
                    if is_file_of_recipe(recipe, path, media_type):
                        continue
                    if MODIFIED in lines and recipe == "bucket":
                        continue  # Every object in a bucket has this header.
                    target = b"%b?n=%d" % (path, next(serials))
                    typed = (b"Content-Type: " + media_type,) if media_type else ()
                    headers_by_target[target] = (*typed, *lines)
                    identities: list[str] = []
                    for visitor in (BROWSER, WITHOUT_HEADERS, BROWSER):
                        client.send(b"GET", target, visitor.lines)
                        reply = await client.read()
                        identities += set(re.findall(r"identity-\d+", repr(reply)))
                    assert len(set(identities)) == len(identities) == 3, (path, media_type, lines)
