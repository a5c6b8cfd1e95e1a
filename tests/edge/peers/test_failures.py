"""Peer sharing when a node cannot reach the origin or has different site rules."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import socket
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.records import PeerRoute
from neuro.config.load import load_config
from neuro.config.sites.rules import RequestHeaderRule, ResponseHeaderRule, RewriteRule, TtlRule
from neuro.config.sites.schema import KeyConfig, SiteConfig
from neuro.edge.peers.settings import SHARING_RULES
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.engine.cache.rendezvous_hash import rank_nodes
from neuro.engine.settings import OriginSettings
from neuro.server.edge_settings import make_edge_settings
from tests.support.edge import CALM, StartEdge
from tests.support.peer_cluster import PATIENT, SITE_KEY, PeerCluster, make_site, run_cluster
from tests.support.site_settings import make_site_settings

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.scripted_origin import ScriptedOrigin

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
async def test_unreachable_origin_costs_a_cluster_little_more_than_one_node(
    start_edge: StartEdge,
) -> None:
    timeouts = replace(CALM, connect_ms=1_000 * CONNECT_S)
    with black_hole() as url:
        async with run_cluster(start_edge, url, timeouts=timeouts, rules=SHARING_RULES) as cluster:
            _, other, _ = cluster.ranked(b"/a")
            async with asyncio.timeout(2.5 * CONNECT_S):
                reply = await other.edge.get(b"/a")
    assert reply.status == 504
    assert b"connection_timeout" in reply.require(b"proxy-status")


async def test_object_is_served_although_its_owner_cannot_reach_the_origin(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    owner, other = rank_nodes(SITE_KEY + b"/a", (1, 2))
    urls = {owner: "http://127.0.0.1:1", other: origin.url}
    async with run_cluster(start_edge, urls.__getitem__, count=2) as cluster:
        for node in (other, owner):
            reply = await cluster[node].edge.get(b"/a")
            assert (reply.status, reply.body) == (200, b"hello")
        assert origin.counts[b"/a"] == 1


@pytest.mark.usefixtures("patient_peers")
async def test_misses_go_to_a_peer_first_after_one_connect_timeout(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    options = {1: {"timeouts": replace(CALM, connect_ms=100)}}
    with black_hole() as url:
        urls = {1: url, 2: origin.url}
        async with run_cluster(start_edge, urls.get, count=2, own_options=options) as cluster:
            cluster[1].set_route(PeerRoute((1,), (2,)))
            edge = cluster[1].edge
            for target in (b"/a", b"/b", b"/c"):
                origin.gives(target, b"hello", FRESH)
                assert (await edge.get(target)).body == b"hello"
            assert edge.service.upstream_stats()[url]["requests"] == 1


async def test_owner_that_cannot_connect_releases_the_peer_early(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    owner, other = rank_nodes(SITE_KEY + b"/a", (1, 2))
    options: dict[str, Any] = {
        "rules": PATIENT._replace(connect_timeout_ms=0),
        "timeouts": replace(CALM, connect_ms=600_000),
    }
    with black_hole() as url:
        urls = {owner: url, other: origin.url}
        async with run_cluster(start_edge, urls.__getitem__, count=2, **options) as cluster:
            assert (await cluster[other].edge.get(b"/a")).body == b"hello"
            assert (cluster[other].sent["miss"], cluster[other].sent["failed"]) == (1, 0)


@pytest.mark.slow
async def test_stale_copy_is_served_if_the_owners_fetch_times_out(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", b"Cache-Control: max-age=1, stale-if-error=600")
    timeouts = replace(CALM, first_byte_ms=1_000)
    async with run_cluster(start_edge, origin.url, count=2, timeouts=timeouts) as cluster:
        owner, other = cluster.ranked(b"/a")
        for _ in range(2):
            assert (await other.edge.get(b"/a")).body == b"hello"
        owner.edge.slab.delete(b"http://site.test/a")

        @origin.on(b"/a")
        async def respond(_request: Any) -> None:
            await asyncio.sleep(30)

        await asyncio.sleep(2.1)
        requested = origin.counts[b"/a"]
        reply = await other.edge.get(b"/a")
        assert (reply.status, reply.body) == (200, b"hello")
        assert origin.counts[b"/a"] == requested + 1, "it is not asked again by the other node"


# -- With differing site rules, each client gets the result of its own node's rules.


def digest(config: SiteConfig, **settings: Any) -> bytes:
    return digest_rules(
        make_site_settings(OriginSettings("http://origin.test"), **settings), config
    )


@pytest.fixture
def pages(origin: ScriptedOrigin) -> ScriptedOrigin:
    origin.gives(b"/page", b"page", FRESH)
    origin.gives(b"/draft", b"draft", FRESH)
    return origin


def announce_holder(cluster: PeerCluster, holder: int, size: int) -> None:
    """Record on all nodes that `holder` has the object."""
    stored = cluster[holder].edge.slab.acquire(SITE_KEY + b"/page")
    assert stored is not None
    expires_at = stored.expires
    stored.release()
    for member in cluster.members.values():
        member.control.metadata.set_holders(
            b"/page", holder, size=size, content_hash=b"", expires_at=expires_at
        )


@pytest.mark.parametrize("odd", [1, 2, 3])
async def test_rule_of_one_node_does_not_affect_the_others(
    odd: int, start_edge: StartEdge, pages: ScriptedOrigin
) -> None:
    rule = {odd: {"rules": make_site(rewrite=(REWRITE,))}}
    async with run_cluster(start_edge, pages.url, own_options=rule) as cluster:
        for _ in range(3):
            for node in (odd, 1, 2, 3):
                reply = await cluster[node].edge.get(b"/page")
                assert reply.body == (b"draft" if node == odd else b"page")
        announce_holder(cluster, odd, len(b"draft"))
        for node in {1, 2, 3} - {odd}:
            cluster[node].edge.slab.delete(SITE_KEY + b"/page")
            assert (await cluster[node].edge.get(b"/page")).body == b"page"


async def test_nodes_with_equal_rules_fetch_once(
    start_edge: StartEdge, pages: ScriptedOrigin
) -> None:
    rules = {"rules": make_site(rewrite=(REWRITE,), ttl=(TtlRule(ttl_ms=5_000),))}
    async with run_cluster(
        start_edge, pages.url, own_options=dict.fromkeys((1, 2, 3), rules)
    ) as cluster:
        replies = [await member.edge.get(b"/page") for member in cluster.members.values()]
        assert {reply.body for reply in replies} == {b"draft"}
        assert pages.counts[b"/draft"] == 1


async def test_object_stored_under_a_removed_rule_is_not_shared(
    start_edge: StartEdge, pages: ScriptedOrigin
) -> None:
    async with run_cluster(start_edge, pages.url) as cluster:
        requester, holder, _ = cluster.ranked(b"/page")
        service = holder.edge.service
        settings = service.settings
        site = dataclasses.replace(settings.sites[0], rules=make_site(rewrite=(REWRITE,)))
        await service.reload(dataclasses.replace(settings, sites=(site,)))
        assert (await holder.edge.get(b"/page")).body == b"draft"
        await service.reload(settings)
        announce_holder(cluster, holder.node, len(b"draft"))
        assert (await requester.edge.get(b"/page")).body == b"page"


def test_node_without_rules_has_no_digest() -> None:
    config = load_config({"--origin": "http://127.0.0.1:9000"}, {}).config
    (site,) = make_edge_settings(config, "node").sites
    assert site.rules is not None
    assert digest_rules(site, site.rules) == b""


def test_digest_covers_only_rules_that_affect_stored_responses() -> None:
    plain = make_site()
    assert digest(plain) == b""
    assert digest(make_site(predictive_delivery=True, name="other", x_cache=True)) == b""
    assert digest(make_site(response_headers=(ResponseHeaderRule(set=(("X-A", "1"),)),))) == b""
    shaping = [
        make_site(rewrite=(REWRITE,)),
        make_site(ttl=(TtlRule(ttl_ms=5_000),)),
        make_site(key=KeyConfig(query="none")),
        make_site(response_headers=(ResponseHeaderRule(set=(("Expires", "0"),)),)),
        make_site(request_headers=(RequestHeaderRule(set=(("X-A", "1"),)),)),
        make_site(origin_host="other.test"),
    ]
    names = [digest(config) for config in shaping] + [digest(plain, default_ttl_s=60)]
    assert len(set(names)) == len(names)
    assert all(len(name) == 16 for name in names)
    assert digest(make_site(rewrite=(REWRITE,))) == names[0]
