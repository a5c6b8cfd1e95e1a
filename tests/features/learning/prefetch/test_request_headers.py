"""Prediction works for clients with cookies and for compressed sites."""

from __future__ import annotations

import gzip

import brotli
import pytest
import zstandard

from neuro.cli.ctl.prediction import describe
from neuro.config.sites.rules import CompressionConfig
from neuro.config.sites.schema import KeyConfig
from neuro.edge.parsing.content_decoding import decode_start
from neuro.telemetry.stat_declarations import read_counter
from tests.support.edge import StartEdge
from tests.support.prefetch import AGENT, GENEROUS
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_toml import FRESH, TEXT, site
from tests.support.waiting import Until

BROWSER = (AGENT, b"Accept-Encoding: gzip, deflate, br, zstd")


async def test_cookies_of_analytics_are_learned_from_and_the_rest_is_accounted_for(
    origin: ScriptedOrigin, start_edge: StartEdge, until: Until
) -> None:
    origin.gives(b"/a", b"page", FRESH)
    origin.gives(b"/own", b"page", b"Cache-Control: no-store")
    rules = site(key=KeyConfig(ignored_cookies=("theme",)))
    requested = (
        *[(b"/a", AGENT, b"Cookie: _ga=GA1.1.7; theme=dark")] * 2,  # a miss and a hit
        (b"/a", AGENT, b"Cookie: _ga=GA1.1.7; session=1"),
        (b"/a", b"User-Agent: Googlebot"),
        (b"/a", AGENT, b"Authorization: Basic YTpi"),
        (b"/own", AGENT),
        (b"/a?token=1", AGENT),
    )
    async with start_edge(origin.url, prediction=GENEROUS, rules=rules) as edge:
        for request in requested:
            await edge.get(*request)
        prediction = edge.prediction

        def count_requests() -> int:
            counts = prediction.describe()["requests"]
            return sum(read_counter(counts, reason) for reason in counts)

        await until(lambda: count_requests() == len(requested))
        state = prediction.describe()
    left_out = dict.fromkeys(("cookie", "bot", "ineligible", "not_stored", "private_url"), 1)
    assert state["requests"] == {"learned": 2, "too_many": 0, **left_out}
    text = "\n".join(describe(state))
    assert "access patterns learned from 2 of 7 requests\n  1 had a session cookie" in text


@pytest.mark.slow
@pytest.mark.parametrize("coding", ["gzip", "br", "zstd"])
async def test_subresources_of_a_compressed_page_are_prefetched_with_browser_headers(
    origin: ScriptedOrigin, start_edge: StartEdge, until: Until, coding: str
) -> None:
    origin.gives(b"/page", b"<script src=/a.js></script>" + b" " * 5_000, FRESH, TEXT)
    origin.gives(b"/a.js", b";" * 5_000, FRESH, b"Content-Type: text/javascript")
    rules = site(compression=CompressionConfig(encodings=(coding,)))
    async with start_edge(origin.url, prediction=GENEROUS, rules=rules) as edge:
        await edge.get(b"/page", *BROWSER)
        await until(lambda: edge.prediction.describe()["subresources"]["fetched"])
        part = await edge.get(b"/a.js", *BROWSER)
    assert part.get(b"content-encoding") == coding.encode()
    assert origin.counts[b"/a.js"] == 1


def test_no_more_of_a_page_is_unpacked_than_is_read() -> None:
    plain = bytes(4 << 20)
    bombs = {
        b"gzip": gzip.compress(plain),
        b"br": brotli.compress(plain, quality=1),
        b"zstd": zstandard.compress(plain),
    }
    for coding, data in bombs.items():
        assert decode_start(data, coding, 100) == bytes(100)
        assert decode_start(b"\xff" * 99, coding, 100) == b""
