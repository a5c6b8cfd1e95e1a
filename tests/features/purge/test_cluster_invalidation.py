"""URLs that unsafe requests or checks have changed are purged on other nodes, in batches."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from neuro.cluster.backends.replicated_log import CommandRejected
from neuro.engine.cache.purge_rule import INVALIDATION_ACTOR, Purge, Selector
from neuro.features.purge import cluster_invalidation, outbox
from neuro.features.purge.outbox import DIRECTORY_NAME, INTERVAL_S
from tests.cluster.coordination.purge_cluster import SETTINGS, settle
from tests.features.purge.purge_node import Node, Nodes, url

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def pair(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> list[Node]:
    """Two nodes that send 2 URLs per batch, and keep 4."""
    monkeypatch.setattr(outbox, "BATCH_MAX", 2)
    monkeypatch.setattr(cluster_invalidation, "PENDING_MAX", 4)
    pair = await nodes.start(2)
    await asyncio.sleep(2 * INTERVAL_S)
    return pair


def report_changes(node: Node, names: str) -> None:
    for name in names:
        node.engine.handlers["invalidate"](SimpleNamespace(payload=url(name).text))


def list_batches(nodes: Nodes) -> list[tuple[Selector, ...]]:
    return [Purge.from_bytes(message).selectors for message in nodes.cluster.messages]


async def test_changed_url_is_purged_on_the_other_nodes(nodes: Nodes, pair: list[Node]) -> None:
    report_changes(pair[0], "aa")
    await settle()
    assert pair[1].list_served() == "bcd"
    batch_number = pair[0].engine.batch_number
    await asyncio.sleep(4 * INTERVAL_S)
    (purge,) = map(Purge.from_bytes, nodes.cluster.messages)
    assert (purge.selectors, purge.actor) == ((url("a"),), INVALIDATION_ACTOR)
    assert pair[0].engine.batch_number == batch_number


async def test_engine_reports_only_with_peers_and_again_after_each_batch(nodes: Nodes) -> None:
    (first,) = await nodes.start(1)
    await asyncio.sleep(2 * INTERVAL_S)
    assert first.engine.batch_number == 0
    await nodes.start(1)
    await asyncio.sleep(2 * INTERVAL_S)
    assert first.engine.batch_number == 1
    first.member.disconnect()  # A write during the commit must be reported again.
    report_changes(first, "a")
    await settle()
    assert first.engine.batch_number == 2


async def test_flood_of_changes_is_limited_in_rate_and_size(nodes: Nodes, pair: list[Node]) -> None:
    report_changes(pair[0], "abcde")
    await asyncio.sleep(4 * INTERVAL_S)
    assert list_batches(nodes)[:2] == [(url("a"), url("b")), (url("c"), url("d"))]
    first_s, second_s, *_ = nodes.cluster.commit_times_s
    assert second_s - first_s == pytest.approx(INTERVAL_S)


async def test_changes_without_a_quorum_are_purged_once_it_is_back(pair: list[Node]) -> None:
    pair[0].member.disconnect()
    report_changes(pair[0], "abc")
    await asyncio.sleep(3 * SETTINGS.purge_timeout_s)
    assert pair[1].list_served() == "abcd"
    pair[0].member.connect()
    await asyncio.sleep(4 * INTERVAL_S)
    assert pair[1].list_served() == "d"


async def test_batch_that_the_cluster_rejects_as_invalid_is_dropped(pair: list[Node]) -> None:
    pair[0].member.propose_error = CommandRejected("too large")
    report_changes(pair[0], "a")
    await settle()
    pair[0].member.propose_error = None
    report_changes(pair[0], "b")
    await asyncio.sleep(4 * INTERVAL_S)
    assert pair[1].list_served() == "acd"


async def test_url_that_no_request_can_have_is_ignored(nodes: Nodes, pair: list[Node]) -> None:
    pair[0].engine.handlers["invalidate"](SimpleNamespace(payload=b"http://site.test/a b"))
    await settle()
    assert not nodes.cluster.messages


@pytest.mark.parametrize("exempt", [0, 1])
async def test_replaced_page_is_purged_except_on_one_node(nodes: Nodes, exempt: int) -> None:
    members = await nodes.start(3)
    members[0].feature.replace_copies(url("a").text, members[exempt].id)
    await asyncio.sleep(4 * INTERVAL_S)
    with members[exempt].open_synced_log() as log:
        assert log.shared_position == members[exempt].member.purges.locate(1)
    await members[exempt].restart()
    assert [each.list_served() == "abcd" for each in members] == [n == exempt for n in range(3)]
    assert [each.feature.get_position() for each in members] == [1, 1, 1]


async def test_replaced_page_causes_no_purge_without_peers(nodes: Nodes) -> None:
    (first,) = await nodes.start(1)
    first.feature.replace_copies(url("a").text, first.id)
    await nodes.start(1)
    await asyncio.sleep(4 * INTERVAL_S)
    assert not nodes.cluster.messages


async def test_replaced_page_survives_a_flood_an_outage_and_a_restart(pair: list[Node]) -> None:
    pair[0].member.disconnect()
    report_changes(pair[0], "bvwxyz")
    pair[0].feature.replace_copies(url("a").text, pair[0].id)
    await asyncio.sleep(3 * SETTINGS.purge_timeout_s)
    await pair[0].restart()
    await asyncio.sleep(6 * INTERVAL_S)
    assert pair[1].list_served() == "CD"  # The overflow has made the site outdated.
    assert not [*(pair[0].directory / DIRECTORY_NAME).iterdir()]


@pytest.mark.slow
async def test_burst_of_replaced_pages_is_committed_in_batches(nodes: Nodes) -> None:
    first, _ = await nodes.start(2)
    for number in range(20_000):
        first.feature.replace_copies(b"http://site.test/%d" % number, first.id)
    await asyncio.sleep(30)
    assert [len(batch) for batch in list_batches(nodes)] == [outbox.BATCH_MAX] * 40
