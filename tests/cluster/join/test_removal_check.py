"""How a member without a leader learns of its removal, and which responses it ignores."""

from __future__ import annotations

import asyncio

import pytest

from neuro.cluster.join.join_protocol import encode_response
from neuro.cluster.join.removal_check import POLL_S, RemovalCheck
from neuro.cluster.pki import ca
from neuro.raft import Configuration
from neuro.raft.messages import PreVoteReply
from neuro.util.tasks import IDLE_S, sleep_until_tick
from tests.cluster.fake_driver import list_events, make_address, make_configuration, make_endpoint
from tests.cluster.join.simulated_cluster import SimulatedCluster

pytestmark = pytest.mark.virtual_time

FOREIGN = "peer belongs to another cluster"


async def start_check(cluster: SimulatedCluster, leader: int = 0) -> None:
    """Run the first check of member 3, which is not told of any change."""
    member = cluster.third
    member.driver.set_leader(leader)
    await sleep_until_tick(IDLE_S)
    await cluster.run(RemovalCheck(member.files, member.trust, member.driver).run)
    await asyncio.sleep(POLL_S / 2)


def remove_third(cluster: SimulatedCluster) -> None:
    cluster.first.driver.set_configuration(make_configuration(1, 2, removed=(3,)))


async def test_member_without_a_leader_polls_until_it_learns_of_its_removal(
    cluster: SimulatedCluster,
) -> None:
    await cluster.first.ca.import_ca()
    driver = cluster.third.driver
    await start_check(cluster)
    await asyncio.sleep(2 * POLL_S)
    assert driver.processed == []
    remove_third(cluster)
    await asyncio.sleep(POLL_S)
    assert driver.processed == [PreVoteReply(1, 3, driver.node.term, granted=False, removed=True)]
    driver.node.is_removed = True
    await asyncio.sleep(2 * POLL_S)
    assert sorted(cluster.list_recipients("removed")) == [1] * 4 + [2] * 4


async def test_member_with_a_leader_sends_nothing(cluster: SimulatedCluster) -> None:
    await start_check(cluster, leader=1)
    assert cluster.requests == []


async def test_member_without_a_configuration_asks_its_seeds(cluster: SimulatedCluster) -> None:
    cluster.third.driver.set_configuration(Configuration())
    cluster.third.driver.seeds = {2: make_address(2)}
    await start_check(cluster)
    assert cluster.list_recipients("removed") == [2]


async def test_stopped_raft_core_gets_no_notice(cluster: SimulatedCluster) -> None:
    await cluster.first.ca.import_ca()
    remove_third(cluster)
    cluster.third.driver.is_over = True
    await start_check(cluster)
    assert cluster.third.driver.processed == []


@pytest.mark.parametrize("has_list", [False, True])
async def test_foreign_cluster_is_logged_once_and_removes_no_member(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture, *, has_list: bool
) -> None:
    async def respond(line: bytes) -> bytes:
        return encode_response(line, {"removed": True}, *foreign_ca)

    foreign_ca = ca.make_ca("other")
    cluster.responders[make_endpoint(1)] = respond
    if has_list:
        cluster.third.trust.accept_keys(cluster.sign_list(1))
    await start_check(cluster)
    await asyncio.sleep(POLL_S)
    assert [event["peer"] for event in list_events(caplog, FOREIGN)] == [1]
    assert cluster.third.driver.processed == []


async def test_replaced_ca_removes_no_member_and_is_not_reported_as_foreign(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await cluster.first.ca.import_ca()
    cluster.first.driver.is_lagging = True
    remove_third(cluster)
    await cluster.second.ca.rotate(())
    cluster.third.trust.accept_keys(cluster.key_list)
    await start_check(cluster)
    assert cluster.third.driver.processed == []
    assert not list_events(caplog, FOREIGN)
