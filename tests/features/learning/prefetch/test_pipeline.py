"""On a running edge, the pretrained GPT-2 feeds the speculation rules and origin prefetch."""

from __future__ import annotations

import asyncio
import contextlib
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest import mock

import pytest

from neuro import native
from neuro.edge.browser_headers import BROWSER_HEADERS, find_selecting_headers
from neuro.engine.cache.purge_rule import parse_selector
from neuro.engine.cpu_budget import Level, Load
from neuro.features.learning.actions.visitors import BUDGET_BYTES
from neuro.features.learning.gpt.model_store import ModelStore
from tests.features.learning.prefetch.browsers import PAGE, SITE, open_browser, view
from tests.support.edge import StartEdge, poll_until
from tests.support.models import make_model
from tests.support.prefetch import AGENT, CHROMIUM, GENEROUS, OWN, set_load
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import read_site

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextlib.contextmanager
def delay_responses(origin: ScriptedOrigin, path: bytes) -> Iterator[None]:
    """Keep a prefetch of `path` from finishing until the block ends."""
    respond, released = origin.paths[path], asyncio.Event()

    async def respond_later(request: OriginRequest) -> None:
        await released.wait()
        await respond(request)

    origin.paths[path] = respond_later
    try:
        yield
    finally:
        released.set()


def list_prefetched(origin: ScriptedOrigin) -> list[Any]:
    return [each for each in origin.requests if each.get(OWN[0]) == OWN[1]]


@pytest.mark.parametrize("has_damaged_model", [False, True])
async def test_first_visitor_gets_the_links_that_gpt2_predicts(
    origin: ScriptedOrigin,
    start_edge: StartEdge,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    has_damaged_model: bool,
) -> None:
    """The page has no clicks. Those on similar pages have shown that visitors follow links."""
    # The pretrained model gives such a link about 6%, which a node does not send.
    monkeypatch.setattr(native, "SENT_PROBABILITY_MIN", 0.05)
    store = ModelStore(tmp_path / "models")
    if has_damaged_model:
        store.activate(name := store.add(make_model("")))
        store.locate(name).write_bytes(b"nonsense")
    origin.gives(b"/from/99", b"<a href=/logout></a><a href=https://site.test/to/99></a>", *PAGE)
    origin.gives(b"/to/99", b"page", *PAGE)
    origin.gives(b"/logout", b"", PAGE[0], b"Cache-Control: no-store")
    settings = replace(GENEROUS, models=store.directory)
    async with start_edge(origin.url, prediction=settings, rules=read_site(SITE)) as edge:
        for number in range(10, 30):
            origin.gives(b"/from/%d" % number, b"<a href=/to/%d></a>" % number, *PAGE)
            origin.gives(b"/to/%d" % number, b"page", *PAGE)
            await view(edge, number, f"/from/{number}", f"/to/{number}")
        for path in (b"/to/99", b"/logout"):
            await edge.get(path, b"User-Agent: Googlebot")
        model = edge.prediction.predictor.model
        with mock.patch.object(model, "predict", wraps=model.predict) as predict:
            assert await view(edge, 1, "/from/99") == ["/to/99"]
        state = edge.prediction.describe()["next"]
    scored = [each for call in predict.call_args_list for each in call.args[0] if each.urls]
    assert {each.is_from_model for each in scored} == {True}
    assert state["model"]["name"] == "pretrained"
    assert ("is corrupt" in state["model"]["error"]) == has_damaged_model


@pytest.mark.slow
async def test_page_that_only_gpt2_expects_is_prefetched_from_the_origin(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    """Each visitor follows the link of an article that has no earlier click."""
    for number in range(40):
        origin.gives(b"/article/%d" % number, b"<a href=/related/%d>" % number, *PAGE)
        origin.gives(b"/related/%d" % number, b"page", *PAGE)
    ttl_s = 4  # The page must still be fresh when it arrives.
    origin.gives(b"/related/39", b"page", PAGE[0], b"Cache-Control: max-age=%d" % ttl_s)
    eager = replace(GENEROUS, parameters=replace(GENEROUS.parameters, origin_cost=0.05))
    async with start_edge(origin.url, prediction=eager, rules=read_site(SITE)) as edge:
        await view(edge, 100, "/related/39")
        expired_s = time.monotonic() + ttl_s + 1
        for number in range(39):
            await view(edge, 101 + number, f"/related/{number}")
            await view(edge, 1 + number, f"/article/{number}", f"/related/{number}")
        await asyncio.sleep(expired_s - time.monotonic())
        with delay_responses(origin, b"/related/39"):
            assert await view(edge, 99, "/article/39") != ["/related/39"], "it is not cached"
        await poll_until(lambda: edge.prediction.describe()["from_model"]["fetched"])
    assert [each.target for each in list_prefetched(origin)] == [b"/related/39"]


async def test_rules_never_depend_on_another_visitor_at_the_same_address(
    origin: ScriptedOrigin, start_edge: StartEdge, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The page after /hub is determined by the one before it."""
    topics = "abcdef"
    html = "".join(f"<a href=/out-{topic}></a>" for topic in topics).encode()
    for path in ("/hub", *(f"/{kind}-{topic}" for topic in topics for kind in ("in", "out"))):
        origin.gives(path.encode(), html, *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge:
        for address, topic in enumerate(topics * 4, 1):
            await view(edge, address, f"/in-{topic}", "/hub", f"/out-{topic}")
        # Without new counts, the rules can change only with the history that they use.
        monkeypatch.setattr(edge.prediction.predictor, "read_records", lambda *_, **__: None)

        new_addresses = iter(range(110, 250))  # Each client has a limited number of prefetches.

        async def expect_no_history(address: int, *paths: str, **options: Any) -> None:
            # On a slow host, the rules without history can change once, when GPT-2 has been loaded.
            before = await view(edge, next(new_addresses), "/hub")
            rules = await view(edge, address, *paths, **options)
            assert rules in (before, await view(edge, next(new_addresses), "/hub"))

        for address, topic in enumerate(topics, 100):
            async with open_browser(edge, address) as browser:
                await browser.view(f"/in-{topic}")
                await expect_no_history(address, "/hub")
                assert (await browser.view("/hub"))[0] == f"/out-{topic}"
            for shared in (
                {"has_http2": False},
                {"Via": "2 proxy"},
                {"X_Forwarded_For": "192.0.2.1"},
            ):
                await expect_no_history(address, f"/in-{topic}", "/hub", **shared)


@pytest.mark.parametrize(
    ("rules", "vary", "name", "values"),
    [
        ("", b"Accept-Language, Cookie", "Accept-Language", ("de", "fr")),
        ("", b"X-Edition", "X-Edition", ("1", "2")),
        (
            "key.device = true",
            b"Accept-Encoding",
            "User-Agent",
            (f"{CHROMIUM} Mobile", f"{CHROMIUM} Android"),
        ),
    ],
)
async def test_prediction_uses_the_visitors_own_variant(
    origin: ScriptedOrigin,
    start_edge: StartEdge,
    rules: str,
    vary: bytes,
    name: str,
    values: tuple[str, str],
) -> None:
    origin.gives(b"/", b"<a href=/b>", *PAGE)
    for path in (b"/a", b"/b"):
        origin.gives(path, b"page", *PAGE, b"Vary: " + vary)
    first, second = ({name: value} for value in values)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE + rules)) as edge:
        for headers in ({}, first, second):
            await view(edge, 50, "/", **headers)
        for address in range(1, 9):
            await view(edge, address, "/a", "/b", **first)
        assert await view(edge, 10, "/a", **first) == ["/b"]
        with delay_responses(origin, b"/b"):
            assert await view(edge, 11, "/a", **second) == [], "that variant of /b is not cached"
        await poll_until(lambda: edge.prediction.describe()["next"]["fetched"])
        assert await view(edge, 12, "/a", **second) == ["/b"]
        await view(edge, 12, "/b", **second)
    assert origin.counts[b"/b"] == 2


@pytest.mark.slow
async def test_unused_prefetches_exhaust_only_their_visitors_budget(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    for path in (b"/a", b"/b"):
        origin.gives(path, b"<a href=/b>".ljust(100_000), PAGE[0], PAGE[1] + b", no-transform")
    speculative = {"Sec-Purpose": "prefetch", "Sec-Speculation-Tags": '"neurocache"'}
    async with (
        start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge,
        open_browser(edge, 9) as wasteful,
        open_browser(edge, 9) as thrifty,
        open_browser(edge, 9, has_http2=False) as proxied,
    ):
        for address in (1, 2):
            await view(edge, address, "/a", "/b")
        # The prediction ends first, and then the hover rule.
        for rule_count, prefetch_count in ((2, BUDGET_BYTES // 100_000), (1, 1), (0, 1)):
            for browser in (wasteful, thrifty, proxied):
                rules = (await browser.client.get("/.well-known/neurocache/next/%2Fa")).json()[
                    "prefetch"
                ]
                assert len(rules) == (2 if browser is thrifty else rule_count)
                for _ in range(1 if browser is thrifty else prefetch_count):
                    assert (await browser.client.get("/b", headers=speculative)).status_code == 200
                # A shared budget gets no refund, which others could see.
                if browser is not wasteful:
                    await browser.client.get("/.well-known/neurocache/next/%2Fb")


@pytest.mark.parametrize("level", [Level.LOW, Level.HIGH])
async def test_page_that_a_reload_makes_private_is_no_longer_named(
    origin: ScriptedOrigin, start_edge: StartEdge, monkeypatch: pytest.MonkeyPatch, level: Level
) -> None:
    origin.gives(b"/a", b"<a href=/b>", *PAGE)
    origin.gives(b"/b", b"page", *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge:
        for address in range(1, 9):
            await view(edge, address, "/b", "/a", "/b")
        set_load(edge, monkeypatch, Load(level))
        assert await view(edge, 9, "/a") == ["/b"]
        public = edge.service.settings
        rules = read_site(f'{SITE}forward_auth = [{{ path = ["/b"], url = "{origin.url}/auth" }}]')
        site = replace(public.sites[0], rules=rules, routes=public.sites[0].origin_sets)
        await edge.service.reload(replace(public, sites=(site,)))
        assert await view(edge, 10, "/a") == []


@pytest.mark.parametrize("name", ["Referer", "X-Api-Key", "X-Account"])
async def test_links_of_a_personal_variant_are_not_used(
    origin: ScriptedOrigin, start_edge: StartEdge, name: str
) -> None:
    origin.gives(b"/seen", b"page", *PAGE)
    origin.gives(b"/a", b"<a href=/seen>", *PAGE, b"Vary: " + name.encode())
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge:
        await view(edge, 1, "/seen")
        await view(edge, 2, "/a", **{name: "http://site.test/seen"})
        async with open_browser(edge, 3) as browser:
            assert (
                "/seen" not in (await browser.client.get("/.well-known/neurocache/next/%2Fa")).text
            )


async def test_links_of_a_withdrawn_page_are_not_used(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/draft", b"page", *PAGE)
    origin.gives(b"/a", b"<a href=/draft>", *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge:
        await view(edge, 1, "/draft")
        async with open_browser(edge, 2) as browser:
            await browser.client.get("/a")
            assert "/draft" in (await browser.client.get("/.well-known/neurocache/next/%2Fa")).text
            edge.slab.delete(b"http://site.test/a")
            assert (
                "/draft" not in (await browser.client.get("/.well-known/neurocache/next/%2Fa")).text
            )


STAFF = BROWSER_HEADERS.without(b"accept-encoding").extend(
    [(b"Accept-Language", b"staff"), (b"Accept-Encoding", b"gzip, deflate, br, zstd")]
)
UNLISTED = ("/s/Qx7mK2pL9vRt4Zw", "/about?chosen=1")


@pytest.mark.slow
@pytest.mark.parametrize("unlisted", UNLISTED)
async def test_counts_add_no_page_that_is_not_linked(
    origin: ScriptedOrigin, start_edge: StartEdge, unlisted: str
) -> None:
    """Many readers open the page from a mail, right after a public one."""
    for path in ("/", "/about", UNLISTED[0]):
        origin.gives(
            path.encode(), b"<a href=/about></a><!-- <a href=%b> -->" % unlisted.encode(), *PAGE
        )
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge:
        for address in range(1, 21):
            await view(edge, address, "/", unlisted if address % 2 else "/about")
        predictor = edge.prediction.predictor
        home = predictor.objects.find(b"http://site.test/")
        assert home is not None
        next_pages = predictor.navigation.predict_pages([home.key_hash], False)
        assert next_pages is not None
        ranked = next_pages.rank(0.1)
        assert b"http://site.test" + unlisted.encode() in [url.key for url, _ in ranked]
        assert await view(edge, 99, "/") == ["/about"]
        assert unlisted not in await view(edge, 98, "/", "/about")


@pytest.mark.parametrize("linking", ["/", "/list", "/a"])
@pytest.mark.parametrize("change", ["edit", "purge"])
async def test_page_is_named_only_while_a_page_of_the_visitor_links_to_it(
    origin: ScriptedOrigin, start_edge: StartEdge, tmp_path: Path, linking: str, change: str
) -> None:
    menu = b"".join(b"<a href=/menu/%d></a>" % number for number in range(500))
    for path in ("/", "/list", "/a", "/b"):
        html = menu + b"<a href=/b>" * (path == linking)
        origin.gives(path.encode(), html, *PAGE, b"Surrogate-Key: " + path.encode())
    rules = read_site(SITE)
    async with start_edge(origin.url, prediction=GENEROUS, rules=rules, data_dir=tmp_path) as edge:
        await view(edge, 50, "/")
        for address in range(1, 9):
            await view(edge, address, "/list", "/a", "/b")
        assert await view(edge, 10, "/list", "/a") == ["/b"]
        assert ("/b" in await view(edge, 11, "/a")) == (linking != "/list")
        origin.gives(linking.encode(), menu, *PAGE)
        if change == "purge":
            await edge.service.purger.purge(
                [parse_selector("tag", linking)], is_soft=False, actor=""
            )
        else:
            await edge.request(b"POST", linking.encode())
            await edge.get(linking.encode(), b"User-Agent: Googlebot")
        assert "/b" not in await view(edge, 12, "/list", "/a")


async def test_links_of_another_variant_or_of_an_expired_page_are_not_used(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        html = b"<a href=/draft>" if request.get(b"accept-language") == b"staff" else b"page"
        await request.respond(
            html, PAGE[0], b"Cache-Control: max-age=300", b"Vary: Accept-Language"
        )

    for path in (b"/a", b"/draft"):
        origin.gives(path, b"page", *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge:
        for address in range(1, 9):
            await view(edge, address, "/a", "/draft")
        for language in ("en", "staff"):
            await view(edge, 10, "/", Accept_Language=language)
        assert await view(edge, 11, "/a", Accept_Language="staff") == ["/draft"]
        assert await view(edge, 12, "/a", Accept_Language="en") == []
        speculation = edge.prediction.speculation
        home = speculation._cached.find(b"http://site.test/", STAFF)
        assert home is not None
        pinned = edge.slab.pin(home.handle)
        assert pinned is not None
        pinned.refresh(1, 2, 0, 0)
        pinned.release()
        assert await view(edge, 13, "/a", Accept_Language="staff") == []


async def test_parser_worker_starts_with_the_first_page_view(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/a.js", b"<a href=/b>", PAGE[1])
    origin.gives(b"/a", b"<a href=/b>", *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge:
        describe = edge.prediction.describe
        await edge.get(b"/a", b"User-Agent: kube-probe/1.30")
        await edge.get(b"/a.js", AGENT)
        await poll_until(lambda: describe()["requests"]["learned"])
        assert describe()["parsing"]["worker_starts"] == 0
        await view(edge, 1, "/a")
        assert describe()["parsing"]["worker_starts"] == 1


@pytest.mark.parametrize("name", [b"x-api-key", b"x-auth-token", b"x-user", b"authorization"])
def test_prefetch_never_repeats_a_credential(name: bytes) -> None:
    meta: Any = SimpleNamespace(vary_names=(name,), vary_values=(b"secret",))
    assert find_selecting_headers(meta) is None


@pytest.mark.slow
async def test_viewed_page_is_prefetched_again_only_if_the_browser_does_not_cache_it(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/kept", b"page", *PAGE)
    origin.gives(b"/shared", b"page", PAGE[0], b"Cache-Control: max-age=0, s-maxage=600")
    for target in (b"kept", b"shared"):
        origin.gives(b"/to-" + target, b"<a href=/%b>" % target, *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge:
        for address in range(1, 17):
            name = "kept" if address % 2 else "shared"
            await view(edge, address, f"/{name}", f"/to-{name}", f"/{name}")
        assert await view(edge, 20, "/to-kept") == ["/kept"]
        assert await view(edge, 21, "/kept", "/to-kept") == []
        assert await view(edge, 22, "/shared", "/to-shared") == ["/shared"]


@pytest.mark.slow
async def test_learning_begins_with_repeated_requests_under_load(
    origin: ScriptedOrigin, start_edge: StartEdge, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("neuro.features.learning.pipeline.COMBINED_TICKS", 1)
    origin.gives(b"/a", b"<a href=/b>", *PAGE)
    origin.gives(b"/b", b"page", *PAGE)
    origin.gives(b"/a.png", b"image", b"Content-Type: image/png", PAGE[1])
    origin.gives(b"/1.ts", b"segment", b"Content-Type: video/mp2t", PAGE[1])
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(SITE)) as edge:
        set_load(edge, monkeypatch, Load(Level.HIGH))
        pipeline = edge.prediction
        find = pipeline.predictor.objects.find

        async def visit(address: int) -> None:
            async with open_browser(edge, address) as browser:
                for path in ("/a", "/a.png", "/b", "/1.ts"):
                    await browser.client.get(path)
            await poll_until(
                lambda: getattr(find(b"http://site.test/1.ts"), "visits", 0) == address
            )

        await visit(1)
        assert find(b"http://site.test/a.png") is None
        await visit(2)
        assert find(b"http://site.test/a.png") is not None
        assert pipeline.parser._task is None
        await visit(3)
        assert await view(edge, 4, "/a") == ["/b"]
