"""Tests of implicit Vary, for origins that respond by request type without sending `Vary`."""

from __future__ import annotations

from typing import Any

import pytest

from neuro.config.sites.schema import KeyConfig, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine.cache import variant_key
from neuro.engine.explain_query import parse_explain_query
from tests.support.edge import Edge, StartEdge
from tests.support.peer_cluster import run_cluster
from tests.support.prefetch import GENEROUS, refresh
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

SCRIPT = (b"Accept: application/json", b"X-Requested-With: XMLHttpRequest")
PAGE = b"Accept: text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8"
FRESH = b"Cache-Control: max-age=600"

APART = [
    (b"X-Requested-With: XMLHttpRequest",),
    (
        b"X-Requested-With: XMLHttpRequest",
        b"Accept: application/json, text/javascript, */*; q=0.01",
    ),
    (b"Accept: application/json",),
    (b"Accept: application/json, text/plain, */*",),
    (b"Accept: application/vnd.api+json",),
    (b"Accept: text/vnd.turbo-stream.html, text/html, application/xhtml+xml",),
    (b"Accept: application/xml, application/rdf+xml",),
    (b"Accept: text/markdown, text/html;q=0.9",),
    (b"Accept: text/html;q=0.1, application/xml",),
    (b"Accept: text/html;q=0, image/png",),
    (b"Sec-Purpose: prefetch;prerender", PAGE),
    (b"Purpose: prefetch",),
    (b"X-Moz: prefetch",),
]
"""Request types whose responses are cached under their own key."""
DISGUISED = [
    (b"Accept: text/html;q=0.1, */*",),
    (b"Accept: image/png, text/html",),
    (b"Accept: */*;q=0.1, image/png",),
    (b"Accept: image/png, *",),
    (b"Accept: image/application/json, */*",),
    (b"Accept: text/css;as=application/json, */*",),
]
"""Almost what browsers send, and applications give data or a picture for it."""
ALIKE = [
    (),
    (PAGE,),
    (b"Accept: */*",),
    (b"Accept: text/css,*/*;q=0.1",),
    (b"Accept: image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8",),
    (b"Accept: text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2",),
    (b"X-Requested-With: com.example.browser", PAGE),
]
"""Headers of ordinary requests from browsers, web views and tools."""
READERS = [
    b"Accept: application/rss+xml, application/rdf+xml;q=0.8, application/atom+xml;q=0.6, */*;q=0.1",
    b"Accept: application/atom+xml, application/rss+xml, text/html;q=0.7, unknown/unknown, */*",
    b"Accept: application/atom+xml,application/rdf+xml,application/x-netcdf, text/xml;q=0.2,*/*",
    b"Accept: application/xml,application/atom+xml,application/feed+json,text/html,*/*;q=0.9",
]
"""What feed readers send, each its own."""
KEYED = SiteConfig(
    hosts=("site.test",),
    origins=(OriginEntry("http://unused"),),
    key=KeyConfig(headers=("X-Currency",)),
)
"""Each request to it goes to Python."""
OF_FRAMEWORKS = [
    b"HX-Request: true",
    b"Turbo-Frame: cart",
    b"X-Inertia: true",
    b"X-PJAX: true",
    b"RSC: 1",
    b"Next-Router-Prefetch: 1",
    b"Next-Router-State-Tree: x",
    b"X-Up-Target: .main",
    b"X-Livewire: true",
]
"""Requests whose responses are not shared unless the origin sends `Vary`."""


def echo_request_headers(origin: ScriptedOrigin, path: bytes = b"/", *more: bytes) -> None:
    """Make the origin echo the request headers without sending `Vary`."""

    @origin.on(path)
    async def respond(request: OriginRequest) -> None:
        await request.respond(describe(request.lines), b"Content-Type: text/html", FRESH, *more)


def describe(lines: Any) -> bytes:
    names = (b"accept", b"x-requested-with", b"sec-purpose", b"purpose", b"x-moz")
    return b"|".join(value for name, value in lines if name.lower() in names) or b"page"


def expected(lines: tuple[bytes, ...]) -> bytes:
    return describe([tuple(line.split(b": ", 1)) for line in lines])


@pytest.mark.parametrize("lines", [*APART, *DISGUISED], ids=lambda lines: lines[0].decode())
async def test_each_request_type_has_its_own_variant(
    edge: Edge, origin: ScriptedOrigin, lines: tuple[bytes, ...]
) -> None:
    echo_request_headers(origin)
    ahead = b"page" if b"prefetch" in lines[0] else None
    for _ in range(3):
        assert (await edge.get(b"/", *lines)).body in (expected(lines), ahead)
        assert (await edge.get(b"/")).body == b"page"
    assert origin.counts[b"/"] == 2
    assert edge.service.stats()["hits_native"] == 4


async def test_request_types_do_not_affect_each_other(edge: Edge, origin: ScriptedOrigin) -> None:
    echo_request_headers(origin)
    for _ in range(2):
        for lines in APART:
            assert (await edge.get(b"/", *lines)).body == expected(lines)
    assert (await edge.get(b"/")).body == b"page"
    assert origin.counts[b"/"] == len(APART) + 1


@pytest.mark.parametrize("rules", [None, KEYED], ids=["natively", "by Python"])
async def test_browser_prefetch_may_use_the_navigation_response(
    start_edge: StartEdge, origin: ScriptedOrigin, rules: SiteConfig | None
) -> None:
    echo_request_headers(origin)
    ahead = (b"Sec-Purpose: prefetch", PAGE)
    async with start_edge(origin.url, rules=rules) as edge:
        await edge.get(b"/")
        assert (await edge.get(b"/", *ahead)).body == b"page"
        assert (await edge.get(b"/", *ahead, SCRIPT[1])).body == expected((*ahead, SCRIPT[1]))
        assert origin.counts[b"/"] == 2


async def test_browsers_and_tools_share_one_copy(edge: Edge, origin: ScriptedOrigin) -> None:
    echo_request_headers(origin)
    assert {(await edge.get(b"/", *lines)).body for lines in ALIKE} == {b"page"}
    assert origin.counts[b"/"] == 1


async def test_an_app_cannot_put_its_part_of_a_page_into_the_cache(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        is_part = request.get(b"x-requested-with") is not None
        lines = (FRESH, b"Content-Location: /") if request.method == b"POST" else (FRESH,)
        await request.respond(b"part" if is_part else b"page", *lines)

    app = b"X-Requested-With: a.b"
    assert (await edge.get(b"/", app)).body == b"page"
    assert (await edge.request(b"POST", b"/", app, body=b"x")).body == b"part"
    assert (await edge.get(b"/")).body == b"page"


async def test_a_site_that_knows_apps_by_name_still_can(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    echo_request_headers(origin)
    key = KeyConfig(headers=("X-Requested-With",))
    rules = SiteConfig(hosts=("site.test",), origins=(OriginEntry("http://unused"),), key=key)
    async with start_edge(origin.url, rules=rules) as edge:
        for app in (b"com.example.a", b"com.example.b") * 2:
            assert (await edge.get(b"/", b"X-Requested-With: " + app)).body == app
        assert origin.counts[b"/"] == 2


async def test_feed_readers_share_one_copy(edge: Edge, origin: ScriptedOrigin) -> None:
    echo_request_headers(origin)
    responses = {(await edge.get(b"/", line)).body for line in READERS}
    assert len(responses) == origin.counts[b"/"] == 1
    assert responses.pop().startswith(b"application/rss+xml,application/atom+xml,")
    assert edge.service.stats()["hits_native"] == len(READERS) - 1
    assert (await edge.get(b"/")).body == b"page"
    only = (await edge.get(b"/", b"Accept: application/rss+xml")).body
    assert only.startswith(b"application/rss+xml,")
    assert b"*/*" not in only


async def test_arbitrary_request_types_do_not_evict_common_variants(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    echo_request_headers(origin)
    await edge.get(b"/")
    await edge.get(b"/", *SCRIPT)
    for number in range(40):
        await edge.get(b"/", b"Accept: application/x%d" % number)
    requested = origin.counts[b"/"]
    assert (await edge.get(b"/")).body == b"page"
    assert (await edge.get(b"/", *SCRIPT)).body == expected(SCRIPT)
    assert origin.counts[b"/"] == requested == 42


@pytest.mark.parametrize("line", OF_FRAMEWORKS, ids=bytes.decode)
async def test_a_part_of_a_page_is_not_taken_for_the_page(
    edge: Edge, origin: ScriptedOrigin, line: bytes
) -> None:
    name = line.partition(b":")[0]

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"part" if request.get(name) else b"page", FRESH)

    assert (await edge.get(b"/", line)).body == b"part"
    assert (await edge.get(b"/")).body == b"page"
    assert b"; hit" in (await edge.get(b"/")).cache_status


async def test_unsafe_method_invalidates_all_request_types(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    echo_request_headers(origin)

    async def send_all() -> int:
        for lines in (APART[-1], SCRIPT, ()):
            await edge.get(b"/", *lines)
        return int(origin.counts[b"/"])

    assert await send_all() == await send_all() == 3
    await edge.request(b"POST", b"/", body=b"x")
    assert await send_all() == 3 + 1 + 3


async def test_xhr_post_response_is_not_stored_as_the_document(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    echo_request_headers(origin, b"/", b"Content-Location: /")
    await edge.request(b"POST", b"/", *SCRIPT, body=b"x")
    assert (await edge.get(b"/")).body == b"page"


async def test_stale_variant_is_revalidated_with_its_request_type(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        stale = b"Cache-Control: max-age=0, stale-while-revalidate=600"
        await request.respond(describe(request.lines), stale)

    await edge.get(b"/", *SCRIPT)
    assert (await edge.get(b"/", *SCRIPT)).body == expected(SCRIPT)
    await until(lambda: origin.counts[b"/"] == 2)
    assert describe(origin.requests[-1].lines) == expected(SCRIPT)


async def test_refresh_ahead_uses_the_variants_request_type(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    echo_request_headers(origin)
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        await edge.get(b"/", *SCRIPT)
        found = edge.service.explainer._cache.read_key(b"http://site.test/#")
        assert found is not None
        meta = found.stored.meta
        key = variant_key(found.stored.key, meta.nonce, meta.variants[0])
        assert key is not None
        await refresh(edge, key)
        assert origin.counts[b"/"] == 2
        assert describe(origin.requests[-1].lines) == expected(SCRIPT)
        assert (await edge.get(b"/", *SCRIPT)).body == expected(SCRIPT)


async def test_peers_return_the_variant_of_the_request_type(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    echo_request_headers(origin)
    async with run_cluster(start_edge, origin.url, count=2) as group:
        for node in group.ranked(b"/") * 2:
            assert (await node.edge.get(b"/", *SCRIPT)).body == expected(SCRIPT)
            assert (await node.edge.get(b"/")).body == b"page"
        assert origin.counts[b"/"] == 2


async def test_peers_share_browser_prefetch_responses(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    echo_request_headers(origin)
    ahead = (b"Sec-Purpose: prefetch", PAGE)
    async with run_cluster(start_edge, origin.url, count=2) as group:
        owner, other = group.ranked(b"/#")
        await owner.edge.get(b"/")  # which its own clients get for a prefetch
        for _ in range(2):
            assert (await other.edge.get(b"/", *ahead)).body == expected(ahead)
        assert other.sent["wrong"] == 0
        assert origin.counts[b"/"] == 2


async def test_disabling_implicit_vary_stores_one_variant(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    echo_request_headers(origin)
    key = KeyConfig(ignored_headers=("accept", "Content-Type", "X-Requested-With", "Sec-*"))
    rules = SiteConfig(hosts=("site.test",), origins=(OriginEntry("http://unused"),), key=key)
    async with start_edge(origin.url, rules=rules) as edge:
        assert {(await edge.get(b"/", *lines)).body for lines in [(), *APART]} == {b"page"}


async def test_explain_reports_the_request_type(edge: Edge, origin: ScriptedOrigin) -> None:
    echo_request_headers(origin)
    fields = [line.decode().partition(": ")[::2] for line in SCRIPT]
    query = parse_explain_query(url="http://site.test/", headers=fields)
    await edge.get(b"/")
    assert edge.service.explainer.explain(query)["decision"]["cache_status"] == "MISS"
    await edge.get(b"/", *SCRIPT)
    told = edge.service.explainer.explain(query)
    assert told["decision"]["cache_status"] == "HIT"
    assert told["key"]["has_implicit_vary"]
    assert {"name": "accept", "value": "application/json", "because": "implicit Vary"} in (
        told["key"]["selected_by"]
    )
