"""The headers that select a URL's variants follow the origin and the configuration."""

from __future__ import annotations

import pytest

from tests.support.edge import Edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import reload_site

FRESH = b"Cache-Control: max-age=600"
WIDE, NARROW = b"Vary: Accept-Language, Cookie", b"Vary: Accept-Language"


def echo_cookie(origin: ScriptedOrigin, *lines: bytes) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(b"cookie") or b"none", *lines)


@pytest.mark.parametrize(
    "old",
    [(b"Cache-Control: max-age=0", b'ETag: "old"'), (FRESH, b'ETag: "new"')],
    ids=["expired", "kept fresh with the same validator"],
)
async def test_name_removed_from_vary_stops_selecting(
    edge: Edge, origin: ScriptedOrigin, old: tuple[bytes, ...]
) -> None:
    origin.gives(b"/", b"page", WIDE, *old)
    await edge.get(b"/", b"Cookie: _ga=0")
    origin.gives(b"/", b"page", NARROW, FRESH, b'ETag: "new"')
    await edge.get(b"/", b"Cookie: _ga=1")
    assert b"hit" in (await edge.get(b"/", b"Cookie: _ga=2")).cache_status
    assert b"hit" not in (await edge.get(b"/", b"Accept-Language: de")).cache_status


async def test_name_keeps_selecting_while_a_fresh_variant_depends_on_it(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    echo_cookie(origin, WIDE, FRESH)
    await edge.get(b"/", b"Cookie: user=bob")
    echo_cookie(origin, NARROW, FRESH)
    assert (await edge.get(b"/")).body == b"none"
    assert (await edge.get(b"/", b"Cookie: user=bob")).body == b"user=bob"
    assert origin.counts[b"/"] == 2


async def test_key_cookies_replace_vary_cookie_after_a_reload(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    echo_cookie(origin, b"Vary: Cookie", FRESH)
    await edge.get(b"/", b"Cookie: _ga=0")
    await reload_site(edge, 'key.cookies = ["lang"]')
    await edge.get(b"/", b"Cookie: _ga=1")
    await edge.get(b"/", b"Cookie: _ga=2")
    assert b"hit" in (await edge.get(b"/", b"Cookie: _ga=3")).cache_status
    assert (await edge.get(b"/", b"Cookie: lang=de")).body == b"lang=de"


async def test_vary_cookie_applies_again_when_key_cookies_are_removed(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    echo_cookie(origin, b"Vary: Cookie", FRESH)
    await reload_site(edge, 'key.cookies = ["lang"]')
    await edge.get(b"/")
    await reload_site(edge, "")
    for cookie in (b"lang=de", b"lang=fr") * 2:
        assert (await edge.get(b"/", b"Cookie: " + cookie)).body == cookie
    assert origin.counts[b"/"] == 3
