"""Tests of site changes on a running edge: thousands of sites, canary rules and replays."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi import topics
from neuro.config import LoadedConfig, load_config
from neuro.config.revision import Revision
from neuro.edge.sites import site_table as site_table_module
from neuro.edge.sites.site_policy_builder import make_rules
from neuro.edge.sites.site_table import EAGER_SITES_MAX
from neuro.engine.queries import Query
from neuro.features.rollout import canary_cache_isolation
from neuro.features.rollout.dry_run import RecentRequests, RequestSummary, replay
from neuro.features.rollout.revision_admin_commands import summarize_replay
from neuro.server.edge_settings import EdgeSettingsBuilder
from tests.support.edge import poll_until, run_edge
from tests.support.revisions import running_origin, site_table

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.engine.settings import EdgeSettings
    from tests.support.recording_origin import RecordingOrigin

HOST = "site.test"


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    with running_origin() as running:
        yield running


def load(text: str, name: str = "text") -> LoadedConfig:
    loaded = load_config({"--data": "/nowhere"}, {})
    return loaded.with_shared(Revision(text).to_shared_text(Path("/nowhere"), name))


def make(text: str, maker: EdgeSettingsBuilder | None = None) -> EdgeSettings:
    return (maker or EdgeSettingsBuilder("node")).make(load(text).config)


@pytest.mark.slow
async def test_only_requested_or_changed_sites_are_compiled(
    origin: RecordingOrigin,
) -> None:
    maker, rules = EdgeSettingsBuilder("node"), '[site.key]\nquery = "none"\n'
    many = "".join(site_table(origin, host=f"s{number}.test") for number in range(4_200))
    first = make(many + site_table(origin, rules, HOST), maker)
    async with run_edge(None) as edge:
        await edge.service.reload(first)
        sites = edge.service.sites
        assert len(sites.open()) == EAGER_SITES_MAX
        assert [(await edge.get(b"/a?%d" % n)).body for n in (1, 2)] == [b"/a", b"/a"]
        await poll_until(lambda: edge.service.stats()["hits_native"] == 1)
        other = sites.find(b"s4000.test")

        second = make(many + site_table(origin, host=HOST), maker)
        assert sum(a is not b for a, b in zip(first.sites, second.sites, strict=True)) == 1
        await edge.service.reload(second)
        assert (await edge.get(b"/a?3")).body == b"/a?3"
        assert other is not None and edge.service.sites.find(b"s4000.test") is other


async def test_file_that_changes_back_during_a_reload_is_compiled_again(
    origin: RecordingOrigin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def compile_other_content(site: Any) -> Any:
        page.write_text("temporary")
        rules = make_rules(site)
        page.write_text("final")
        return rules

    page = tmp_path / "page.html"
    page.write_text("final")
    rule = f'[[site.error_page]]\nstatus = [404]\nreplace_origin = true\nfile = "{page}"\n'
    (tmp_path / "neurocache.toml").write_text(site_table(origin, rule, HOST))
    loaded = load_config({"--data": str(tmp_path)}, {}, directory=tmp_path)
    settings = EdgeSettingsBuilder("node").make(loaded.config)
    async with run_edge(None) as edge:
        with monkeypatch.context() as patch:
            patch.setattr(site_table_module, "make_rules", compile_other_content)
            await edge.service.reload(settings)
        assert (await edge.get(b"/wrong1")).body == b"temporary"
        await edge.service.reload(settings)
        assert (await edge.get(b"/wrong2")).body == b"final"


async def test_request_that_waits_for_its_site_survives_a_reload(origin: RecordingOrigin) -> None:
    many = "".join(site_table(origin, host=f"s{number}.test") for number in range(EAGER_SITES_MAX))
    async with run_edge(None) as edge:
        await edge.service.reload(make(many + site_table(origin, host=HOST)))
        queries, held = edge.service.queries, asyncio.Queue[Query[None]]()
        queries.register(topics.OPEN_SITE, held.put_nowait)
        reply = asyncio.ensure_future(edge.get(b"/a"))
        query = await held.get()
        await edge.service.reload(make(many + site_table(origin, "x_cache = true\n", HOST)))
        queries.register(topics.OPEN_SITE, edge.service.router._open_site)
        query.reply()
        assert ((await reply).body, (await reply).get(b"x-cache")) == (b"/a", b"MISS")


async def test_fetch_under_rolled_back_rules_is_not_stored(
    origin: RecordingOrigin,
) -> None:
    old = make(site_table(origin, host=HOST) + site_table(origin, host="*"))
    new = make(site_table(origin, host="*"))
    async with run_edge(None) as edge:
        # The catch-all site is unchanged but now serves one more host.
        await edge.service.reload(
            canary_cache_isolation.make_canary_marker(
                canary_cache_isolation.diff_sites_by_host(old, new), b"t"
            )(new)
        )
        assert [(await edge.get(b"/before")).body for _ in "12"] == [b"/before"] * 2
        edge.service.purger._history.block_rules(b"t")
        assert [(await edge.get(b"/after")).body for _ in "12"] == [b"/after"] * 2
    assert origin.request_counts == {"/before": 1, "/after": 2}


async def test_a_replay_tells_what_changes_and_keeps_no_values(origin: RecordingOrigin) -> None:
    old = make(site_table(origin, '[[site.bypass]]\ncookies = ["session"]\n', HOST))
    new = make(site_table(origin, '[[site.redirect]]\npath = "/a"\nto = "/b"\n', HOST))
    async with run_edge(None) as edge:
        await edge.service.reload(old)
        recent = RecentRequests(edge.service.store.find_key)
        edge.service.fetches.watch_responses(recent.record)
        edge.service.access.subscribe(pick=recent.pick)
        for path in (b"/a", b"/a", b"/a", b"/c", b"/c"):
            await edge.get(path)
        await edge.get(b"/me?mail=secret", b"Cookie: session=secret", b"X-Key: secret")
        await poll_until(lambda: len(recent.gather()) == 6)
        seen = recent.gather()
    assert "secret" not in repr(seen) and "127.0.0.1" not in repr(seen)
    assert sorted(summarize_replay(replay(seen, old, new))) == [
        "1 of 1 bypasses would become cacheable without `[[site.bypass]]`",
        "1 of 2 misses would be served with status 308 by `[[site.redirect]]`",
        "2 of 3 hits would be served with status 308 by `[[site.redirect]]`, for example site.test/a",
    ]
    assert summarize_replay(replay(seen, old, old)) == [
        "none of the last 6 requests would be handled differently"
    ]


@pytest.mark.parametrize(
    ("rule", "added", "removed"),
    [
        (
            '[[site.client]]\npath = ["/a"]\napplies_to = "misses"\n[[site.ttl]]\nttl = "1s"\n',
            "would be rejected with status 403 by `[[site.client]]` at new:4",
            "would become cacheable without `[[site.client]]` at old:4",
        ),
        (
            '[[site.rewrite]]\npath = "/a"\nto = "/b"\n',
            "would request a different path from the origin because of `[[site.rewrite]]` at new:4",
            "would request a different path from the origin without `[[site.rewrite]]` at old:4",
        ),
        (
            '[site.key]\nquery = "none"\n',
            "would get a different cache key from `[site.key]` at new:4",
            "would get a different cache key from `[site.key]` at new:1",
        ),
    ],
)
def test_replay_names_the_rule_that_causes_a_change(rule: str, added: str, removed: str) -> None:
    site = f'[[site]]\nhosts = ["{HOST}"]\norigins = ["http://127.0.0.1:9"]\n'
    seen = [RequestSummary("misses", b"GET", b"http", HOST.encode(), b"/a?b", network="10.0.0.0")]
    for old, new, expected in ((site, site + rule, added), (site + rule, site, removed)):
        locators = load(old, "old").make_rule_locator(), load(new, "new").make_rule_locator()
        assert replay(seen, make(old), make(new), locators)[0].text == expected


async def test_rejected_requests_do_not_displace_the_replayed_ones(
    origin: RecordingOrigin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("neuro.features.rollout.dry_run.REQUESTS_MAX", 4)
    async with run_edge(None) as edge:
        await edge.service.reload(
            make(site_table(origin, '[[site.client]]\npath = ["/no"]\n', HOST))
        )
        recent = RecentRequests(edge.service.store.find_key)
        edge.service.fetches.watch_responses(recent.record)
        edge.service.access.subscribe(pick=recent.pick)
        for path in (b"/a", b"/a", b"/a", *[b"/no"] * 5, b"/a"):
            await edge.get(path)
        await poll_until(lambda: [each.kind for each in recent.gather()].count("hits") == 3)


@pytest.mark.parametrize("is_enabled", [False, True])
@pytest.mark.slow
async def test_speculation_rules_path_of_an_unopened_site(
    origin: RecordingOrigin, is_enabled: bool
) -> None:
    many = "".join(
        site_table(origin, host=f"s{number}.test") for number in range(EAGER_SITES_MAX + 1)
    )
    rules = "predictive_delivery = true\n" if is_enabled else ""
    target = b"/.well-known/neurocache/next/a"
    async with run_edge(None) as edge:
        await edge.service.reload(make(many + site_table(origin, rules, HOST)))
        assert (await edge.get(target)).body == (b"{}\n" if is_enabled else target)
