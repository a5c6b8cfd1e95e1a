"""One node's purges: acknowledgment, sweeps, restarts, checkpoints and disk errors."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import itertools
import logging
import time
from dataclasses import replace

import pytest

from neuro.abi.records import Selectors
from neuro.engine.cache.purge_rule import (
    INVALIDATION_ACTOR,
    SELECTORS_MAX,
    Purge,
    PurgeInvalid,
    Selector,
    parse_selector,
)
from neuro.engine.storage import purge_journal
from neuro.features.purge import log, purger
from neuro.features.purge.purger import (
    ATTACH_POLL_S,
    CHECKPOINT_INTERVAL_S,
    DISK_RETRY_S,
    QUEUE_WAIT_S,
    SWEEP_PAUSE_FACTOR,
    SWEEP_WAIT_S,
    PurgeBusy,
)
from tests.cluster.coordination.purge_cluster import now_s, settle
from tests.features.purge.purge_node import Node, Nodes, tag, url

pytestmark = pytest.mark.virtual_time
each_kind = pytest.mark.parametrize("selector", [url("a"), tag("a")], ids=["url", "tag"])


async def finish_scan(node: Node) -> None:
    node.slab.is_scanning = False
    await asyncio.sleep(3 * ATTACH_POLL_S)


# -- Acknowledgment.


@each_kind
async def test_purge_is_acknowledged_only_once_it_is_durable_and_in_effect(
    standalone: Node, selector: Selector
) -> None:
    release = standalone.disk.hold()
    purging = await standalone.begin_purge(selector)
    assert not purging.done()
    assert len(standalone.engine.begun) == len(standalone.in_progress) == 1
    release.set()
    report = await purging
    assert (standalone.list_served(), standalone.list_logged()) == ("bcd", [selector])
    assert not standalone.in_progress
    assert report.to_document() == {
        "sequence": 1,
        "nodes": None,
        "soft": False,
        "dry_run": False,
        "objects": 1,
        "bytes": 4,
        "sample": ["http://site.test/a"],
    }


@each_kind
async def test_soft_purge_keeps_the_object(standalone: Node, selector: Selector) -> None:
    assert (await standalone.purge(selector, is_soft=True)).is_soft
    assert standalone.list_served() == "Abcd"


async def test_soft_purge_from_a_clock_that_is_ahead_expires_objects_now(standalone: Node) -> None:
    now = standalone.clock.wall_s()
    await standalone.purger.enqueue(Purge(0, now + 60, True, "test", (url("a"),))).in_effect
    found = standalone.slab.acquire(url("a").text)
    assert found is not None
    expires = found.expires
    found.release()
    assert expires == now


@each_kind
async def test_object_stored_after_the_purge_began_is_kept(
    standalone: Node, selector: Selector
) -> None:
    release = standalone.disk.hold()
    purging = await standalone.begin_purge(selector)
    standalone.store("a")
    release.set()
    await purging
    assert standalone.list_served() == "abcd"


async def test_selectors_are_normalized_and_logged_once(standalone: Node) -> None:
    await standalone.purge(url("a?x"), url("a?y"))
    await standalone.purger.purge_locally([url("b?x")], actor="test")
    assert (standalone.list_served(), standalone.list_logged()) == ("cd", [url("a"), url("b")])


async def test_engine_is_told_what_each_purge_matches_and_which_are_pending(
    standalone: Node,
) -> None:
    prefix = parse_selector("prefix", "http://site.test/c")
    releases = [standalone.disk.hold(), standalone.disk.hold()]
    await standalone.begin_purge(url("a"))
    await standalone.begin_purge(url("d"), tag("b"), prefix)
    matched = Selectors(tuple(url("d").urls()), tuple(prefix.prefixes()), (b"b",))
    assert standalone.engine.begun[1] == matched
    for release, oldest_pending in zip(releases, (1, None), strict=True):
        release.set()
        await settle()
        assert standalone.engine.oldest_pending == oldest_pending
    assert len(standalone.feature.history.recent) == 2


async def test_rolled_back_rules_are_blocked_in_the_engine(standalone: Node) -> None:
    standalone.purger.block_rules(b"digest")
    assert standalone.engine.blocked_rules == [b"digest"]


async def test_concurrent_purges_share_one_write(standalone: Node) -> None:
    write_count = standalone.disk.write_count
    purges = (url("a"), tag("b"), tag("c"))
    reports = await asyncio.gather(*map(standalone.purge, purges))
    assert [(each.sequence, each.objects) for each in reports] == [(1, 1), (2, 2), (3, 2)]
    assert (standalone.list_served(), standalone.disk.write_count) == ("d", write_count + 1)


async def test_purge_of_a_url_needs_one_thread_job_and_an_idle_node_none(standalone: Node) -> None:
    await standalone.purge(url("a"))
    await asyncio.sleep(2 * DISK_RETRY_S)
    assert standalone.disk.job_count == 1


async def test_canceled_request_does_not_cancel_its_purge(standalone: Node) -> None:
    release = standalone.disk.hold()
    (await standalone.begin_purge(tag("a"))).cancel()
    release.set()
    await standalone.purge(url("b"))
    assert standalone.list_served() == "cd"


@each_kind
async def test_dry_run_counts_and_changes_nothing(standalone: Node, selector: Selector) -> None:
    report = (await standalone.purger.dry_run([selector], is_soft=False)).to_document()
    assert (report["sequence"], report["dry_run"], report["objects"]) == (None, True, 1)
    assert (standalone.list_served(), standalone.list_logged()) == ("abcd", [])


async def test_purge_is_audited_unless_it_repeats_an_invalidation(
    standalone: Node, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "neuro.audit")
    await standalone.purger.purge_locally([url("a")], actor=INVALIDATION_ACTOR)
    await standalone.purge(tag("b"), url("c"))
    (record,) = caplog.records
    expected = {"sequence": 2, "by": "test", "soft": False, "count": 2, "first": "tag b"}
    assert expected.items() <= vars(record).items()


# -- Limits.


async def test_purge_needs_a_limited_number_of_selectors(standalone: Node) -> None:
    await standalone.purge(*[url("a")] * SELECTORS_MAX)
    for selectors in ([], [url("b")] * (SELECTORS_MAX + 1)):
        with pytest.raises(PurgeInvalid):
            await standalone.purge(*selectors)
        with pytest.raises(PurgeInvalid):
            await standalone.purger.dry_run(selectors, is_soft=False)
    assert standalone.list_served() == "bcd"


async def test_oversized_purge_does_not_fail_the_others_of_its_write(standalone: Node) -> None:
    large = [replace(url("a"), text=b"%2000d" % number) for number in range(SELECTORS_MAX)]
    other = asyncio.create_task(standalone.purge(url("b")))
    with pytest.raises(PurgeInvalid, match="too large"):
        await standalone.purge(*large)
    assert (await other).objects == 1


async def test_purge_is_refused_if_no_slot_becomes_free_in_time(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(purger, "IN_PROGRESS_MAX", 1)
    node = nodes.create(is_member=False)
    await node.start()
    node.store()
    release = node.disk.hold()
    await node.begin_purge(url("a"))
    started_s = now_s()
    with pytest.raises(PurgeBusy):
        await node.purge(url("b"))
    assert now_s() - started_s == pytest.approx(QUEUE_WAIT_S)
    release.set()
    await node.purge(url("c"))
    assert node.list_served() == "bd"


async def test_stopping_node_acknowledges_no_purge(standalone: Node) -> None:
    standalone.disk.hold()
    standalone.purger.enqueue(Purge(0, 0, False, "test", (url("a"),)))
    await settle()
    queued = await standalone.begin_purge(url("b"))
    await standalone.stop()
    await settle()
    assert queued.cancelled()
    with pytest.raises(PurgeBusy):
        await standalone.purge(url("c"))


# -- Sweeps.


async def test_purge_is_in_effect_and_acknowledged_before_a_slow_sweep(standalone: Node) -> None:
    standalone.disk.hold(after=1)
    started_s = now_s()
    report = await standalone.purge(tag("a"))
    assert now_s() - started_s == pytest.approx(SWEEP_WAIT_S)
    assert (report.objects, report.body_bytes, standalone.list_served()) == (None, None, "bcd")


async def test_purge_during_a_sweep_stays_in_effect_and_gets_the_next_sweep(
    standalone: Node,
) -> None:
    first_sweep = standalone.disk.hold(after=1)
    first = await standalone.begin_purge(tag("a"))
    second = await standalone.begin_purge(tag("b"), tag("c"))
    second_sweep = standalone.disk.hold()
    first_sweep.set()
    assert (await first).objects == 1
    assert standalone.list_served() == "d"
    second_sweep.set()
    assert (await second).objects == 2


async def test_sweep_is_followed_by_a_pause_that_does_not_delay_urls(
    standalone: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "thread_time", itertools.count(step=SWEEP_WAIT_S).__next__)
    assert (await standalone.purge(tag("a"))).objects == 1
    started_s = now_s()
    assert (await standalone.purge(url("b"))).objects == 1
    await standalone.purger.enqueue(Purge(0, 0, False, "test", (tag("c"),))).swept
    assert now_s() - started_s == pytest.approx(SWEEP_PAUSE_FACTOR * SWEEP_WAIT_S)


@each_kind
async def test_purge_during_the_recovery_scan_is_swept_only_after_it(
    standalone: Node, selector: Selector
) -> None:
    standalone.slab.is_scanning = True
    job = standalone.purger.enqueue(Purge(0, 0, False, "test", (selector,)))
    await job.in_effect
    await asyncio.sleep(3 * ATTACH_POLL_S)
    assert (job.swept.done(), standalone.list_served()) == (False, "bcd")
    await finish_scan(standalone)
    assert job.swept.done()


async def test_hidden_objects_return_unless_they_were_purged(standalone: Node) -> None:
    standalone.purger.hide_matching([tag("a"), tag("b")])
    assert standalone.list_served() == "cd"
    await standalone.purge(tag("b"))
    assert standalone.list_served() == "cd"
    standalone.purger.hide_matching([tag("c")])
    assert standalone.list_served() == "ad"
    standalone.purger.hide_matching([])
    assert standalone.list_served() == "acd"


# -- Restarts and checkpoints.


@pytest.mark.parametrize("previous", ["clean", "killed", "crashed"])
async def test_unswept_purge_is_in_effect_from_the_next_start_until_its_sweep(
    standalone: Node, previous: str
) -> None:
    standalone.slab.is_scanning = True
    await standalone.purge(tag("a"), tag("b"))
    standalone.store("b")
    await standalone.stop()
    standalone.slab.previous = previous
    await standalone.start()
    await asyncio.sleep(3 * ATTACH_POLL_S)
    assert (standalone.list_served(), len(standalone.list_logged())) == ("bcd", 2)
    await finish_scan(standalone)
    assert not standalone.list_logged()
    await standalone.restart()
    assert standalone.list_served() == "bcd"


async def test_purges_of_a_discarded_cache_file_do_not_match_new_objects(standalone: Node) -> None:
    await standalone.purge(tag("a"))
    await standalone.stop()
    standalone.slab.close()
    standalone.slab = type(standalone.slab)(8 << 20)
    standalone.slab.is_scanning = True
    await standalone.start()
    standalone.store()
    assert (standalone.list_served(), standalone.list_logged()) == ("abcd", [])


async def test_purge_of_an_empty_cache_spares_later_objects_at_the_next_start(nodes: Nodes) -> None:
    node = nodes.create(is_member=False)
    await node.start()
    await node.purge(tag("d"))
    node.store()
    await node.restart()
    assert node.list_served() == "abcd"


async def test_corrupt_journal_purges_everything_from_before_the_start(standalone: Node) -> None:
    standalone.disk.synced = b"corrupt"
    standalone.slab.is_scanning = True
    await standalone.restart()
    standalone.store("a")
    assert standalone.list_served() == "a"


@each_kind
async def test_purge_leaves_the_journal_only_after_the_cache_file_is_synced(
    standalone: Node, selector: Selector
) -> None:
    await standalone.purge(selector)
    await asyncio.sleep(CHECKPOINT_INTERVAL_S)
    assert (standalone.list_logged(), standalone.slab.sync_count) == ([selector], 0)
    standalone.slab.is_sync_failing = True
    await asyncio.sleep(CHECKPOINT_INTERVAL_S)
    assert standalone.list_logged() == [selector]
    standalone.slab.is_sync_failing = False
    await standalone.purge(url("b"))
    await asyncio.sleep(CHECKPOINT_INTERVAL_S)
    assert (standalone.list_logged(), standalone.slab.sync_count) == ([url("b")], 1)


@pytest.mark.parametrize("is_concurrent", [False, True])
async def test_later_purge_of_a_url_does_not_checkpoint_an_unswept_purge(
    standalone: Node, is_concurrent: bool
) -> None:
    standalone.disk.hold(after=1)
    unswept = asyncio.create_task(standalone.purge(tag("a")))
    if is_concurrent:
        await asyncio.create_task(standalone.purge(url("b")))
    else:
        await unswept
        await standalone.purge(url("b"))
    await asyncio.sleep(3 * CHECKPOINT_INTERVAL_S)
    await standalone.restart()
    assert standalone.list_served() == "cd"


async def test_long_journal_is_compacted_without_waiting_for_a_checkpoint(
    standalone: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log, "RETAINED_MAX", 2)
    for selector, logged_count in ((tag("a"), 1), (url("b"), 2), (url("c"), 0)):
        await standalone.purge(selector)
        await settle()
        assert len(standalone.list_logged()) == logged_count
    assert standalone.slab.sync_count == 1


# -- Disk errors.


async def test_failed_write_fails_the_purge_and_the_node_until_the_disk_recovers(
    standalone: Node, caplog: pytest.LogCaptureFixture
) -> None:
    assert not standalone.feature.find_unready_reasons()
    standalone.disk.fail()
    for _ in range(2):
        with pytest.raises(OSError, match="Input/output"):
            await standalone.purge(url("a"))
    assert not standalone.in_progress
    write_count = standalone.disk.write_count
    await asyncio.sleep(2.5 * DISK_RETRY_S)
    assert standalone.disk.write_count == write_count + 2
    assert standalone.feature.find_unready_reasons() == ["purges_failing"]
    assert caplog.messages == ["cannot write purges to disk"]
    standalone.disk.error = None
    await asyncio.sleep(DISK_RETRY_S)
    assert not standalone.feature.find_unready_reasons()


async def test_next_purge_retries_a_failed_disk_at_once(standalone: Node) -> None:
    standalone.disk.fail()
    with pytest.raises(OSError, match="Input/output"):
        await standalone.purger.purge_locally([url("a")], actor="test")
    standalone.disk.error = None
    assert (await standalone.begin_purge(url("b"))).done()
    assert (standalone.purger.is_disk_failing, standalone.list_logged()) == (False, [url("b")])


async def test_node_without_a_cache_stays_ready_on_a_failing_disk(nodes: Nodes) -> None:
    node = nodes.create(is_member=False)
    node.has_cache = False
    await node.start()
    node.disk.fail()
    with pytest.raises(OSError, match="Input/output"):
        await node.purge(url("a"))
    assert not node.feature.find_unready_reasons()


async def test_unexpected_error_fails_the_purge_and_is_not_blamed_on_the_disk(
    standalone: Node, caplog: pytest.LogCaptureFixture
) -> None:
    standalone.disk.error = MemoryError()
    with pytest.raises(MemoryError):
        await standalone.purge(url("a"))
    assert caplog.messages == ["background task failed, restarting"]
    caplog.clear()
    standalone.disk.error = None
    assert (await standalone.purge(url("b"))).objects == 1


async def test_failed_compaction_is_repeated(
    standalone: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(purge_journal, "COMPACTION_BYTES", 0)
    standalone.slab.is_sync_failing = True
    await standalone.purge(url("a"))
    await asyncio.sleep(1.5 * DISK_RETRY_S)
    assert (standalone.purger.is_disk_failing, standalone.list_logged()) == (True, [url("a")])
    standalone.slab.is_sync_failing = False
    await asyncio.sleep(DISK_RETRY_S)
    assert (standalone.purger.is_disk_failing, standalone.list_logged()) == (False, [])


@pytest.mark.parametrize("is_swept", [False, True])
async def test_repair_keeps_the_purges_of_a_short_journal_and_unswept_ones(
    standalone: Node, monkeypatch: pytest.MonkeyPatch, is_swept: bool
) -> None:
    if not is_swept:
        monkeypatch.setattr(log, "RETAINED_MAX", 0)
        standalone.slab.is_scanning = True
    await standalone.purge(tag("a"))
    standalone.disk.fail()
    with pytest.raises(OSError, match="Input/output"):
        await standalone.purge(url("b"))
    standalone.disk.error = None
    await asyncio.sleep(1.5 * DISK_RETRY_S)
    assert (standalone.purger.is_disk_failing, standalone.list_logged()) == (False, [tag("a")])


async def test_full_journal_is_reported_as_a_disk_error(
    standalone: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(purge_journal, "FILE_BYTES_MAX", 0)
    with pytest.raises(OSError, match="journal is full"):
        await standalone.purge(url("a"))


async def test_node_starts_on_a_read_only_file_system(nodes: Nodes) -> None:
    node = nodes.create(is_member=False)
    node.disk.error = OSError(errno.EROFS, "Read-only file system")
    await node.start()
    with pytest.raises(OSError, match="Read-only"):
        await node.purge(url("a"))


async def test_journal_record_of_an_unknown_kind_purges_everything(standalone: Node) -> None:
    await standalone.stop()
    path = standalone.directory / log.PURGE_LOG_NAME
    with contextlib.closing(purge_journal.PurgeJournal.open(path)) as journal:
        journal.append(purge_journal.KIND_MAX, bytes(24))  # As long as a cluster position.
    await standalone.start()
    assert standalone.list_served() == ""
