"""A lifetime that the origin states is a limit, with every recipe.

The origin's responses arrive with an `Age` that has used up their lifetime, so no test waits.
"""

from __future__ import annotations

import asyncio
import itertools
import re
import time
from email.utils import formatdate
from typing import TYPE_CHECKING

import pytest

from neuro.config.sites.recipes import RECIPES
from tests.features.learning.stale.edge_budget import trust_origin
from tests.support.checked_lists import publish_list
from tests.support.edge import DEADLINE_S, run_edge
from tests.support.site_toml import TEXT, read_site

if TYPE_CHECKING:
    from tests.support.edge import Edge, Reply
    from tests.support.scripted_origin import ScriptedOrigin

SCRIPT = b"Content-Type: text/javascript"
BINARY = b"Content-Type: application/octet-stream"
FILES = {
    b"/%d.js": SCRIPT,
    b"/static/%d.js": SCRIPT,
    b"/wp-content/%d.js": SCRIPT,
    b"/skins/%d.js": SCRIPT,
    b"/_next/static/%d.js": SCRIPT,
    b"/packs/%d.js": SCRIPT,
    b"/system/%d.png": b"Content-Type: image/png",
    b"/%d.ts": b"Content-Type: video/mp2t",
    b"/%d.json": b"Content-Type: application/json",
}
RESOURCES = FILES | {
    b"/%d": TEXT,
    b"/feed-%d": b"Content-Type: application/rss+xml",
    b"/%d.m3u8": b"Content-Type: application/vnd.apple.mpegurl",
    b"/pool/%d.deb": BINARY,
    b"/by-hash/SHA256/%d": BINARY,
}
"""A URL for each TTL rule and each header rule of the recipes."""
PAST = b"Expires: Sat, 01 Jan 2000 00:00:00 GMT"
OLD = b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT"
GHOST_DEFAULTS = (
    (b"Cache-Control: max-age=0",),
    (b"Cache-Control: public, max-age=0",),
    (PAST,),
    (b"Expires: -1",),
)
EXPIRED = (
    *GHOST_DEFAULTS,
    (b"Cache-Control: public, max-age=0, must-revalidate",),
    (b"Cache-Control: private, must-revalidate, max-age=0",),
    (b"Cache-Control: no-cache",),
    (b"Pragma: no-cache",),
    (b"CDN-Cache-Control: max-age=0",),
    (b"Cache-Control: max-age=10", b"Age: 11"),
    (b"Cache-Control: s-maxage=10", b"Age: 11"),
    (b"Cache-Control: max-age=700", b"Age: 701"),  # This is longer than the recipes' caps.
)
PREFETCH = (b"Sec-Purpose: prefetch", b'Sec-Speculation-Tags: "neurocache"')
OWN_BUDGET = 'stale = [{ outdated_max = "1/10" }]'


async def store(edge: Edge, path: bytes) -> Reply:
    """Publish a URL, request it until it is cached if it can be, and return the last response."""
    publish_list(edge, path)
    for _ in range(2):
        await edge.get(path)
    return await edge.get(path)


def read_ttl_s(reply: Reply) -> int:
    found = re.search(rb"; hit; ttl=(\d+)", reply.cache_status)
    return int(found[1]) if found else 0


@pytest.mark.parametrize("recipe", RECIPES)
async def test_response_after_the_stated_lifetime_is_the_origins(
    origin: ScriptedOrigin, recipe: str
) -> None:
    cases = enumerate(itertools.product(RESOURCES.items(), EXPIRED))
    async with run_edge(origin.url, rules=read_site(f'recipe = "{recipe}"')) as edge:
        trust_origin(edge)
        for number, ((pattern, media_type), lines) in cases:
            if recipe == "ghost" and pattern not in FILES and lines in GHOST_DEFAULTS:
                continue
            path = pattern % number
            origin.gives(path, b"old", media_type, OLD, *lines)
            reply = await store(edge, path)
            sent = dict(line.lower().split(b": ") for line in lines)
            assert reply.get(b"cache-control") == sent.get(b"cache-control"), (path, lines)
            origin.gives(path, b"new", media_type, OLD, *lines)
            assert (await edge.get(path)).body == b"new", (path, lines)
            origin.gives(path, b"", b"Retry-After: 60", status=b"503 Service Unavailable")
            assert (await edge.get(path)).status == 503, (path, lines)


@pytest.mark.parametrize("recipe", RECIPES)
async def test_no_cache_is_not_served_while_the_origin_is_down(
    origin: ScriptedOrigin, recipe: str
) -> None:
    async with run_edge(origin.url, rules=read_site(f'recipe = "{recipe}"')) as edge:
        for pattern, media_type in RESOURCES.items():
            origin.gives(pattern % 0, b"old", media_type, OLD, b"Cache-Control: no-cache")
            await store(edge, pattern % 0)
        await origin.stop()
        for pattern in RESOURCES:
            assert (await edge.get(pattern % 0)).status >= 500, pattern


@pytest.mark.parametrize("recipe", RECIPES)
async def test_file_without_a_lifetime_gets_the_heuristic_one_or_10_minutes(
    origin: ScriptedOrigin, recipe: str
) -> None:
    modified = b"Last-Modified: " + formatdate(time.time() - 600, usegmt=True).encode()
    async with run_edge(origin.url, rules=read_site(f'recipe = "{recipe}"')) as edge:
        for pattern, media_type in FILES.items():
            origin.gives(pattern % 0, b"file", media_type, modified)
            assert read_ttl_s(await store(edge, pattern % 0)) < 100, pattern
            origin.gives(pattern % 1, b"file", media_type)
            assert read_ttl_s(await store(edge, pattern % 1)) <= 600, pattern


@pytest.mark.parametrize(
    ("rules", "lines", "options"),
    [
        ("", (b"Age: 301",), {}),
        (OWN_BUDGET, (b"Cache-Control: max-age=10", b"Age: 11"), {}),
        ("", (b"Cache-Control: max-age=10", b"Age: 11"), {"outdated_one_in": 10}),
    ],
    ids=["TTL of the recipe", "budget of the site", "budget of the node"],
)
async def test_budget_extends_a_recipes_ttl_and_with_the_owners_consent_the_origins(
    origin: ScriptedOrigin, rules: str, lines: tuple[bytes, ...], options: dict[str, int]
) -> None:
    site = read_site(f'recipe = "website"\nchecks.origin_percent = 0\n{rules}')
    origin.gives(b"/", b"page", TEXT, OLD, *lines)
    async with run_edge(origin.url, rules=site, **options) as edge:
        trust_origin(edge)
        async with asyncio.timeout(DEADLINE_S):  # The engine ignores a decision that is late.
            while b"stale-by-budget" not in (await edge.get(b"/")).cache_status:
                pass


@pytest.mark.parametrize(
    ("rules", "lines", "status"),
    [
        ("", (b"Cache-Control: max-age=60",), 300),
        ("", (b"Cache-Control: max-age=600", b"Age: 400"), 300),
        ("", (b"Cache-Control: max-age=600",), 200),
        ("", (b"Cache-Control: max-age=60, stale-while-revalidate=600",), 200),
        ('recipe = "website"', (b"Cache-Control: max-age=60",), 300),
        ('recipe = "website"', (b"Age: 200",), 200),
        ('recipe = "nextjs"', (b"Cache-Control: max-age=610", b"Age: 400"), 300),
        (OWN_BUDGET, (b"Cache-Control: max-age=60",), 200),
        (
            'stale = [{ path = ["/news/*"], outdated_max = "1/10" }]',
            (b"Cache-Control: max-age=60",),
            300,
        ),
    ],
)
async def test_browser_prefetches_only_a_page_that_it_may_keep_for_5_minutes(
    origin: ScriptedOrigin, rules: str, lines: tuple[bytes, ...], status: int
) -> None:
    origin.gives(b"/", b"page", TEXT, *lines)
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        assert b"; hit" in (await store(edge, b"/")).cache_status
        assert (await edge.get(b"/", *PREFETCH)).status == status
