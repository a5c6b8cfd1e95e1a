"""The status and readiness of a Raft member."""

from __future__ import annotations

import contextlib
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import ANY

from neuro.cluster.lifecycle.status import ReplicationProgress, StoreStatus
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.state_machine import KvStateMachine
from neuro.kvstore.transport import DialState
from neuro.raft import Change, ChangeKind
from tests.cluster.fake_driver import FakeDriver, make_configuration
from tests.support.in_memory_cluster import InMemoryCluster
from tests.support.steady_loop import LoopClock
from tests.support.waiting import wait_for


class Counters:
    def __getattr__(self, _name: str) -> int:
        return 0


def make_status(driver: Any) -> StoreStatus:
    """Return the status of node 1 or 2, which has a connection only to the other."""
    link = SimpleNamespace(
        node=3 - driver.node.id, state=DialState.OPEN, queue_count=3, queue_bytes=40
    )
    transport: Any = SimpleNamespace(stats=Counters(), peers=lambda: [link])
    api: Any = Counters()
    status = StoreStatus(driver, KvStateMachine(), transport, api, LoopClock())
    status.has_caught_up = True
    return status


async def test_each_condition_is_a_reason_not_to_be_ready_and_the_worst_is_the_fault() -> None:
    driver = FakeDriver(1, make_configuration(1, 2), leader=2)
    status = make_status(driver)
    assert (status.find_faults(), status.find_unready_reasons()) == ([], [])
    driver.vote_gate.is_voteless = True
    driver.is_corrupt = True
    assert status.find_faults() == []
    status.has_caught_up = False
    assert status.find_faults() == ["store_starting"]
    driver.set_leader(0)
    assert status.find_faults() == ["store_no_leader"]
    driver.is_over = True
    assert status.find_faults() == status.find_unready_reasons() == ["store_ended"]
    driver.is_over = False
    driver.node.is_removed = True
    assert status.find_faults() == ["store_removed"]
    assert status.find_unready_reasons() == [
        *("store_no_leader", "store_starting", "store_cannot_vote"),
        *("store_corrupt", "store_removed"),
    ]


async def test_stopped_member_reports_neither_a_leader_nor_progress() -> None:
    driver = FakeDriver(1, make_configuration(1, 2, learners=(3,)), leader=1)
    status = make_status(driver)
    assert status.list_roles() == {1: "leader", 2: "voter", 3: "learner"}
    driver.is_over = True
    assert status.list_roles() == {1: "voter", 2: "voter", 3: "learner"}
    assert status.list_replication_progress() == []


async def test_only_the_leader_reports_the_progress_of_the_members(tmp_path: Path) -> None:
    cluster = InMemoryCluster(2, lambda node: RealDisk(tmp_path / str(node)))
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(cluster.close)
        first = make_status(await cluster.start(1))
        assert (first.describe()["ready"], first.describe()["votes"]) == (False, False)
        second = make_status(await cluster.start(2))
        leader = await cluster.settled_leader()
        if leader.node.id != 1:
            await leader.transfer_leadership(1)
            leader = await cluster.settled_leader()
        await leader.change_members([Change(ChangeKind.ADD_LEARNER, 3, address="node-3")])
        await wait_for(lambda: first.list_replication_progress()[0].lag == 0)
        last_index = leader.node.last_index
        assert first.list_replication_progress() == [
            ReplicationProgress(2, True, ANY, 0),
            ReplicationProgress(3, False, ANY, last_index),
        ]
        assert second.list_replication_progress() == []
        document = first.describe()
        follower_rows = second.describe()["members"]
    assert (document["ready"], document["votes"]) == (True, True)
    assert document["terms"][-1]["leader"] == 1
    rows = document["members"]
    assert [(row["kind"], row["leader"], row["match_index"], row["lag"]) for row in rows] == [
        ("voter", True, last_index, 0),
        ("voter", False, last_index, 0),
        ("learner", False, 0, last_index),
    ]
    assert [(row["link"], row["queue_messages"], row["queue_bytes"]) for row in rows[:2]] == [
        (None, 0, 0),
        ("open", 3, 40),
    ]
    assert [row["progress"] for row in rows[:2]] == [None, "replicate"]
    assert [row["silent_s"] is None for row in rows] == [True, False, False]
    assert [row["match_index"] for row in follower_rows] == [None] * 3


async def test_snapshot_is_reported_with_its_age(tmp_path: Path) -> None:
    cluster = InMemoryCluster(1, lambda node: RealDisk(tmp_path))
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(cluster.close)
        status = make_status(await cluster.start(1))
        leader = await cluster.settled_leader()
        taken = await leader.take_snapshot()
        snapshot = status.describe()["snapshot"]
    assert (snapshot["index"], snapshot["bytes"]) == (taken.index, taken.size_bytes)
    assert snapshot["age_s"] is not None
