"""Tests of the write requests that the engine reports, and of the invalidation after an edit."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected
from neuro.engine import write_requests
from neuro.engine.settings import PredictionSettings
from neuro.engine.write_requests import WriteRequest
from neuro.features.purge import edit_invalidation
from neuro.features.purge.feature import PurgeFeature
from tests.support.edge import Edge, run_edge
from tests.support.explain import explain
from tests.support.site_toml import FRESH, TEXT, read_site
from tests.support.waiting import DEADLINE_S, wait_for

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.engine.queries import Query
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

SITE = """
checks = { origin_percent = 5, edit_paths = ["/admin/*"] }
stale = [{ outdated_max = "1/10" }]
bypass = [{ signed_in = true }]
"""
SESSION = b"Cookie: session=1"


def serve(
    origin: ScriptedOrigin, path: bytes, body: bytes, *lines: bytes, status: int = 200
) -> None:
    @origin.on(path)
    async def _(request: OriginRequest) -> None:
        await request.respond(body, *lines, status=b"%d Status" % status)


@pytest.fixture
async def predicting(origin: ScriptedOrigin) -> AsyncIterator[Edge]:
    """An edge that reports write requests."""
    async with run_edge(origin.url, rules=read_site(SITE), prediction=PredictionSettings()) as edge:
        yield edge


@pytest.fixture
async def checked(origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Edge]:
    """An edge that tags documents, but neither sends background requests nor serves by budget."""
    for name in ("CLUSTER_WAIT_S", "CALL_WAIT_S"):
        monkeypatch.setattr(edit_invalidation, name, DEADLINE_S)
    async with run_edge(origin.url, rules=read_site(SITE)) as edge:
        edge.service.queries.register("serve-stale", lambda query: query.reply())
        yield edge


async def invalidate(edge: Edge) -> None:
    site = edge.service.sites.find(b"site.test")
    assert site is not None
    await edge.service.features[PurgeFeature].invalidate_pages(site)


async def test_only_accepted_requests_of_editors_are_reported(
    predicting: Edge, origin: ScriptedOrigin
) -> None:
    seen: list[WriteRequest] = []

    def record(query: Query) -> None:
        seen.append(WriteRequest.from_query(query))
        query.reply()

    predicting.service.queries.register(write_requests.TOPIC, record)
    for target in (b"/admin/save", b"/admin/save?_wpnonce=1"):
        serve(origin, target, b"", b"Location: /done", b"A: 1", status=302)
    serve(origin, b"/cart", b"ok", b"a: 2", b"A: 3", b"Location: /")
    serve(origin, b"/admin/denied", b"", status=403)
    serve(origin, b"/ghost", b"", b"X-Cache-Invalidate: /a, /*")
    await predicting.request(b"POST", b"/cart")
    await predicting.request(b"POST", b"/admin/denied", SESSION)
    await predicting.get(b"/admin/save", SESSION)
    assert not seen
    await predicting.request(b"POST", b"/admin/save", SESSION, body=b"text")
    await predicting.request(b"PUT", b"/cart", b"Authorization: Basic YTpi")
    await predicting.request(b"DELETE", b"/ghost")
    await predicting.get(b"/admin/save?_wpnonce=1", SESSION)
    await predicting.request(b"POST", b"/admin/save")
    assert [(w.method, w.status, w.location, w.is_edit_path, w.is_announced) for w in seen] == [
        (b"POST", 302, b"/done", True, False),
        (b"PUT", 200, b"/", False, False),
        (b"DELETE", 200, b"", False, True),
        (b"GET", 302, b"/done", True, False),
        (b"POST", 302, b"/done", False, False),
    ]
    assert seen[0].header_names == seen[1].header_names != seen[2].header_names


async def test_response_waits_for_the_reply(predicting: Edge, origin: ScriptedOrigin) -> None:
    queries = asyncio.Queue["Query"]()
    predicting.service.queries.register(write_requests.TOPIC, queries.put_nowait)
    serve(origin, b"/save", b"x" * 1_000_000)
    serve(origin, b"/other", b"")
    saving = asyncio.create_task(predicting.request(b"POST", b"/save", SESSION))
    query = await queries.get()
    await predicting.get(b"/other")
    assert not saving.done()
    query.reply()
    assert len((await saving).body) == 1_000_000


async def test_edit_invalidates_documents_but_not_assets(
    checked: Edge, origin: ScriptedOrigin
) -> None:
    documents = [b"text/html", b"application/rss+xml", b"application/json; a=b", b"text/plain"]
    assets = [b"text/css", b"text/javascript", b"image/svg+xml", b"font/woff2"]
    cases = [(kind, 200) for kind in documents + assets] + [(b"a/b", 301), (b"a/b", 404)]
    lines = (FRESH + b", stale-while-revalidate=600", b"Vary: Accept-Language")
    for body in (b"old", b"new"):
        for number, (kind, status) in enumerate(cases):
            serve(origin, b"/%d" % number, body, b"Content-Type: " + kind, *lines, status=status)
            assert (await checked.get(b"/%d" % number)).body == b"old"
    await asyncio.gather(*(invalidate(checked) for _ in range(20)))
    for number, (kind, _) in enumerate(cases):
        assert (await checked.get(b"/%d" % number)).body == (b"old" if kind in assets else b"new")
    (purge,) = checked.service.features[PurgeFeature].history.recent
    assert purge.find_edited_site() == "site.test"


async def test_invalidated_page_remains_for_errors_and_for_the_budget(
    checked: Edge, origin: ScriptedOrigin
) -> None:
    serve(origin, b"/", b"old", TEXT, FRESH + b", stale-if-error=600")
    await checked.get(b"/")
    serve(origin, b"/", b"", status=500)
    await invalidate(checked)
    payloads = []

    def record(query: Query) -> None:
        payloads.append(query.payload)
        query.reply()

    checked.service.queries.register("serve-stale", record)
    for agent in (b"Firefox", b"Googlebot"):
        assert (await checked.get(b"/", b"User-Agent: " + agent)).body == b"old"
    await wait_for(lambda: len(payloads) == 2)
    assert sorted(payloads) == [b"0http://site.test/", b"1http://site.test/"]


async def test_fetch_in_flight_is_not_stored(checked: Edge, origin: ScriptedOrigin) -> None:
    @origin.on(b"/")
    async def _(request: OriginRequest) -> None:
        serve(origin, b"/", b"new", TEXT, FRESH)
        await invalidate(checked)
        await request.respond(b"old", TEXT, FRESH)

    assert [(await checked.get(b"/")).body for _ in range(2)] == [b"old", b"new"]


async def test_origin_cannot_set_the_tag_of_a_site(checked: Edge, origin: ScriptedOrigin) -> None:
    serve(origin, b"/", b"", TEXT, FRESH, b"Surrogate-Key: neurocache:pages:other own")
    await checked.get(b"/")
    assert "['neurocache:pages:site.test', 'own']" in str(explain(checked, b"/"))


async def test_edit_without_a_quorum_applies_here_and_is_repeated(
    checked: Edge, origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def reject(*_: Any, **__: Any) -> None:
        raise PurgeRejected("no quorum")

    serve(origin, b"/", b"old", TEXT, FRESH)
    await checked.get(b"/")
    serve(origin, b"/", b"new", TEXT, FRESH)
    monkeypatch.setattr(edit_invalidation, "RETRY_S", 0.01)
    with monkeypatch.context() as patch:
        patch.setattr(checked.service.purger, "purge", reject)
        await invalidate(checked)
        assert (await checked.get(b"/")).body == b"new"
    await wait_for(lambda: len(checked.service.features[PurgeFeature].history.recent) == 2)


@pytest.mark.parametrize(
    ("header", "changed"),
    [
        (b"/*", [b"/", b"/p/1/", b"/p/2/"]),
        (b"/p/1/, http://other.test/", [b"/p/1/"]),
        (b"https://site.test/p/*", [b"/p/1/", b"/p/2/"]),
    ],
)
async def test_announced_paths_are_purged_before_the_response(
    edge: Edge, origin: ScriptedOrigin, header: bytes, changed: list[bytes]
) -> None:
    paths = [b"/", b"/p/1/", b"/p/2/"]
    serve(origin, b"/save", b"", b"X-Cache-Invalidate: " + header)
    for body in (b"old", b"new"):
        await edge.get(b"/save")
        for path in paths:
            serve(origin, path, body, TEXT, FRESH)
            assert (await edge.get(path)).body == b"old"
    await edge.request(b"PUT", b"/save")
    assert [path for path in paths if (await edge.get(path)).body == b"new"] == changed


@given(st.lists(st.sampled_from([*b"/ * , @ : [ ? http:// a.test".split()]) | st.binary()))
def test_announced_paths_stay_on_their_host(parts: list[bytes]) -> None:
    for selector in edit_invalidation.parse_announced_paths(b"a.test", b"".join(parts)):
        assert selector.text.startswith(b"http://a.test/")
