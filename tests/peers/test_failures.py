"""Peer sharing when a node cannot reach the origin or has different site rules."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import socket
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from neuro.cache.rendezvous_hash import rank_nodes
from neuro.config.load import load_config
from neuro.config.sites.rules import HeaderEdit, RewriteRule, TtlRule
from neuro.config.sites.schema import KeyConfig, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine.settings import OriginSettings, SiteSettings
from neuro.rules.config_hash import digest_rules
from neuro.server.edge_settings import make_edge_settings
from tests.nodes.edge import CALM
from tests.nodes.peer_cluster import SITE_KEY, PeerGroup, run_group

REWRITE = RewriteRule(path="/page", to="/draft")
FRESH = b"Cache-Control: max-age=600"
CONNECT_S = 4


@contextlib.contextmanager
def black_hole() -> Iterator[str]:
    """Yield the URL of a port that drops SYN packets, because its backlog is full."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.socket())
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        for _ in range(2):
            client = stack.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex(listener.getsockname())
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.slow
async def test_an_unreachable_origin_costs_a_group_hardly_more_than_a_node_alone(
    start_edge: Any,
) -> None:
    timeouts = replace(CALM, connect_ms=1_000 * CONNECT_S)
    with black_hole() as url:
        async with run_group(start_edge, url, timeouts=timeouts) as group:
            _, other, _ = group.ranked(b"/a")
            async with asyncio.timeout(2.5 * CONNECT_S):
                reply = await other.edge.get(b"/a")
    assert reply.status == 504
    assert b"connection_timeout" in reply.get(b"proxy-status")


async def test_a_page_is_had_although_its_owner_cannot_reach_the_origin(
    start_edge: Any, origin: Any
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    owner, other = rank_nodes(SITE_KEY + b"/a", (1, 2))
    urls = {owner: "http://127.0.0.1:1", other: origin.url}
    async with run_group(start_edge, urls.__getitem__, count=2) as group:
        assert (await group[owner].edge.get(b"/a")).status == 502
        reply = await group[other].edge.get(b"/a")
        assert (reply.status, reply.body) == (200, b"hello")


@pytest.mark.slow
async def test_a_stale_copy_answers_when_the_owner_hears_nothing_from_the_origin(
    start_edge: Any, origin: Any
) -> None:
    origin.gives(b"/a", b"hello", b"Cache-Control: max-age=1, stale-if-error=600")
    timeouts = replace(CALM, first_byte_ms=1_000)
    async with run_group(start_edge, origin.url, count=2, timeouts=timeouts) as group:
        owner, other = group.ranked(b"/a")
        for _ in range(2):
            assert (await other.edge.get(b"/a")).body == b"hello"
        owner.edge.slab.delete(b"http://site.test/a")

        @origin.on(b"/a")
        async def answer(_request: Any) -> None:
            await asyncio.sleep(30)

        await asyncio.sleep(2.1)
        asked = origin.counts[b"/a"]
        reply = await other.edge.get(b"/a")
        assert (reply.status, reply.body) == (200, b"hello")
        assert origin.counts[b"/a"] == asked + 1, "it is not asked again by the other node"


# -- With differing site rules, each client gets the result of its own node's rules.


def make_site(**rules: Any) -> SiteConfig:
    return SiteConfig(hosts=("*",), origins=(OriginEntry("http://origin.test"),), **rules)


def digest(config: SiteConfig, **settings: Any) -> bytes:
    return digest_rules(SiteSettings(OriginSettings("http://origin.test"), **settings), config)


@pytest.fixture
def pages(origin: Any) -> Any:
    origin.gives(b"/page", b"page", FRESH)
    origin.gives(b"/draft", b"draft", FRESH)
    return origin


def tell_holder(group: PeerGroup, holder: int, size: int) -> None:
    """Record on all nodes that `holder` has the object."""
    stored = group[holder].edge.slab.acquire(SITE_KEY + b"/page")
    expires_at = stored.expires
    stored.release()
    for member in group.members.values():
        member.control.metadata.tell(
            b"/page", holder, size=size, content_hash=b"", expires_at=expires_at
        )


@pytest.mark.parametrize("odd", [1, 2, 3])
async def test_a_rule_of_one_node_shapes_nothing_on_the_others(
    odd: int, start_edge: Any, pages: Any
) -> None:
    rule = {odd: {"rules": make_site(rewrite=(REWRITE,))}}
    async with run_group(start_edge, pages.url, own_options=rule) as group:
        for _ in range(3):
            for node in (odd, 1, 2, 3):
                reply = await group[node].edge.get(b"/page")
                assert reply.body == (b"draft" if node == odd else b"page")
        tell_holder(group, odd, len(b"draft"))
        for node in {1, 2, 3} - {odd}:
            group[node].edge.slab.delete(SITE_KEY + b"/page")
            assert (await group[node].edge.get(b"/page")).body == b"page"


async def test_nodes_with_the_same_rules_ask_the_origin_once(start_edge: Any, pages: Any) -> None:
    rules = {"rules": make_site(rewrite=(REWRITE,), ttl=(TtlRule(ttl_ms=5_000),))}
    async with run_group(
        start_edge, pages.url, own_options=dict.fromkeys((1, 2, 3), rules)
    ) as group:
        replies = [await member.edge.get(b"/page") for member in group.members.values()]
        assert {reply.body for reply in replies} == {b"draft"}
        assert pages.counts[b"/draft"] == 1


async def test_what_was_stored_under_a_rule_stays_where_it_was_when_that_is_gone(
    start_edge: Any, pages: Any
) -> None:
    async with run_group(start_edge, pages.url) as group:
        asking, holder, _ = group.ranked(b"/page")
        service = holder.edge.service
        settings = service._settings
        site = dataclasses.replace(settings.sites[0], rules=make_site(rewrite=(REWRITE,)))
        await service.reload(dataclasses.replace(settings, sites=(site,)))
        assert (await holder.edge.get(b"/page")).body == b"draft"
        await service.reload(settings)
        tell_holder(group, holder.node, len(b"draft"))
        assert (await asking.edge.get(b"/page")).body == b"page"


def test_a_node_without_rules_has_no_name_for_them_so_earlier_builds_share_with_it() -> None:
    config = load_config({"--origin": "http://127.0.0.1:9000"}, {}).config
    (site,) = make_edge_settings(config, "node").sites
    assert site.rules is not None
    assert digest_rules(site, site.rules) == b""


def test_only_what_shapes_stored_responses_has_a_name() -> None:
    plain = make_site()
    assert digest(plain) == b""
    assert digest(make_site(early_hints=True, name="other", x_cache=True)) == b""
    shaping = [
        make_site(rewrite=(REWRITE,)),
        make_site(ttl=(TtlRule(ttl_ms=5_000),)),
        make_site(key=KeyConfig(query="none")),
        make_site(response_headers=(HeaderEdit(set=(("X-A", "1"),)),)),
        make_site(request_headers=(HeaderEdit(set=(("X-A", "1"),)),)),
        make_site(origin_host="other.test"),
    ]
    names = [digest(config) for config in shaping] + [digest(plain, default_ttl_s=60)]
    assert len(set(names)) == len(names)
    assert all(len(name) == 16 for name in names)
    assert digest(make_site(rewrite=(REWRITE,))) == names[0]
