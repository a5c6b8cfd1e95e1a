"""Generated visits through every recipe, to an origin that echoes what it learns about a visitor.

The paths come from the recipe's own rules, so a new rule is tested without a change here. The
origin declares only static files public, so no visitor may get another one's value.
"""

from __future__ import annotations

import contextlib
import itertools
import re
from typing import TYPE_CHECKING, NamedTuple

import pytest

from neuro.config.sites.recipes import RECIPES
from tests.support.edge import run_edge
from tests.support.site_toml import TEXT, read_site

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.config.sites.conditions import RequestRule, ResponseRule
    from neuro.config.sites.schema import SiteConfig
    from tests.support.edge import Client
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

READER_ADDRESS = b"127.0.7.77"
PRIVATE = b"Cache-Control: private, must-revalidate, max-age=0"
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
    (b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT",),
    (PRIVATE, b"Vary: Cookie"),
    (b"Expires: Sat, 01 Jan 2000 00:00:00 GMT", OPTIONAL_COOKIE),
)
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
READER = Visitor(
    (b"User-Agent: secret-d", b"From: secret-e", b"Referer: https://example.org/secret-f"),
    is_reader=True,
)
STRANGER = Visitor(())


def make_tracked_visitor(site: SiteConfig) -> Visitor:
    """Return a visitor with a cookie from each built-in list, and those that `site` ignores."""
    names = ("ajs_user_id", "cookie_notice_accepted", "AWSALB", *site.key.ignored_cookies)
    cookies = "; ".join(f"{name.replace('*', 'x')}=secret-g" for name in names)
    return Visitor((f"Cookie: {cookies}".encode(),))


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
    """Return the body and the headers of a page that shows the visitor's details."""
    received = b"\n".join(b"%b: %b" % line for line in request.lines)
    if READER_ADDRESS in received or PRIVATE in lines:
        return received, TEXT, PRIVATE
    if lines in (BY_EXTENSION, BY_DIRECTORY):
        # This header declares the file public, so only a login makes the content personal.
        sent = [request.get(name) or b"" for name in (b"cookie", b"authorization")]
        return b" ".join(re.findall(rb"secret-[bc]", b" ".join(sent))), TEXT, *lines
    return request.get(b"cookie") or request.get(b"authorization") or b"", TEXT, *lines


async def visit(client: Client, target: bytes, visitor: Visitor) -> bytes:
    client.send(b"GET", target, visitor.lines)
    reply = await client.read()
    assert reply.status == 200, (target, reply)
    assert b"; hit" not in reply.cache_status or not reply.get(b"set-cookie"), (target, reply)
    return reply.body


@pytest.mark.parametrize("recipe", RECIPES)
async def test_no_visitor_gets_the_value_of_another(origin: ScriptedOrigin, recipe: str) -> None:
    site = read_site(f'recipe = "{recipe}"')
    headers_by_target: dict[bytes, tuple[bytes, ...]] = {}

    async def respond(request: OriginRequest) -> None:
        await request.respond(*make_echo(request, headers_by_target[request.target]))

    origin.default = respond
    visitors = (WITH_SESSION, WITH_CREDENTIALS, READER, make_tracked_visitor(site))
    serials = itertools.count()
    async with run_edge(origin.url, rules=site) as edge:
        reader = await edge.connect(local_addr=(READER_ADDRESS.decode(), 0))
        others = await edge.connect()
        with contextlib.closing(reader), contextlib.closing(others):
            for path, lines in list_cases(site):
                # Each visitor is once the first, whose response the cache would keep.
                for first in visitors:
                    target = b"%b?n=%d" % (path, next(serials))
                    headers_by_target[target] = lines
                    for visitor in (first, STRANGER):
                        body = await visit(reader if visitor.is_reader else others, target, visitor)
                        assert set(_SECRET.findall(body)) <= visitor.secrets, (target, lines, first)
        request_count = 2 * len(headers_by_target)
        # The WebDAV recipe revalidates every response.
        assert len(origin.requests) < request_count or recipe == "webdav", "nothing was cached"
