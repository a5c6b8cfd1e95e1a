"""Requests and responses with odd headers."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING

import pytest

from neuro.abi import topics
from tests.engine.fetch.invariants import Case, check_cases
from tests.support.edge import run_edge
from tests.support.site_toml import read_site

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from tests.support.scripted_origin import ScriptedOrigin

CASE_COUNT = 300
RESPONSE_DELIMITERS_MAX = 512
TTL_RULE = '[[site.ttl]]\nttl = "1h"\nmode = "cap"'
MODIFIED = b"Sun, 06 Nov 1994 08:49:59 GMT"
DATES = (
    *(MODIFIED, MODIFIED.lower(), MODIFIED + b"; length=4", b"Sun, 06 Nov 1994 08:49:60 GMT"),
    *(b"Sunday, 06-Nov-94 08:49:59 GMT", b"Sun Nov  6 08:49:59 1994", b"0", b""),
    *(b"Thursday, 31-Dec-76 23:59:59 GMT", b"Sun, 06 Nov 1994 08:50:00 GMT"),
    *(b"Thu, 01 Jan 1970 00:00:00 GMT", b"Wed, 31 Dec 1969 23:59:59 GMT"),
    *(b"Wed, 01 Jan 2200 00:00:00 GMT", b"Fri, 31 Dec 9999 23:59:59 GMT"),
)
PUNCTUATION = (b",", b", ", b";", b" ", b"\t", b'"', b"\\", b"=", b"*", b"\xe9", b"x")
WEIGHTS = (b";q=0", b";q=0.50", b";Q=1.0", b"; q=2", b";q=", b";q=0.")
REQUEST_PARTS = {
    b"If-None-Match": (b'"abc"', b'"abc"', b'W/"abc"', b'w/"abc"', b'"other"', b"*", b"W/"),
    b"If-Modified-Since": DATES,
    b"If-Range": (b'"abc"', MODIFIED),
    b"Accept": (b"*/*", b"text/html", b"application/rss+xml", b"Text/XML", b"image/png", *WEIGHTS),
    b"Accept-Encoding": (b"gzip", b"BR", b"zstd", b"identity", b"x-gzip", b"*", *WEIGHTS),
    b"Accept-Language": (b"de", b"en-US", b"*", *WEIGHTS),
    b"Cache-Control": (b"no-cache", b"no-store", b"only-if-cached", b"max-age=0", b"no-transform"),
    b"Pragma": (b"no-cache",),
    b"Connection": (b"keep-alive", b"TE", b"accept", b"x-custom"),
    b"Cookie": (b"_ga=1", b"session=2", b"neurocache_a=1", b"_ga"),
    b"Authorization": (b"Basic eDp5", b"Bearer", b"NTLM"),
    b"X-Requested-With": (b"XMLHttpRequest", b"com.example.app"),
    b"Content-Type": (b"text/plain",),
    b"Sec-Purpose": (b"prefetch",),
    b"Origin": (b"https://a.example", b"null"),
    b"X-Custom": (b"1",),
}
RESPONSE_PARTS = {
    b"ETag": (b'"abc"', b'W/"abc"', b'"a,b"', b'"abc\\"'),
    b"Last-Modified": (*DATES, *[MODIFIED] * 10),
    b"Expires": (*DATES, *[MODIFIED] * 10),
    b"Date": (*DATES, *[MODIFIED] * 10),
    b"Age": (b"0", b"7", b"99999999999"),
    b"Vary": (b"Accept-Encoding", b"accept-language", b"Accept", b"X-Custom", b"Cookie", b"Origin"),
    b"Content-Encoding": (b"gzip", b"BR", b"identity"),
}
LIFETIMES = (b"max-age=9000", b"public, max-age=9000", b"no-cache", b"no-store", b"public")


def draw_headers(
    rng: random.Random, parts: Mapping[bytes, Sequence[bytes]], names: Sequence[bytes]
) -> list[bytes]:
    """Return one line for each name: a valid part, often with other parts and punctuation."""
    lines = []
    for name in dict.fromkeys(names):
        pools = (parts[name], PUNCTUATION, (b",",))
        extra_count = rng.choice((0, 0, 0, 1, 2, 4))
        pieces = [rng.choice(parts[name])]
        pieces += [rng.choice(rng.choice(pools)) for _ in range(extra_count)]
        rng.shuffle(pieces)
        lines.append(name + b": " + b"".join(pieces).strip())
    return lines


def draw_case(rng: random.Random) -> Case:
    names = [*rng.sample(list(RESPONSE_PARTS), 1), rng.choice((b"ETag", b"Last-Modified"))]
    response = draw_headers(rng, RESPONSE_PARTS, names)
    response.append(b"Cache-Control: " + rng.choice(LIFETIMES))
    requests = []
    for _ in range(2):
        names = rng.sample(list(REQUEST_PARTS), 2)
        names.append(rng.choice((b"If-None-Match", b"If-Modified-Since")))
        requests.append(draw_headers(rng, REQUEST_PARTS, names))
    return Case(b"200", response, requests)


@pytest.mark.slow
async def test_odd_header_values_are_served_intact(origin: ScriptedOrigin) -> None:
    await check_cases(origin, [draw_case(random.Random(seed)) for seed in range(CASE_COUNT)])


async def test_hits_and_misses_evaluate_odd_conditionals_alike(origin: ScriptedOrigin) -> None:
    headers = (b"Cache-Control: max-age=600", b'ETag: "abc"', b"Last-Modified: " + MODIFIED)
    origin.gives(b"/a", b"body", *headers)
    cases = {
        b'If-None-Match: "abc" x': 200,
        b'If-None-Match: "other""abc"': 200,
        b'If-None-Match: x, "abc"': 304,
        b"If-None-Match: *,": 304,
        b'If-None-Match: "other"\r\nIf-None-Match: *': 200,
        b'If-None-Match: "x\r\nIf-None-Match: "abc"': 200,
        b"If-Modified-Since: " + MODIFIED.lower(): 304,
    }
    async with run_edge(origin.url) as edge:
        for number, (line, status) in enumerate(cases.items()):
            replies = [await edge.get(b"/a?%d" % number, line) for _ in range(2)]
            assert [reply.status for reply in replies] == [status, status], line


@pytest.mark.parametrize("has_stale", [False, True])
async def test_response_that_exhausts_the_working_memory_counts_as_an_origin_failure(
    origin: ScriptedOrigin, has_stale: bool
) -> None:
    lines = (b"Cache-Control: max-age=1, stale-if-error=9000", b"Age: 900")
    # The TTL rule and the caching rules each parse this list.
    endless_list = b"CDN-Cache-Control: max-age=9, a=(%b)" % (b'"a" a a ' * 6000)
    async with run_edge(origin.url, rules=read_site(TTL_RULE)) as edge:
        has_failed = asyncio.Event()
        edge.service.queries.register(topics.STEP_FAILED, lambda _: has_failed.set())
        if has_stale:
            origin.gives(b"/a", b"old", *lines)
            await edge.get(b"/a")
        origin.gives(b"/a", b"unusable", *lines, endless_list)
        reply = await edge.get(b"/a")
        assert (reply.body == b"old") if has_stale else (reply.status == 502)
        await asyncio.wait_for(has_failed.wait(), 30)
        origin.gives(b"/a", b"new")
        assert (await edge.get(b"/a")).body == b"new"


@pytest.mark.parametrize(
    "template",
    [
        b"Vary: %b",
        b"Connection: %b",
        b'Cache-Control: private="%b"',
        b"CDN-Cache-Control: %b",
        b"Surrogate-Control: %b",
        b"Content-Digest: %b",
        b"Cache-Groups: %b",
    ],
)
async def test_response_with_too_many_list_members_is_rejected(
    origin: ScriptedOrigin, template: bytes
) -> None:
    half = template % (b"a," * (RESPONSE_DELIMITERS_MAX // 2))
    unparsed = b"Link: " + b"</a>;rel=next," * 1000
    origin.gives(b"/most", b"body", half, half, unparsed)
    origin.gives(b"/more", b"body", half, half, template % b"a;b")
    async with run_edge(origin.url) as edge:
        assert (await edge.get(b"/most")).status == 200
        assert (await edge.get(b"/more")).status == 502
