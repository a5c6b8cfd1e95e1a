"""Purges in a cluster: acknowledgment, catch-up, lost purges, and nodes that were alone."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace

import pytest

from neuro.cluster.backends.replicated_log import LogUnavailable
from neuro.cluster.coordination import purge_log, rewind_alert
from neuro.cluster.metadata.control_plane_interfaces import (
    PurgeProgress,
    PurgeRejected,
    PurgeUncertain,
)
from neuro.engine.cache.purge_rule import Purge, PurgePosition, SelectorKind
from neuro.features.purge import cluster_purge
from neuro.features.purge.cluster_purge import APPLIED_WAIT_S, FIRST_PEER_POLL_S, RETRY_S
from neuro.features.purge.feature import CATCH_UP_WAIT_S
from neuro.features.purge.lag_monitor import POLL_S, SLOW_POLL_S, PurgeLagMonitor
from neuro.features.purge.purger import ATTACH_POLL_S, CHECKPOINT_INTERVAL_S, PurgeBusy
from neuro.util.service import run_tasks
from tests.cluster.coordination.purge_cluster import (
    IDENTITY,
    OTHER_IDENTITY,
    make_purge,
    now_s,
    settle,
)
from tests.features.purge.purge_node import Node, Nodes, tag, url

pytestmark = pytest.mark.virtual_time
LAG_MAX_S = 15


async def start_pair(nodes: Nodes) -> list[Node]:
    """Start two nodes, and wait until the first has noticed the second."""
    pair = await nodes.start(2)
    await asyncio.sleep(2 * FIRST_PEER_POLL_S)
    return pair


def read_position(node: Node, identity: bytes = IDENTITY) -> int:
    """Return the position in the cluster's log that would survive a power failure."""
    with node.open_synced_log() as log:
        assert log.shared_position.identity == identity
        return log.shared_position.sequence


def read_metrics(node: Node) -> object:
    ((_, values),) = node.feature.read_metrics()
    return values


def replace_log(nodes: Nodes, *purges: Purge) -> None:
    """Give the cluster another log, as after the loss of etcd's data."""
    cluster = nodes.cluster
    cluster.identity = OTHER_IDENTITY
    cluster.messages.clear()
    for member in cluster.members.values():
        member.machine.purges = type(member.machine.purges)()
    cluster.commit(*purges)


# -- Acknowledgment.


@pytest.mark.parametrize("slow_index", [0, 1], ids=["own disk", "peer's disk"])
async def test_purge_is_acknowledged_once_it_is_durable_on_all_live_nodes(
    nodes: Nodes, slow_index: int
) -> None:
    pair = await start_pair(nodes)
    slow = pair[slow_index]
    release = slow.disk.hold()
    purging = await pair[0].begin_purge(tag("a"))
    await asyncio.sleep(APPLIED_WAIT_S / 2)
    assert not purging.done()
    assert slow.feature.get_position() == slow.member.purges.position == 0
    assert read_metrics(slow) == {"catchup_active": 0, "lag": 1, "revalidating": 0}
    release.set()
    report = await purging
    assert (report.sequence, report.objects) == (1, 1)
    assert report.progress == PurgeProgress((1, 2), (), ())
    for node in pair:
        assert (node.list_served(), node.list_logged()) == ("bcd", [tag("a")])
        assert read_position(node) == node.feature.get_position() == 1


async def test_purge_is_never_acknowledged_before_it_is_in_effect_on_its_own_node(
    nodes: Nodes,
) -> None:
    first, _ = await start_pair(nodes)
    first.disk.hold()
    purging = await first.begin_purge(url("a"))
    await asyncio.sleep(3 * APPLIED_WAIT_S)
    assert not purging.done()
    purging.cancel()


async def test_report_names_the_nodes_that_have_not_applied_the_purge(nodes: Nodes) -> None:
    first, isolated, down = await nodes.start(3)
    isolated.member.disconnect()
    await down.stop()
    started_s = now_s()
    report = await first.purge(url("a"))
    assert report.to_document()["nodes"] == {"applied": [1], "pending": [2], "down": [3]}
    assert now_s() - started_s == pytest.approx(APPLIED_WAIT_S)
    isolated.member.connect()
    await settle()
    assert isolated.list_served() == "bcd"


async def test_purge_without_a_quorum_is_rejected_and_changes_nothing(nodes: Nodes) -> None:
    first, _ = await start_pair(nodes)
    first.member.disconnect()
    with pytest.raises(PurgeRejected):
        await first.purge(url("a"))
    assert first.list_served() == "abcd"


async def test_stopped_member_commits_no_purge(nodes: Nodes) -> None:
    first, _ = await start_pair(nodes)
    await first.stop()
    with pytest.raises(PurgeBusy):
        await first.purge(url("a"))


async def test_node_that_stops_before_applying_its_purge_reports_itself_as_pending(
    nodes: Nodes,
) -> None:
    first, _ = await start_pair(nodes)
    first.disk.hold()
    nodes.cluster.commit(make_purge("a"))
    purging = await first.begin_purge(url("b"))
    await first.stop()
    report = await purging
    assert (report.objects, report.progress) == (None, PurgeProgress((2,), (1,), ()))
    await first.start()
    assert first.list_served() == "cd"


async def test_only_the_newest_purges_of_a_burst_report_their_counts(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_purge, "JOBS_KEPT", 2)
    first, _ = await start_pair(nodes)
    reports = await asyncio.gather(*(first.purge(url(name)) for name in "abc"))
    assert [report.objects for report in reports] == [None, 3, 3]
    assert read_position(first) == 3


async def test_audit_log_has_the_number_of_the_purge_in_the_cluster(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    first, _ = await start_pair(nodes)
    await first.purger.purge_locally([url("a")], actor="test")
    caplog.set_level(logging.INFO, "neuro.audit")
    await first.purge(url("b"))
    assert [vars(record)["sequence"] for record in caplog.records] == [1, 1]


async def test_purges_of_one_write_record_the_position_of_the_last(nodes: Nodes) -> None:
    first, _ = await start_pair(nodes)
    first.disk.hold(after=1)
    nodes.cluster.commit(*map(make_purge, "abc"))
    await settle()
    assert read_position(first) == 3


async def test_local_purge_does_not_change_the_recorded_position(nodes: Nodes) -> None:
    first, second = await start_pair(nodes)
    release = first.disk.hold()
    local = [asyncio.create_task(first.purger.purge_locally([url("a")], actor="test"))]
    await settle()
    local.append(asyncio.create_task(first.purger.purge_locally([url("b")], actor="test")))
    nodes.cluster.commit(make_purge("c"))
    await settle()
    release.set()
    await asyncio.gather(*local)
    await first.purger.purge_locally([url("d")], actor="test")
    await asyncio.sleep(2 * CHECKPOINT_INTERVAL_S)
    assert (first.list_logged(), read_position(first), second.list_served()) == ([], 1, "abd")


# -- Disk errors.


async def test_node_with_a_failing_disk_confirms_nothing_and_retries(nodes: Nodes) -> None:
    first, failing = await start_pair(nodes)
    failing.disk.fail()
    assert (await first.purge(url("a"))).progress == PurgeProgress((1,), (2,), ())
    assert failing.feature.get_position() == 0
    failing.disk.error = None
    await asyncio.sleep(1.5 * RETRY_S)
    assert (failing.list_served(), failing.feature.get_position()) == ("bcd", 1)


async def test_own_disk_error_fails_the_request_and_the_next_one_retries(nodes: Nodes) -> None:
    first, second = await start_pair(nodes)
    first.disk.fail()
    with pytest.raises(OSError, match="Input/output"):
        await first.purge(url("a"))
    first.disk.error = None
    assert (await first.begin_purge(url("b"))).result().sequence == 2
    assert first.list_served() == second.list_served() == "cd"


# -- Catch-up.


async def test_restarted_node_serves_no_old_object_until_it_has_caught_up(nodes: Nodes) -> None:
    first, second = await start_pair(nodes)
    await second.stop()
    await first.purge(tag("a"))
    await second.start(is_connected=False)
    second.store("d")
    assert second.list_served() == "d"
    assert read_metrics(second) == {"catchup_active": 1, "lag": 0, "revalidating": 0}

    second.member.receive()  # The replica may still lack later purges.
    await settle()
    assert (second.list_served(), second.feature.get_position()) == ("d", 1)

    await first.purge(tag("b"))
    release = second.disk.hold()
    second.member.connect()
    await settle()
    assert second.list_served() == "d"
    release.set()
    await settle()
    assert (second.list_served(), second.feature.is_catching_up()) == ("cd", False)


async def test_catch_up_does_not_end_if_the_replica_becomes_current_during_a_write(
    nodes: Nodes,
) -> None:
    _, second = await start_pair(nodes)
    await second.restart(is_connected=False)
    nodes.cluster.commit(make_purge("a"))
    first_write = second.disk.hold()
    second.disk.hold()
    second.member.receive()
    await settle()
    nodes.cluster.commit(make_purge("b"))
    second.member.connect()
    await settle()
    first_write.set()
    await settle()
    assert (second.feature.get_position(), second.list_served()) == (1, "")


async def test_catch_up_does_not_end_while_the_disk_fails(nodes: Nodes) -> None:
    _, second = await start_pair(nodes)
    await second.stop()
    nodes.cluster.commit(make_purge("a"))
    second.disk.fail()
    await second.start()
    await asyncio.sleep(2 * RETRY_S)
    assert second.list_served() == ""


async def test_catch_up_applies_all_batches_and_only_one_during_the_recovery_scan(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(purge_log, "REPLAY_MAX", 1)
    _, second = await start_pair(nodes)
    await second.stop()
    nodes.cluster.commit(*map(make_purge, "abc"))
    second.slab.is_scanning = True
    await second.start()
    assert (second.feature.get_position(), second.list_served()) == (1, "")
    second.slab.is_scanning = False
    await asyncio.sleep(2 * ATTACH_POLL_S)
    assert (second.feature.get_position(), second.list_served()) == (3, "d")


async def test_catch_up_of_one_batch_does_not_wait_for_the_recovery_scan(nodes: Nodes) -> None:
    _, second = await start_pair(nodes)
    await second.stop()
    nodes.cluster.commit(make_purge("a"))
    second.slab.is_scanning = True
    await second.start()
    assert second.list_served() == "bcd"


async def test_restart_repeats_no_purge_and_writes_nothing(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    first, second = await start_pair(nodes)
    await first.purge(url("a"))
    second.store("a")
    await second.restart()  # Its checkpoint empties the journal.
    write_count = second.disk.write_count
    caplog.set_level(logging.INFO, "neuro.edge")
    await second.restart()
    assert (second.list_served(), second.member.purges.position) == ("abcd", 1)
    assert second.disk.write_count == write_count
    await first.purge(url("b"))
    assert caplog.messages.count("purge catch-up finished") == 1


@pytest.mark.parametrize("is_first_worker", [False, True])
async def test_only_a_replacement_worker_lets_connections_wait_for_catch_up(
    nodes: Nodes, is_first_worker: bool
) -> None:
    _, second = await start_pair(nodes)
    await second.restart(is_connected=False)
    started_s = now_s()
    asyncio.get_running_loop().call_later(CATCH_UP_WAIT_S / 2, second.member.connect)
    await second.feature.finish_start(is_first_worker=is_first_worker)
    assert second.feature.is_catching_up() is is_first_worker
    assert now_s() - started_s < CATCH_UP_WAIT_S
    await asyncio.sleep(CATCH_UP_WAIT_S)


async def test_removed_node_keeps_hiding_what_it_caches(nodes: Nodes) -> None:
    _, second = await start_pair(nodes)
    second.member.is_removed.set()
    await settle()
    assert (second.list_served(), second.feature.is_catching_up()) == ("", True)
    second.store()
    await asyncio.sleep(RETRY_S)
    assert second.list_served() == ""


# -- Purges that the log has lost.


async def test_unreadable_purge_purges_everything(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    first, _ = await start_pair(nodes)
    nodes.cluster.messages.append(b"\x90")
    nodes.cluster.commit(make_purge("a"))
    await settle()
    assert (first.list_served(), read_position(first)) == ("", 2)
    assert vars(caplog.records[-1])["reason"] == "the log no longer has them"


@pytest.mark.parametrize("names", ["", "ab"])
async def test_log_that_was_replaced_during_downtime_purges_everything_once(
    nodes: Nodes, caplog: pytest.LogCaptureFixture, names: str
) -> None:
    _, second = await start_pair(nodes)
    await second.stop()
    replace_log(nodes, *map(make_purge, names))
    await second.start()
    assert (second.list_served(), second.feature.is_catching_up()) == ("", False)
    assert vars(caplog.records[-1])["reason"] == "the log was replaced"
    second.store()
    await second.restart()
    assert (second.list_served(), read_position(second, OTHER_IDENTITY)) == ("abcd", len(names))


async def test_first_purge_of_another_log_purges_everything_before_the_replica_is_current(
    nodes: Nodes,
) -> None:
    _, second = await start_pair(nodes)
    await second.stop()
    replace_log(nodes, make_purge("a"))
    await second.start(is_connected=False)
    second.member.receive()
    await settle()
    second.member.connect()
    await settle()
    assert second.list_served() == ""


@pytest.mark.parametrize("is_current_at_start", [False, True])
async def test_log_that_was_restored_from_an_older_backup_purges_everything(
    nodes: Nodes, is_current_at_start: bool
) -> None:
    first, second = await start_pair(nodes)
    await first.purge(url("a"))
    await first.stop()
    await second.stop()
    nodes.cluster.messages.clear()
    await second.start(is_connected=is_current_at_start)
    second.member.receive()
    await settle()
    second.member.connect()
    await settle()
    assert second.list_served() == ""
    second.store()
    await second.purge(url("b"))
    assert second.list_served() == "acd"


async def test_restore_is_noticed_after_a_downtime_in_which_the_numbers_were_reused(
    nodes: Nodes,
) -> None:
    first, second = await start_pair(nodes)
    await first.purge(url("a"))
    await first.stop()
    await second.stop()
    nodes.cluster.messages.clear()
    nodes.cluster.commit(make_purge("b"))
    await second.start()
    assert (second.list_served(), second.feature.find_warnings()) == ("", ["log_rewound"])
    second.store()
    await second.restart()
    assert (second.list_served(), second.feature.find_warnings()) == ("abcd", [])


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
async def test_node_that_missed_a_lost_purge_purges_everything_when_another_notices_the_loss(
    nodes: Nodes, order: tuple[int, int]
) -> None:
    pair = await start_pair(nodes)
    await pair[1].stop()
    await pair[0].purge(url("a"))
    await pair[0].stop()
    nodes.cluster.messages.clear()
    for index in order:
        await pair[index].start()
    assert [node.list_served() for node in pair] == ["", ""]


async def test_loss_is_committed_once_although_the_log_and_the_disk_fail(nodes: Nodes) -> None:
    first, second = await start_pair(nodes)
    await first.purge(url("a"))
    await second.stop()
    await first.stop()
    nodes.cluster.messages.clear()
    await first.start(is_connected=False)
    first.member.propose_error = LogUnavailable("no quorum")
    first.disk.fail()
    first.member.connect()
    await asyncio.sleep(20 * RETRY_S)
    first.member.propose_error = None
    await asyncio.sleep(20 * RETRY_S)
    first.disk.error = None
    await asyncio.sleep(20 * RETRY_S)
    assert (len(nodes.cluster.messages), read_position(first)) == (1, 1)


async def test_alert_about_a_replaced_log_ends_by_itself(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rewind_alert, "DURATION_S", RETRY_S)
    first, _ = await start_pair(nodes)
    assert first.feature.list_alerts(None) == []
    replace_log(nodes)
    await settle()
    (alert,) = first.feature.list_alerts(None)
    assert "newer state (purges)" in alert["text"]
    await asyncio.sleep(RETRY_S)
    assert (first.feature.list_alerts(None), first.feature.find_warnings()) == ([], [])


async def test_position_in_a_replaced_log_acknowledges_no_purge(nodes: Nodes) -> None:
    first, _ = await start_pair(nodes)
    await first.purge(url("a"))
    release = first.disk.hold()
    replace_log(nodes)
    purging = await first.begin_purge(url("b"))
    await asyncio.sleep(3 * APPLIED_WAIT_S)
    assert not purging.done()
    release.set()
    assert (await purging).progress == PurgeProgress((1, 2), (), ())


async def test_purge_that_the_log_loses_before_it_is_applied_is_uncertain(nodes: Nodes) -> None:
    first, _ = await start_pair(nodes)
    release = first.disk.hold()
    purging = await first.begin_purge(url("a"))
    replace_log(nodes)
    release.set()
    with pytest.raises(PurgeUncertain):
        await purging


async def test_running_node_applies_the_reused_numbers_of_another_log(nodes: Nodes) -> None:
    first, second = await start_pair(nodes)
    await first.purge(url("a"))
    replace_log(nodes)
    await settle()
    assert second.list_served() == ""
    second.store()
    assert (await first.purge(url("b"))).sequence == 1
    assert second.list_served() == "acd"


async def test_write_for_a_replaced_log_confirms_no_purge_of_the_new_log(nodes: Nodes) -> None:
    first, second = await start_pair(nodes)
    release = second.disk.hold()
    nodes.cluster.commit(make_purge("a"))
    await settle()
    replace_log(nodes)
    release.set()
    await settle()
    second.store()
    second.disk.hold()
    assert (await first.purge(url("b"))).progress == PurgeProgress((1,), (2,), ())


async def test_node_records_no_log_before_its_replica_is_current(nodes: Nodes) -> None:
    node = nodes.create()
    await node.start(is_connected=False)
    node.member.receive()
    await settle()
    with node.open_synced_log() as log:
        assert log.shared_position == PurgePosition()
    node.member.connect()
    await settle()
    with node.open_synced_log() as log:
        assert log.shared_position.identity == IDENTITY


# -- A node that has never had a peer.


async def test_single_node_commits_one_placeholder_per_start_and_keeps_its_cache(
    nodes: Nodes,
) -> None:
    (only,) = await nodes.start(1)
    reports = await asyncio.gather(only.purge(url("a")), only.purge(url("b")))
    assert [report.progress for report in reports] == [PurgeProgress((1,), (), ())] * 2
    (placeholder,) = map(Purge.from_bytes, nodes.cluster.messages)
    assert [selector.kind for selector in placeholder.selectors] == [SelectorKind.ALL]
    await only.restart(is_connected=False)
    assert only.list_served() == "cd"
    only.member.connect()
    await only.purge(url("c"))
    assert (only.list_served(), len(nodes.cluster.messages), read_position(only)) == ("d", 2, 0)


async def test_single_node_records_no_position_after_its_placeholder(nodes: Nodes) -> None:
    (only,) = await nodes.start(1)
    await only.purge(url("a"))
    await only.restart()
    await only.purge(url("b"))
    assert read_position(only) == 0


async def test_placeholder_is_repeated_once_a_later_position_is_recorded(nodes: Nodes) -> None:
    (only,) = await nodes.start(1)
    await only.purge(url("a"))
    nodes.cluster.commit(make_purge("b"))
    await settle()
    await only.purge(url("c"))
    assert (only.list_served(), len(nodes.cluster.messages), read_position(only)) == ("d", 3, 2)


async def test_joining_node_purges_what_it_cached_if_the_first_node_has_purged(
    nodes: Nodes,
) -> None:
    (first,) = await nodes.start(1)
    await first.purge(url("a"))
    joining = nodes.create()
    joining.store()
    await asyncio.sleep(3 * FIRST_PEER_POLL_S)
    await joining.start()
    assert joining.list_served() == ""
    await asyncio.sleep(2 * FIRST_PEER_POLL_S)
    await first.restart()
    assert first.list_served() == "bcd"


async def test_old_copy_of_the_first_node_applies_its_own_placeholder(nodes: Nodes) -> None:
    (first,) = await nodes.start(1)
    old_journal = first.disk.synced
    await first.purge(url("a"))
    await nodes.start(1)
    first.disk.synced = old_journal
    await first.restart()
    assert first.list_served() == ""


async def test_placeholder_of_another_node_is_applied_by_a_single_node(nodes: Nodes) -> None:
    (only,) = await nodes.start(1)
    await only.purge(url("a"))
    placeholder = Purge.from_bytes(nodes.cluster.messages[0])
    nodes.cluster.commit(replace(placeholder, actor=placeholder.actor.replace("1", "2")))
    await settle()
    assert only.list_served() == ""


async def test_purge_reaches_a_node_that_joins_during_the_write(nodes: Nodes) -> None:
    (first,) = await nodes.start(1)
    release = first.disk.hold()
    purging = await first.begin_purge(url("a"))
    (joined,) = await nodes.start(1)
    release.set()
    report = await purging
    assert (report.sequence, report.objects) == (2, 1)
    assert (report.progress, joined.list_served()) == (PurgeProgress((1, 2), (), ()), "bcd")


async def test_placeholder_is_not_repeated_if_a_node_joins_during_its_commit(nodes: Nodes) -> None:
    (first,) = await nodes.start(1)
    first.member.disconnect()
    purging = await first.begin_purge(url("a"))
    await nodes.start(1)
    first.member.connect()
    assert (await purging).sequence == 2


async def test_single_node_that_stops_before_the_write_refuses_the_purge(nodes: Nodes) -> None:
    (only,) = await nodes.start(1)
    only.disk.hold()
    nodes.cluster.commit(make_purge("a"))  # Its write delays the placeholder.
    purging = await only.begin_purge(url("b"))
    await only.stop()
    with pytest.raises(PurgeBusy):
        await purging


async def test_purge_is_uncertain_if_it_cannot_reach_a_node_that_has_just_joined(
    nodes: Nodes,
) -> None:
    (first,) = await nodes.start(1)
    release = first.disk.hold()
    purging = await first.begin_purge(url("a"))
    await nodes.start(1)
    first.member.propose_error = LogUnavailable("no quorum")
    release.set()
    with pytest.raises(PurgeUncertain):
        await purging
    assert first.list_served() == "bcd"


# -- The purge lag.


@pytest.mark.parametrize("fault", ["isolated", "frozen disk"])
async def test_node_that_misses_purges_revalidates_until_it_recovers(
    nodes: Nodes, fault: str, caplog: pytest.LogCaptureFixture
) -> None:
    await nodes.start(1)
    node = nodes.create()
    node.lag_max_s = LAG_MAX_S
    await node.start()
    await asyncio.sleep(2 * LAG_MAX_S)
    caplog.set_level(logging.INFO, "neuro.edge")
    release = node.disk.hold()
    if fault == "isolated":
        node.member.disconnect()
    nodes.cluster.commit(make_purge("a"))

    await asyncio.sleep(LAG_MAX_S - SLOW_POLL_S - POLL_S)
    assert node.feature.find_lag_warnings() == []
    await asyncio.sleep(SLOW_POLL_S + 2 * POLL_S)
    assert node.feature.find_lag_warnings() == ["purges_lagging"]
    await asyncio.sleep(LAG_MAX_S)

    release.set()
    node.member.connect()
    await asyncio.sleep(2 * SLOW_POLL_S)
    assert not node.feature.is_lagging()
    assert caplog.messages == ["purge lag exceeded, revalidating", "purge lag recovered"]


async def test_lag_is_checked_rarely_while_it_is_far_from_the_limit(nodes: Nodes) -> None:
    (member,) = await nodes.cluster.start(1)
    checked_at_s: list[float] = []

    def has_peers() -> bool:
        checked_at_s.append(now_s())
        return True

    slab = nodes.create().slab
    monitor = PurgeLagMonitor(member.purges, slab, has_peers, lag_max_s=LAG_MAX_S, now_s=0)
    async with run_tasks(monitor.run):
        await asyncio.sleep(3 * SLOW_POLL_S)
    assert checked_at_s[2] - checked_at_s[1] == pytest.approx(SLOW_POLL_S)


async def test_node_without_a_cluster_reports_no_progress(standalone: Node) -> None:
    feature = standalone.feature
    assert (feature.is_catching_up(), feature.is_lagging()) == (False, False)
    assert (feature.get_position(), list(feature.read_metrics())) == (0, [])
