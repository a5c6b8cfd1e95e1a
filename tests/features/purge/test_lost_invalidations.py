"""A site whose invalidations may be lost gets a cutoff on all nodes, at a limited rate."""

from __future__ import annotations

import asyncio
from itertools import pairwise
from types import SimpleNamespace

import pytest

from neuro.abi.records import IncompleteCause
from neuro.features.purge import cluster_invalidation
from neuro.features.purge.lost_invalidations import BURST, INTERVAL_S, PAUSE_S, WAIT_S_MAX
from neuro.features.purge.outbox import DIRECTORY_NAME
from neuro.features.purge.write_markers import KEPT_S, TRUSTED_S
from tests.cluster.coordination.purge_cluster import now_s, settle
from tests.features.purge.purge_node import (
    FakeEngine,
    Node,
    Nodes,
    announce,
    end_requests,
    tag,
    url,
)

pytestmark = pytest.mark.virtual_time

SOON_S = 2 * PAUSE_S + 1


@pytest.fixture
async def trio(nodes: Nodes) -> list[Node]:
    members = await nodes.start(3)
    await asyncio.sleep(1)
    return members


def report(node: Node, cause: IncompleteCause = IncompleteCause.RATE_LIMIT) -> None:
    request = SimpleNamespace(authority=b"www.site.test")
    node.engine.handlers["invalidation-incomplete"](SimpleNamespace(request=request, payload=cause))


async def write(engine: FakeEngine, name: str) -> None:
    """Pass a write request to the node, and wait until the response may be sent."""
    replied = asyncio.Event()
    request = SimpleNamespace(authority=b"site.test")
    engine.handlers["invalidate"](SimpleNamespace(payload=url(name).text))
    engine.handlers["write-completed"](SimpleNamespace(request=request, reply=replied.set))
    await replied.wait()


def list_sites(node: Node) -> list[str]:
    return [title for _, title in node.cutoffs]


async def crash(node: Node) -> None:
    """End a node without a further commit, and without its pending purges."""
    node.member.disconnect()
    await node.stop()
    for file in (node.directory / DIRECTORY_NAME).iterdir():
        file.unlink()


async def test_bulk_edit_causes_one_cutoff_on_each_node_after_its_end(trio: list[Node]) -> None:
    for _ in range(20):
        await asyncio.sleep(1)
        report(trio[0])
    last_s = now_s()
    await asyncio.sleep(WAIT_S_MAX)
    for node in trio:
        [(time_s, title)] = node.cutoffs
        assert title == "site.test"
        assert last_s + 1 < time_s < last_s + SOON_S


@pytest.mark.slow
@pytest.mark.parametrize("gap_s", [1, 3])
async def test_client_cannot_keep_a_site_uncached_through_any_node(
    trio: list[Node], gap_s: int
) -> None:
    end_s = now_s() + 2 * INTERVAL_S
    while now_s() < end_s:
        for node in trio:
            report(node)
        await asyncio.sleep(gap_s)
    last_s = now_s() - gap_s
    await asyncio.sleep(INTERVAL_S + SOON_S)
    times_s = sorted({round(time_s) for time_s, _ in trio[0].cutoffs})
    assert len(times_s) <= BURST + 3
    assert max(later - earlier for earlier, later in pairwise(times_s)) <= INTERVAL_S + 1
    assert times_s[-1] > last_s + 1


async def test_delayed_cutoff_is_committed_at_a_stop(trio: list[Node]) -> None:
    report(trio[0])
    await trio[0].stop()
    await settle()
    assert list_sites(trio[1]) == ["site.test"]


async def test_node_that_was_down_gets_the_cutoff(trio: list[Node]) -> None:
    await trio[2].stop()
    report(trio[0])
    await asyncio.sleep(SOON_S)
    await trio[2].start()
    assert list_sites(trio[2]) == ["site.test"]


async def test_full_outbox_causes_a_cutoff(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_invalidation, "PENDING_MAX", 1)
    first, second = await nodes.start(2)
    for name in "ab":
        first.engine.handlers["invalidate"](SimpleNamespace(payload=url(name).text))
    await asyncio.sleep(SOON_S)
    assert list_sites(second) == ["site.test"]


@pytest.mark.parametrize("content", [b"", b"\x01", b"\x91\x93\xa1a\xa1b\xc4\x00", b"\xc1"])
async def test_unreadable_outbox_is_kept_and_outdates_all_sites(
    trio: list[Node], content: bytes
) -> None:
    directory = trio[0].directory / DIRECTORY_NAME
    (directory / "replaced-0").write_bytes(content)
    await asyncio.sleep(WAIT_S_MAX)
    assert list_sites(trio[1]) == ["site.test", "other.test"]
    assert [file.read_bytes() for file in directory.iterdir()] == [content]


async def test_announced_path_outdates_its_site_if_the_disk_fails(standalone: Node) -> None:
    standalone.disk.fail()
    await announce(standalone.engine, b"/a")
    await asyncio.sleep(SOON_S)
    assert list_sites(standalone) == ["site.test"]


async def test_cache_group_outdates_the_site_while_its_members_are_unknown(
    standalone: Node,
) -> None:
    counts = []
    for restarts in (False, True, False):
        if restarts:
            await standalone.restart()
        report(standalone, IncompleteCause.CACHE_GROUPS)
        await asyncio.sleep(SOON_S)
        counts.append(len(standalone.cutoffs))
    assert counts == [0, 1, 1]


async def test_purge_by_tag_outdates_only_the_sites_with_a_shield(standalone: Node) -> None:
    standalone.shielded_titles = ["other.test"]
    await standalone.purge(url("a"))
    await standalone.purge(tag("b"))
    assert list_sites(standalone) == ["other.test"]


# -- Crashes


@pytest.mark.parametrize("returns", [False, True])
async def test_crash_after_a_write_outdates_its_site(
    nodes: Nodes, trio: list[Node], returns: bool
) -> None:
    await write(trio[1].engine, "a")
    assert trio[1].engine.trusted_s == TRUSTED_S
    if returns:  # Its lease never ends.
        nodes.cluster.set_lease = lambda *_, **__: nodes.cluster.replicate()  # type: ignore[method-assign]
    await crash(trio[1])
    if returns:
        await trio[1].start()
        nodes.cluster.on_change()
    await asyncio.sleep(WAIT_S_MAX)
    assert list_sites(trio[0]) == list_sites(trio[2]) == ["site.test"]
    assert not any(nodes.cluster.system.values())


@pytest.mark.parametrize("end", ["stop", "later crash"])
async def test_end_without_pending_writes_costs_no_cutoff(trio: list[Node], end: str) -> None:
    for name in "ab":  # The second purge waits for the next batch.
        await write(trio[1].engine, name)
        await settle()
    if end == "stop":
        await trio[1].stop()
        assert trio[1].engine.trusted_s == 0
    else:
        await asyncio.sleep(KEPT_S + 2)
        await crash(trio[1])
    await asyncio.sleep(WAIT_S_MAX)
    assert (trio[0].list_served(), trio[0].cutoffs) == ("cd", [])


async def test_steady_writes_store_the_marker_once(nodes: Nodes, trio: list[Node]) -> None:
    for _ in range(10):
        await write(trio[0].engine, "a")
        await asyncio.sleep(TRUSTED_S + 1)
    assert nodes.cluster.system_write_count == 1


async def test_write_without_a_quorum_succeeds_and_is_marked_later(
    nodes: Nodes, trio: list[Node]
) -> None:
    trio[0].member.disconnect()
    await write(trio[0].engine, "a")
    trio[0].member.connect()
    await asyncio.sleep(SOON_S)
    assert list(nodes.cluster.system.values()) == [b"site.test"]


@pytest.mark.parametrize("restarts", [False, True])
async def test_write_without_a_marker_is_saved_for_the_next_start(
    trio: list[Node], restarts: bool
) -> None:
    trio[1].member.disconnect()
    await write(trio[1].engine, "a")
    files = {file: file.read_bytes() for file in trio[1].directory.glob("purge-outbox/lost-*")}
    if restarts:
        await crash(trio[1])
        for file, content in files.items():
            file.write_bytes(content)
        await trio[1].start()
    else:
        trio[1].member.connect()
    await asyncio.sleep(WAIT_S_MAX)
    assert list_sites(trio[0]) == (["site.test"] if restarts else [])


async def test_member_with_a_failing_disk_applies_a_cutoff_once(trio: list[Node]) -> None:
    trio[2].disk.fail()
    report(trio[0])
    await asyncio.sleep(WAIT_S_MAX)
    assert list_sites(trio[2]) == ["site.test"]


# -- Restarts


async def test_cache_group_that_outlasts_a_restart_causes_a_cutoff(standalone: Node) -> None:
    old_feature, old_engine = standalone.feature, standalone.engine
    await standalone.stop(has_requests=True)
    standalone.slab.previous = "none"  # The old process still sees the state of its own start.
    report(standalone, IncompleteCause.CACHE_GROUPS)
    await standalone.start()
    await write(old_engine, "a")
    await asyncio.sleep(SOON_S)
    assert list_sites(standalone) == ["site.test"]
    await end_requests(old_feature)


@pytest.mark.parametrize("is_member", [False, True])
async def test_write_that_outlasts_a_restart_is_purged_before_its_response(
    nodes: Nodes, is_member: bool
) -> None:
    node = nodes.create(is_member=is_member)
    await node.start()
    await nodes.start(is_member)
    old_feature, old_engine = node.feature, node.engine
    await node.stop(has_requests=True)
    await node.start()
    node.store()
    for name, served in (("a", "bcd"), ("b", "cd")):
        batch_number = old_engine.batch_number
        await write(old_engine, name)
        assert node.list_served() == served
        assert old_engine.batch_number > batch_number > 0
    await end_requests(old_feature)
    assert not node.cutoffs
    assert [len(purge.selectors) for purge in node.feature.history.recent if purge.at_s] == [1, 1]


async def test_write_that_outlasts_a_restart_on_a_full_disk_causes_a_cutoff(
    standalone: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    old_feature, old_engine = standalone.feature, standalone.engine
    await standalone.stop(has_requests=True)
    await standalone.start()
    monkeypatch.setattr("neuro.util.stored_format.replace_file", fail_without_space)
    await write(old_engine, "a")
    await asyncio.sleep(SOON_S)
    assert list_sites(standalone) == ["site.test", "other.test"]
    await end_requests(old_feature)


def fail_without_space(*_: object, **__: object) -> None:
    raise OSError("No space left on device")
