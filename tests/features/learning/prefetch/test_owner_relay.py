"""In a cluster, the owner of a key prefetches it for the visitors of all nodes."""

from __future__ import annotations

import asyncio
import math
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

from neuro.cluster.coordination.member_calls import CallFailed
from neuro.edge.peers.settings import LEARNED_BYTES_MAX
from neuro.engine.learned_values import LearnedValues
from neuro.engine.settings import PredictionSettings
from neuro.features.freshness.sending.prefetch_budget import CAPACITY_S_MIN
from neuro.features.learning.actions.owner_relay import ITEMS_MAX, PASS_TO_OWNER
from tests.support.edge import run_edge
from tests.support.peer_cluster import PATIENT, PeerCluster, run_cluster
from tests.support.prefetch import AGENT, OWN, request_many
from tests.support.waiting import DEADLINE_S, wait_for

if TYPE_CHECKING:
    import contextlib

    from tests.support.scripted_origin import ScriptedOrigin

HOUR = b"Cache-Control: max-age=3600"
KEY = b"http://site.test/"


def run_pair(origin: ScriptedOrigin) -> contextlib.AbstractAsyncContextManager[PeerCluster]:
    rules = PATIENT._replace(copy_bytes_max=0, learned_bytes_max=LEARNED_BYTES_MAX)
    return run_cluster(run_edge, origin.url, count=2, rules=rules, prediction=PredictionSettings())


def find_target(cluster: PeerCluster, template: bytes) -> bytes:
    """Return a target that node 1 owns."""
    return next(each for n in count() if cluster.ranked(each := template % n)[0].node == 1)


def list_prefetched(origin: ScriptedOrigin) -> list[bytes]:
    return sorted(each.target for each in origin.requests if each.get(OWN[0]) == OWN[1])


@pytest.mark.slow
async def test_owner_prefetches_for_the_first_visitor_of_a_peer(origin: ScriptedOrigin) -> None:
    async with run_pair(origin) as cluster:
        page, following, script = (
            find_target(cluster, each) for each in (b"/a%d", b"/b%d", b"/c%d.js")
        )
        html = b'<link rel="next" href="%b"><script src="%b"></script>' % (following, script)
        origin.gives(page, html, HOUR, b"Content-Type: text/html")
        origin.gives(following, b"next", HOUR)
        origin.gives(script, b"script", HOUR)
        await cluster[2].edge.get(page, AGENT)
        await wait_for(lambda: list_prefetched(origin) == [following, script])
        assert (await cluster[2].edge.get(following, AGENT)).body == b"next"
        assert origin.counts == {page: 1, following: 1, script: 1}
        engines = [cluster[n].edge.service.engine for n in (1, 2)]
        fetches = [LearnedValues(engine).count_demand_fetches() for engine in engines]
        assert fetches == [1, 0], "neither a prefetch nor a peer's response refills a budget"


@pytest.mark.slow
async def test_owner_refreshes_a_variant_that_is_popular_at_a_peer(origin: ScriptedOrigin) -> None:
    async with run_pair(origin) as cluster, asyncio.timeout(DEADLINE_S):
        page = find_target(cluster, b"/a%d")
        origin.gives(page, b"Seite", b"Cache-Control: max-age=3", b"Vary: Accept-Language")
        while not list_prefetched(origin):
            await cluster[2].edge.get(page, AGENT, b"Accept-Language: de")
            await asyncio.sleep(0.05)
        assert {each.get(b"accept-language") for each in origin.requests} == {b"de"}


async def test_peers_learn_from_each_other_and_count_a_client_once(origin: ScriptedOrigin) -> None:
    for target in (b"/start", b"/next", b"/personal"):
        origin.gives(target, b"page", HOUR, b"Content-Type: text/html")
    async with run_pair(origin) as cluster:
        for node in (1, 2):
            await request_many(cluster[node].edge, "127.0.0.9", [b"/personal"], 1)
        predictor, clients = cluster[1].edge.prediction.predictor, count(1)
        async with asyncio.timeout(DEADLINE_S):
            while not ((url := predictor.objects.find(KEY + b"next")) and url.is_shared):
                address = f"127.0.1.{next(clients) % 250 + 1}"
                await request_many(cluster[2].edge, address, [b"/start", b"/next"], 1)
                await asyncio.sleep(0.1)
        start = predictor.objects.find(KEY + b"start")
        assert start is not None
        assert predictor.navigation.urls.list_next_pages(start)[0][0] is url
        personal = predictor.objects.find(KEY + b"personal")
        assert personal is not None and not personal.is_shared


async def test_crawler_refills_the_budget_of_the_owner_but_leaves_no_copy(
    origin: ScriptedOrigin,
) -> None:
    async with run_pair(origin) as cluster:
        for agent, is_stored in ((b"User-Agent: Googlebot", False), (AGENT, True)):
            page = find_target(cluster, b"/%d-%%d" % is_stored)
            origin.gives(page, b"page", HOUR)
            assert (b"stored" in (await cluster[2].edge.get(page, agent)).cache_status) == is_stored
        owner, other = (cluster[n].edge.service.freshness.sender.open_budget(KEY) for n in (1, 2))
        assert owner is not None and other is not None
        await wait_for(lambda: owner.capacity_s > CAPACITY_S_MIN)
        assert other.capacity_s == CAPACITY_S_MIN


async def test_malformed_messages_are_rejected(origin: ScriptedOrigin) -> None:
    malformed: list[Any] = [
        1,
        [[], []],
        [[[KEY, math.nan, 1, 0, "next", b""]], [], []],
        [[[KEY, 0.5, -1, 0, "next", b""]], [], []],
        [[[b"no key", 0.5, 1, 0, "next", b""]], [], []],
        [[[KEY, 0.5, 1, 0, "next", b"A: b\nHost: c\r\n"]], [], []],
        [[], [[KEY, 2**32]], []],
        [[], [[KEY, "1"]], []],
        [[], [[KEY, 1]] * (ITEMS_MAX + 1), []],
        [[], [], [[KEY, 1, 1, -1, True, True]]],
    ]
    async with run_pair(origin) as cluster:
        calls = cluster[2].edge.peers.calls
        for message in malformed:
            with pytest.raises(CallFailed):
                await calls.call(1, PASS_TO_OWNER, message)
        await calls.call(1, PASS_TO_OWNER, [[], [[KEY, 1]], []])
