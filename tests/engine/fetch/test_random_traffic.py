"""Random requests and responses under several sets of site rules."""

from __future__ import annotations

import random
import time
from typing import TYPE_CHECKING

import pytest

from neuro.config.sites.recipes import RECIPES
from neuro.engine.http.dates import format_date
from tests.engine.fetch.invariants import Case, check_cases

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.support.scripted_origin import ScriptedOrigin


NOW_S = int(time.time())
CASE_COUNT = 300
DIRECTIVES = (
    *(b"max-age=9000", b"max-age=9000", b"max-age=0", b"s-maxage=9000", b"public", b"private"),
    *(b"no-store", b"no-cache", b'no-cache="X-Own"', b'private="X-Own"', b"must-revalidate"),
    *(b"stale-if-error=60", b"max-age=x", b"immutable", b"no-transform"),
)
RESPONSE_HEADERS = (
    (b"ETag", b'"1"', b'W/"1"', b"bare"),
    (b"Last-Modified", format_date(NOW_S - 900_000), format_date(NOW_S + 9_000), b"never"),
    (b"Expires", format_date(NOW_S + 9_000), format_date(NOW_S - 9_000), b"0"),
    (b"Date", format_date(NOW_S), format_date(NOW_S - 100_000), b"today"),
    (b"Age", b"0", b"100", b"99999", b"-1"),
    (b"Vary", b"Accept-Encoding", b"Accept-Language", b"Cookie", b"*", b"Origin, Accept"),
    (b"Content-Type", b"image/png", b"text/html", b"application/octet-stream"),
    (b"Set-Cookie", b"session=1"),
    (b"CDN-Cache-Control", b"max-age=9000", b"no-store"),
    (b"Connection", b"keep-alive", b"X-Own"),
    (b"Access-Control-Allow-Origin", b"*", b"https://a.example"),
    (b"Pragma", b"no-cache"),
    (b"Surrogate-Key", b"a b"),
    (b"Surrogate-Control", b"max-age=9000"),
    (b"X-Own", b"1", b""),
)
REQUEST_HEADERS = (
    (b"Accept", b"*/*", b"text/html", b"application/json"),
    (b"Accept-Encoding", b"gzip", b"br, gzip, zstd", b"identity"),
    (b"Accept-Language", b"de", b"en-US,en;q=0.9"),
    (b"Cookie", b"_ga=1", b"session=2; _ga=1"),
    (b"Authorization", b"Basic eDp5"),
    (b"If-None-Match", b'"1"', b'"2"', b"*", b'"2"\r\nIf-None-Match: *'),
    (b"Cache-Control", b"no-cache", b"max-age=0", b"no-store"),
    (b"Origin", b"https://a.example"),
    (b"X-Forwarded-Host", b"evil.example"),
    (b"X-Api-Key", b"1"),
    (b"Via", b"1.1 google"),
    (b"X-Original-URL", b"/admin"),
)
STATUSES = (b"200", b"200", b"200", b"200", b"203", b"301", b"302", b"403", b"404", b"410", b"500")
SITES = {
    "plain": "",
    "wordpress": RECIPES["wordpress"].rules,
    "django": RECIPES["django"].rules,
    "no-credentials": 'request_headers = [{ remove = ["Authorization", "Cookie"] }]',
    "edits": """
        x_cache = true
        cache.set_cookie = "strip"
        key = { cookies = ["session"], device = true }
        cors.origins = ["https://a.example"]
        ttl = [{ ttl = "1h", mode = "override" }]
        rewrite = [{ path = "/*", to = "/$1?rewritten" }]
        request_headers = [{ remove = ["Accept-Language"], set = { X-Secret = "1" } }]
    """,
}


def draw_lines(dice: random.Random, choices: Sequence[Sequence[bytes]], most: int) -> list[bytes]:
    chosen = dice.sample(choices, dice.randint(0, most))
    return [name + b": " + dice.choice(values) for name, *values in chosen]


def draw_case(dice: random.Random) -> Case:
    response = draw_lines(dice, RESPONSE_HEADERS, 7)
    if directives := dice.sample(DIRECTIVES, dice.randrange(3)):
        response.append(b"Cache-Control: " + b", ".join(directives))
    first, second = draw_lines(dice, REQUEST_HEADERS, 4), draw_lines(dice, REQUEST_HEADERS, 3)
    return Case(dice.choice(STATUSES), response, [first, second, first])


@pytest.mark.slow
@pytest.mark.parametrize("site", SITES)
async def test_random_traffic_is_served_intact(origin: ScriptedOrigin, site: str) -> None:
    cases = [draw_case(random.Random(f"{site} {seed}")) for seed in range(CASE_COUNT)]
    await check_cases(origin, cases, SITES[site])
