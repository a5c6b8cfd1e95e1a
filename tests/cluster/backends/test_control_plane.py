"""Contract tests of `neuro.cluster.metadata.control_plane_interfaces`, run on every control plane."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import pytest

from neuro.cluster.backends.raft import RaftLog
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.metadata import Op, make_command, owners
from neuro.cluster.metadata.access_patterns import BATCH_BYTES_MAX, AccessPattern, Patterns
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.commands import pack_system_value
from neuro.cluster.metadata.control_plane_interfaces import (
    PurgeRejected,
    PurgeUncertain,
    hash_key,
)
from neuro.cluster.metadata.member_reports import MemberReport
from neuro.cluster.system.cluster_table import ClusterTable
from neuro.engine.cache.purge_rule import Purge, parse_selector
from neuro.features.tls.acme_challenges import ChallengeResponse, ChallengeResponses
from neuro.kvstore.state_machine import Op as KeyOp
from neuro.kvstore.state_machine import make_payload
from tests.cluster.backends import cluster_fixtures
from tests.cluster.backends.cluster_fixtures import (
    KEY,
    KINDS,
    OTHER_KEY,
    SETTINGS,
    SHORT_LEASES,
    SHORT_PURGE_TIMEOUT,
    PlaneCluster,
    holders,
    holding,
    purge_of,
    running_cluster,
    session,
    wait_for_holders,
)
from tests.kvstore.driver.memory_replica import MemoryCluster
from tests.support.https import NoEngine
from tests.support.in_memory_cluster import FAST
from tests.support.lifecycle import enter_service, exit_service
from tests.support.programs import find_program
from tests.support.waiting import wait_for

WITHOUT_RETRIES = replace(SETTINGS, lease_ttl_ms=60_000, propose_ms=60_000, purge_attempt_ms=60_000)
URL_PURGE = Purge(0, 0, False, "test", (parse_selector("url", "http://example.org/"),))
Scenario = Callable[[PlaneCluster], Awaitable[None]]


@pytest.fixture(params=KINDS)
async def group(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[PlaneCluster]:
    async with running_cluster(request.param, tmp_path) as made:
        yield made


def on_all_kinds_at_once(
    settings: ControlPlaneSettings,
) -> Callable[[Scenario], Callable[..., Awaitable[None]]]:
    """Turn a scenario that mostly waits into a test that runs it on all kinds concurrently.

    Each kind has its own cluster. If etcd is missing, it is a separate case, so the others run.
    """
    raft = ("raft", "raft learner")
    needs_etcd = pytest.mark.needs("etcd")
    cases = [pytest.param((*raft, "etcd"), id="all", marks=needs_etcd)]
    if find_program("etcd") is None:
        cases = [
            pytest.param(raft, id="raft"),
            pytest.param(("etcd",), id="etcd", marks=needs_etcd),
        ]

    def decorate(scenario: Scenario) -> Callable[..., Awaitable[None]]:
        async def run(kind: str, group: PlaneCluster) -> None:
            try:
                await scenario(group)
            except (Exception, pytest.fail.Exception) as error:
                error.add_note(f"control plane: {kind}")
                raise

        @pytest.mark.parametrize("kinds", cases)
        async def test(kinds: tuple[str, ...], tmp_path: Path) -> None:
            async with contextlib.AsyncExitStack() as stack:
                groups = {}
                # A start blocks the loop. etcd is last because its leases expire in real time.
                for kind in kinds:
                    (directory := tmp_path / kind).mkdir()
                    cluster = running_cluster(kind, directory, settings)
                    groups[kind] = await stack.enter_async_context(cluster)
                async with asyncio.TaskGroup() as tasks:
                    for kind, group in groups.items():
                        tasks.create_task(run(kind, group))

        return test

    return decorate


@pytest.mark.slow
async def test_announcement_is_visible_on_every_node(group: PlaneCluster) -> None:
    assert group.planes[2].metadata.find(KEY) is None
    group.planes[1].metadata.announce(holding())
    await wait_for_holders(group, (1,))
    for plane in group.planes.values():
        entry = plane.metadata.find(KEY)
        assert entry is not None
        assert (entry.content_hash, entry.size_bytes) == (b"c" * 32, 1_000)
        assert entry.expires_at == 1_900_000_000
    group.planes[3].metadata.announce(holding())
    await wait_for_holders(group, (1, 3))


@pytest.mark.slow
async def test_withdrawal_removes_an_entry_and_the_latest_update_wins(group: PlaneCluster) -> None:
    metadata = group.planes[1].metadata
    metadata.announce(holding())
    metadata.announce(holding(OTHER_KEY))
    await wait_for_holders(group, (1,))
    metadata.withdraw(KEY)
    metadata.withdraw(OTHER_KEY)
    metadata.announce(holding(OTHER_KEY, size=7))
    await wait_for_holders(group, ())
    await wait_for_holders(group, (1,), OTHER_KEY)
    await wait_for(lambda: all(_size(plane) == 7 for plane in group.planes.values()))


def _size(plane: object) -> int:
    entry = plane.metadata.find(OTHER_KEY)  # type: ignore[attr-defined]
    return entry.size_bytes if entry is not None else 0


@pytest.mark.slow
async def test_other_content_takes_the_place_of_what_others_hold(group: PlaneCluster) -> None:
    for node in (1, 2):
        group.planes[node].metadata.announce(holding())
    await wait_for_holders(group, (1, 2))
    group.planes[3].metadata.announce(holding(content=b"n" * 32))
    await wait_for_holders(group, (3,))


@pytest.mark.slow
async def test_announcements_are_batched(group: PlaneCluster) -> None:
    plane = group.planes[1]
    before = plane.member.batches_sent
    keys = [hash_key(b"%d" % number) for number in range(3_000)]
    for key in keys:
        plane.metadata.announce(holding(key))
    await wait_for(lambda: all(holders(group, 3, key) == (1,) for key in keys))
    await wait_for(lambda: plane.member.changes_sent >= len(keys))
    assert plane.member.batches_sent - before <= 3


@pytest.mark.slow
async def test_accesses_are_added_up_over_the_nodes(group: PlaneCluster) -> None:
    group.planes[1].metadata.announce(holding())
    await wait_for_holders(group, (1,))
    group.planes[1].metadata.count_access(KEY)
    group.planes[2].metadata.count_access(KEY, 4)

    def counted() -> bool:
        entry = group.planes[3].metadata.find(KEY)
        return entry is not None and entry.access_count == 5

    await wait_for(counted)


@pytest.mark.slow
async def test_announcements_of_a_leaving_node_are_withdrawn(group: PlaneCluster) -> None:
    group.planes[1].metadata.announce(holding())
    group.planes[2].metadata.announce(holding(OTHER_KEY))
    await wait_for_holders(group, (1,))
    await group.stop(1)
    await wait_for_holders(group, ())
    assert [node.id for node in group.planes[2].metadata.nodes()] == [2, 3]
    await wait_for_holders(group, (2,), OTHER_KEY)


@pytest.mark.slow
@on_all_kinds_at_once(SHORT_LEASES)
async def test_a_node_that_dies_is_withdrawn_by_its_lease_and_comes_back(
    group: PlaneCluster,
) -> None:
    group.planes[3].metadata.announce(holding())
    await wait_for_holders(group, (3,))
    before = group.planes[3].membership.own
    await group.kill(3)
    assert holders(group, 1) == (3,)  # The failure is not detected yet.
    await wait_for_holders(group, ())
    assert [node.id for node in group.planes[2].metadata.nodes()] == [1, 2]
    epochs: list[int] = []
    back = await group.start(3)
    back.membership.watch_epoch(epochs.append)
    await wait_for(lambda: len(group.planes[2].metadata.nodes()) == 3)
    await wait_for(lambda: epochs)
    own = back.membership.own
    assert before is not None
    assert own is not None
    assert own.epoch not in {0, before.epoch}
    assert holders(group, 2) == ()  # Earlier announcements are void.
    back.metadata.announce(holding())
    await wait_for_holders(group, (3,))


@pytest.mark.slow
async def test_content_addresses_are_published(group: PlaneCluster) -> None:
    assert group.planes[2].metadata.nodes()[0].content_address == "127.0.0.1:9001"


@on_all_kinds_at_once(WITHOUT_RETRIES)
@pytest.mark.slow
async def test_only_the_purge_is_written_and_not_leases_reports_or_confirmations(
    group: PlaneCluster,
) -> None:
    planes = group.planes.values()
    await wait_for(lambda: all(plane.own for plane in planes))
    sequence = await group.planes[1].purges.append(purge_of(b"a"))
    await wait_for(lambda: all(plane.purges.last_sequence >= sequence for plane in planes))
    before = await group.count_entries()
    for node, plane in group.planes.items():
        plane.purges.mark_applied(sequence)
        plane.health.publish(MemberReport(region=str(node)), plane.member.epoch)
        await plane._log.renew(timeout_ms=60_000)
    assert (await group.planes[1].purges.wait_applied(sequence, 60)).applied == (1, 2, 3)
    await wait_for(lambda: all(len(plane.read_reports()) == 3 for plane in planes))
    assert group.planes[2].read_reports()[3].region == "3"
    assert await group.count_entries() == before


@pytest.mark.slow
@on_all_kinds_at_once(WITHOUT_RETRIES)
async def test_batched_purges_of_all_nodes_share_an_entry(group: PlaneCluster) -> None:
    collector = group.planes[group.planes[1].oldest_node].purges
    arrived, append = list[bytes](), collector._append_to_batch

    async def record(message: bytes) -> int:
        arrived.append(message)
        return await append(message)

    async def wait_for_all() -> None:
        await wait_for(lambda: len(arrived) == 2)

    offers = collector._calls._offers
    offers["batch-purge"] = offers["batch-purge"]._replace(handler=record)
    collector._next_batch = asyncio.create_task(wait_for_all())
    before = await group.count_entries()
    await asyncio.gather(*(p.purges.append_batched(URL_PURGE) for p in group.planes.values()))
    assert (collector.last_sequence, await group.count_entries()) == (3, before + 1)


@pytest.mark.slow
async def test_a_blocked_cluster_port_loses_no_purge_and_is_reported(group: PlaneCluster) -> None:
    blocked = group.planes[1].oldest_node
    plane = group.planes[1 + blocked % 3]
    plane.health._silence_max_s = 0
    await group.planes[blocked].transport.isolate()
    await plane.purges.append_batched(URL_PURGE)
    await wait_for(lambda: group.planes[blocked].purges.last_sequence)
    group.planes[blocked].purges.mark_applied(1)
    assert blocked in (await plane.purges.wait_applied(1, 0.2)).pending
    await wait_for(lambda: plane.health.list_unresponsive() == (blocked,))


async def test_purges_have_one_order_and_say_who_has_applied_them(group: PlaneCluster) -> None:
    first = await group.planes[1].purges.append(purge_of(b"a"))
    second = await group.planes[2].purges.append(purge_of(b"b"))
    assert second == first + 1
    await wait_for(lambda: all(p.purges.last_sequence == second for p in group.planes.values()))
    for plane in group.planes.values():
        replay = plane.purges.replay(first - 1)
        assert replay.is_complete
        assert [purge.sequence for purge in replay.purges] == [first, second]
        assert [purge.selectors[0].text for purge in replay.purges] == [b"a", b"b"]
        assert [purge.sequence for purge in plane.purges.replay(first).purges] == [second]
    for node in (1, 3):
        group.planes[node].purges.mark_applied(second)
    waiting = asyncio.create_task(group.planes[1].purges.wait_applied(second, 60))
    await wait_for(lambda: group.planes[1].purges.position == second)
    assert not waiting.done()
    group.planes[2].purges.mark_applied(second)
    progress = await asyncio.wait_for(waiting, 20)
    assert (progress.applied, progress.pending, progress.down) == ((1, 2, 3), (), ())


@pytest.mark.slow
async def test_nodes_that_are_behind_confirm_the_purges_that_they_have(group: PlaneCluster) -> None:
    purges = group.planes[1].purges
    first, second = [await purges.append(purge_of(tag)) for tag in (b"a", b"b")]
    await wait_for(lambda: all(p.purges.last_sequence >= second for p in group.planes.values()))
    waits = [asyncio.create_task(purges.wait_applied(each, 60)) for each in (first, second)]
    for sequence, wait in zip((first, second), waits, strict=True):
        assert not wait.done()
        for plane in group.planes.values():
            plane.purges.mark_applied(sequence)
        assert (await wait).applied == (1, 2, 3)


@pytest.mark.slow
@on_all_kinds_at_once(SHORT_LEASES)
async def test_a_purge_names_those_that_are_behind_and_those_that_are_down(
    group: PlaneCluster,
) -> None:
    await group.kill(3)
    await wait_for(lambda: len(group.planes[1].metadata.nodes()) == 2)
    sequence = await group.planes[1].purges.append(purge_of(b"a"))
    group.planes[1].purges.mark_applied(sequence)
    progress = await group.planes[1].purges.wait_applied(sequence, 0.05)
    assert (progress.applied, progress.pending, progress.down) == ((1,), (2,), (3,))


@pytest.mark.slow
async def test_restarted_node_receives_missed_purges(group: PlaneCluster) -> None:
    await group.kill(3)
    sequence = await group.planes[1].purges.append(purge_of(b"missed"))
    back = await group.start(3)
    came = []
    back.purges.watch_purges(lambda: came.append(back.purges.is_current))
    await wait_for(lambda: back.purges.is_current)
    assert [p.sequence for p in back.purges.replay(sequence - 1).purges] == [sequence]
    assert back.purges.identity == group.planes[1].purges.identity
    await wait_for(lambda: True in came)


@pytest.mark.slow
@on_all_kinds_at_once(WITHOUT_RETRIES)
async def test_restarted_node_is_current_only_once_purges_wait_for_it(group: PlaneCluster) -> None:
    await group.stop(3)
    back, epochs = await group.start(3), list[int]()
    back.purges.watch_purges(lambda: epochs.extend([back.member.epoch] * back.purges.is_current))
    await wait_for(lambda: epochs)
    assert epochs[0]


@pytest.mark.slow
@on_all_kinds_at_once(SHORT_PURGE_TIMEOUT)
async def test_without_a_quorum_lookups_work_and_purges_fail(group: PlaneCluster) -> None:
    group.planes[1].metadata.announce(holding())
    await wait_for_holders(group, (1,))
    await group.cut()
    with pytest.raises((PurgeRejected, PurgeUncertain)):
        await group.planes[2].purges.append(purge_of(b"a"))
    with pytest.raises(PurgeRejected):  # By now every node knows that there is no leader.
        await group.planes[2].purges.append(purge_of(b"a"))
    assert holders(group, 3) == (1,)
    group.planes[2].metadata.announce(holding(OTHER_KEY))
    await group.heal()
    await wait_for_holders(group, (2,), OTHER_KEY)
    assert await group.planes[2].purges.append(purge_of(b"a")) >= 1


# -- Contract of `neuro.cluster.metadata.access_patterns.Patterns`.


def patterns_of(group: PlaneCluster, node: int) -> Patterns:
    return group.planes[node].patterns


def recent(group: PlaneCluster, node: int) -> list[AccessPattern]:
    return [pattern for batch in patterns_of(group, node).recent() for pattern in batch]


def is_told(group: PlaneCluster, node: int, pattern: AccessPattern) -> bool:
    """Whether node 2 has the pattern. If not, publish it again.

    A pattern is lost if there is no leader, or if its node has not yet seen its previous batch.
    """
    if pattern in recent(group, 2):
        return True
    patterns_of(group, node).share([pattern])
    return False


@pytest.mark.slow
async def test_patterns_reach_every_node_once_and_in_the_same_order(
    group: PlaneCluster,
) -> None:
    patterns_of(group, 1).share([session(1), session(2)])
    patterns_of(group, 2).share([session(3)])
    await wait_for(lambda: all(len(recent(group, node)) == 3 for node in group.planes))
    assert set(recent(group, 1)) == {session(1), session(2), session(3)}
    assert recent(group, 1) == recent(group, 2) == recent(group, 3)


@pytest.mark.slow
async def test_restarted_node_receives_missed_patterns(group: PlaneCluster) -> None:
    await group.kill(3)
    await wait_for(functools.partial(is_told, group, 1, session(1)))
    await group.start(3)
    await wait_for(lambda: session(1) in recent(group, 3))


@pytest.mark.slow
async def test_patterns_beyond_one_batch_are_dropped(group: PlaneCluster) -> None:
    many = [session(number, url_bytes=1_000) for number in range(100)]
    patterns_of(group, 1).share(many)
    await wait_for(lambda: recent(group, 2))
    told = recent(group, 2)
    assert told == many[: len(told)]
    assert BATCH_BYTES_MAX // 2 < len(told) * 1_000 < BATCH_BYTES_MAX


@pytest.mark.slow
async def test_without_a_quorum_patterns_are_lost_and_purges_are_not_behind_them(
    group: PlaneCluster,
) -> None:
    await group.cut()
    for number in range(50):
        patterns_of(group, 1).share([session(number)])
    await group.heal()

    await wait_for(functools.partial(is_told, group, 1, session(99)))
    assert len([each for each in recent(group, 2) if each != session(99)]) <= 1


@pytest.mark.slow
async def test_pattern_snapshot_is_immutable(group: PlaneCluster) -> None:
    patterns_of(group, 1).share([session(1)])
    await wait_for(lambda: recent(group, 2))
    picture = patterns_of(group, 2).recent()
    await wait_for(functools.partial(is_told, group, 1, session(2)))
    assert [pattern for batch in picture for pattern in batch] == [session(1)]


# -- Contract of the system table, which KV clients cannot read.


def table_of(group: PlaneCluster, node: int) -> ClusterTable:
    return group.planes[node].system


@pytest.mark.slow
async def test_entry_reaches_all_nodes_and_notifies_only_its_owner(group: PlaneCluster) -> None:
    heard: list[str] = []
    leave = table_of(group, 3).watch(owners.ACME_CHALLENGES, heard.extend)
    await table_of(group, 1).put("acme-challenge/http/x", b"text")
    await table_of(group, 2).put("tickets", b"\0\1")
    await wait_for(lambda: len(table_of(group, 3).items("")) == 2)
    assert table_of(group, 3).items("acme-challenge/") == {"acme-challenge/http/x": b"text"}
    assert heard == ["acme-challenge/http/x"]
    leave()
    await table_of(group, 2).put("acme-challenge/http/x", None)
    await wait_for(lambda: table_of(group, 3).items("") == {"tickets": b"\0\1"})


async def test_challenge_response_is_on_a_quorum_when_published(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The ACME server queries whichever member DNS returns, and does not retry."""
    slow = replace(FAST, heartbeat_ms=200, commit_delay_ms=200)
    monkeypatch.setattr(cluster_fixtures, "FAST", slow)
    async with running_cluster("raft", tmp_path) as group:
        known = []
        for node in (1, 2, 3):  # one of them leads
            table = table_of(group, node)
            await ChallengeResponses(table, NoEngine()).show(
                ChallengeResponse("a.test", f"token{node}", b"text")
            )
            name = f"acme-challenge/http/token{node}"
            known.append(sum(name in table_of(group, each).items(name) for each in (1, 2, 3)))
    assert min(known) >= 2


@pytest.mark.slow
async def test_only_one_node_holds_the_lock(group: PlaneCluster) -> None:
    now = [1_000.0]
    for node in (1, 2):
        table_of(group, node)._now_s = lambda: now[0]
    assert await table_of(group, 1).try_lock(60)
    await wait_for(lambda: table_of(group, 2).items("lock"))
    assert not await table_of(group, 2).try_lock(60)
    now[0] += 1
    assert await table_of(group, 1).try_lock(60)
    # A node that has not applied this yet would be rejected and retry later.
    await wait_for(lambda: table_of(group, 2).items("lock") == {"lock": b"1 1061"})
    now[0] += 61
    assert await table_of(group, 2).try_lock(60)
    # Node 1 may not have applied this yet, so its claim is checked against the log.
    assert not await table_of(group, 1).try_lock(60)


@pytest.mark.slow
@on_all_kinds_at_once(SHORT_LEASES)
async def test_lock_expires_by_timeout_or_with_its_nodes_lease(group: PlaneCluster) -> None:
    first, second = table_of(group, 1), table_of(group, 2)
    assert await first.try_lock(600)
    await wait_for(lambda: second.items("lock"))
    await second.unlock()  # This node does not hold the lock.
    assert not await second.try_lock(600)
    await first.unlock()
    await wait_for(lambda: not second.items("lock"))
    assert await second.try_lock(600)
    await wait_for(lambda: table_of(group, 3).items("lock"))
    assert not await table_of(group, 3).try_lock(600)
    await group.kill(2)
    async with asyncio.timeout(60):
        while not await table_of(group, 3).try_lock(600):
            await asyncio.sleep(0.05)


def test_a_snapshot_has_them_and_a_key_of_the_same_name_is_another_thing() -> None:
    state = ReplicatedState()
    command = make_command(Op.SYSTEM, 1, 0, pack_system_value("tickets", b"value", 0))
    assert state.apply(1, 1, command).is_ok
    restored = ReplicatedState()
    restored.restore(state.snapshot())
    assert restored.metadata.system.items("") == {"tickets": (1, b"value")}
    assert b"value" not in b"".join(restored.keys.snapshot())
    broken = make_command(Op.SYSTEM, 1, 0, pack_system_value("tickets", b"", 0)[:-3])
    assert not state.apply(2, 1, broken).is_ok


# -- Which applied entries notify listeners of the cluster log.


async def test_only_metadata_changes_notify_listeners() -> None:
    (replica,) = MemoryCluster(1).replicas
    state = ReplicatedState()
    log = RaftLog(replica, state, lease_ttl_ms=60_000)
    await enter_service(log)
    updates: list[int] = []
    index = 0
    log.watch(lambda: updates.append(index))

    def apply(payload: bytes) -> None:
        nonlocal index
        index += 1
        state.apply(index, 1, payload)
        for listener in replica.listeners:
            listener.on_applied(index)

    apply(make_payload(KeyOp.PUT, "k", b"v", 0))
    updates.clear()  # the first call compares with nothing
    apply(make_payload(KeyOp.PUT, "k", b"v", 0))
    assert updates == []
    apply(make_command(Op.JOIN, 1, 0, b"a:1 a:2"))
    apply(make_payload(KeyOp.TICK, 0, 1_000))
    apply(make_payload(KeyOp.PUT, "k", b"v", 0))
    assert updates == [3]
    await exit_service(log)
    assert not replica.listeners
