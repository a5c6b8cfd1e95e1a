"""Differential test of the fast and slow paths with random requests and responses.

Clients and the origin must see the same traffic on both paths, including on repeated requests.
"""

from __future__ import annotations

import random
import re
import time
from typing import TYPE_CHECKING

import pytest

from neuro.http.dates import format_date
from tests.nodes.edge import run_edge

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.nodes.edge import Edge, Origin, OriginRequest


NOW_S = int(time.time())
CASE_COUNT = 150
ATTEMPTS_MAX = 5
LAG_S = 0.02
"""Maximum lag of a coarse clock."""
DIRECTIVES = (
    *(b"max-age=9000", b"max-age=9000", b"max-age=0", b"s-maxage=9000", b"public", b"private"),
    *(b"no-store", b"no-cache", b'no-cache="X-Own"', b'private="X-Own"', b"must-revalidate"),
    *(b"stale-if-error=60", b"max-age=x", b"immutable", b"no-transform"),
)
TOLD = (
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
    (b"X-Original-URL", b"/admin"),
)
STATUSES = (b"200", b"200", b"200", b"200", b"203", b"301", b"302", b"403", b"404", b"410", b"500")


def draw_lines(dice: random.Random, choices: Sequence[Sequence[bytes]], most: int) -> list[bytes]:
    chosen = dice.sample(choices, dice.randint(0, most))
    return [name + b": " + dice.choice(values) for name, *values in chosen]


def without_times(lines: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    return [
        (name, b"" if name in (b"Date", b"Age") else re.sub(rb"ttl=-?\d+", b"", value))
        for name, value in lines
    ]


async def play(edge: Edge, origin: Origin, seed: int, attempt: int) -> list[object]:
    """Send three requests for one URL, and return everything that client and origin saw."""
    dice, target = random.Random(seed), b"/%d/%d" % (seed, attempt)
    status, told = dice.choice(STATUSES), draw_lines(dice, TOLD, 5)
    if directives := dice.sample(DIRECTIVES, dice.randrange(3)):
        told.append(b"Cache-Control: " + b", ".join(directives))
    seen: list[object] = []

    @origin.on(target)
    async def respond(request: OriginRequest) -> None:
        seen.append(request.lines)
        if request.get(b"if-none-match") == b'"1"' and status == b"200":
            await request.respond(b"", *told, status=b"304")
        else:
            await request.respond(b"body %d" % len(seen), *told, status=status)

    first = draw_lines(dice, REQUEST_HEADERS, 4)
    for requested in (first, draw_lines(dice, REQUEST_HEADERS, 3), first):
        reply = await edge.get(target, *requested)
        seen.append((requested, told, reply.status, without_times(reply.lines), reply.body))
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("start", [0, CASE_COUNT])
async def test_fast_and_slow_path_are_indistinguishable(origin: Origin, start: int) -> None:
    async with (
        run_edge(origin.url, fast_path=True) as fast,
        run_edge(origin.url, fast_path=False) as slow,
    ):
        for seed in range(start, start + CASE_COUNT):
            for attempt in range(1, ATTEMPTS_MAX + 1):
                began_s = int(time.time() - LAG_S)
                one, other = [await play(edge, origin, seed, attempt) for edge in (fast, slow)]
                # If the clock ticked in between, the object may have expired on only one path.
                if one == other or int(time.time()) == began_s or attempt == ATTEMPTS_MAX:
                    assert one == other, seed
                    break
        assert fast.count("fast_path_fetches") > CASE_COUNT
        assert slow.count("fast_path_fetches") == 0
