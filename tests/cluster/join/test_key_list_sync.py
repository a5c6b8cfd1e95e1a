"""Which key lists a member accepts, and how it saves them and pushes them to the others."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from neuro.cluster.join.join_protocol import RESPONSE_TIMEOUT_S, JoinRequest
from neuro.cluster.join.key_list_sync import (
    ACKNOWLEDGMENT,
    ISOLATED_S,
    POLL_S,
    PUSH_OP,
    RETRY_S,
    KeyListSync,
)
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import KeyList, get_key_list_path, load_key_list
from neuro.kvstore.transport import DialState
from neuro.util.tasks import IDLE_S, sleep_until_tick
from tests.cluster.fake_driver import list_events, make_endpoint
from tests.cluster.join.simulated_cluster import Key, SimulatedCluster, make_key

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def sync(cluster: SimulatedCluster) -> KeyListSync:
    """The copy of member 1, which has no list yet."""
    member = cluster.first
    return KeyListSync(member.files, member.trust, member.driver, member.transport)


def push(sync: KeyListSync, key_list: KeyList, sender: Key, source: str = "10.0.0.8:1") -> bool:
    fields = {"op": PUSH_OP, "list": key_list.encoded.decode(), "from": source}
    return sync.receive(JoinRequest(fields, sender.public_key(), ""))


async def test_newer_list_is_enforced_on_every_port_and_no_other_replaces_it(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    sync.install(cluster.sign_list(1, 1, 2, 3))
    newest = cluster.sign_list(2, 1, 2)
    sync.install(newest)
    assert sync.has_changed.is_set()
    for serial in (1, 2):
        sync.install(cluster.sign_list(serial, 1, 2, 3))
    assert cluster.first.trust.allowlist == cluster.first.transport.key_list == newest


async def test_first_list_needs_only_the_endorsement_of_the_ca_in_the_file(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    certificate, key = ca.make_ca("other")
    assert not push(sync, KeyList.start(certificate).sign(key), cluster.second.key)
    assert not push(sync, replace(cluster.sign_list(1), encoded=b"{}"), cluster.second.key)
    assert push(sync, cluster.sign_list(1), make_key())
    assert sync.current == cluster.sign_list(1)


async def test_newer_list_is_accepted_only_from_a_listed_member(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    sync.install(cluster.sign_list(1, 1, 2, 3))
    cluster.remove(3)
    await asyncio.sleep(2 * ISOLATED_S)
    newer = cluster.sign_list(2, 1, 2)
    assert not push(sync, newer, make_key())
    assert not push(sync, newer, cluster.third.key)
    assert not push(sync, newer.sign(make_key()), cluster.second.key)
    assert (sync.current, sync.source) == (cluster.sign_list(1, 1, 2, 3), "")
    assert push(sync, newer, cluster.second.key)
    assert (sync.current, sync.source) == (newer, "10.0.0.8:1")


async def test_replaced_ca_endorses_no_list_even_while_it_is_in_the_file(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    key = make_key()
    rotated = cluster.sign_list(1, 1, 2).with_next_ca(cluster.first_ca[1], key.public_key())
    sync.install(rotated.sign(key))
    assert not push(sync, cluster.sign_list(2, 1, 2), cluster.second.key)


async def test_known_list_is_acknowledged_but_only_a_listed_sender_becomes_the_source(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    known = cluster.sign_list(2, 1, 2)
    sync.install(known)
    assert push(sync, known, make_key())
    assert push(sync, known, cluster.second.key, source="no address")
    assert sync.source == ""


async def test_unknown_sender_is_trusted_only_after_a_long_time_without_a_leader(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    sync.install(cluster.sign_list(1, 1))
    await cluster.run(sync.run_leader_watch)
    await asyncio.sleep(2 * ISOLATED_S + IDLE_S / 2)
    cluster.first.driver.set_leader(0)
    await asyncio.sleep(ISOLATED_S - POLL_S)
    assert not push(sync, cluster.sign_list(2), make_key())
    await asyncio.sleep(3 * POLL_S)
    assert not push(sync, cluster.sign_list(2).sign(make_key()), make_key())
    assert push(sync, cluster.sign_list(2), make_key())


async def test_started_member_and_one_that_briefly_had_a_leader_trust_no_unknown_sender(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    driver = cluster.first.driver
    driver.set_leader(0)
    sync.install(cluster.sign_list(1, 1))
    assert not push(sync, cluster.sign_list(2), make_key())
    await cluster.run(sync.run_leader_watch)
    await asyncio.sleep(2 * ISOLATED_S)
    driver.set_leader(2)
    await asyncio.sleep(2 * POLL_S)
    driver.set_leader(0)
    assert not push(sync, cluster.sign_list(2), make_key())


async def test_list_is_enforced_at_once_and_saved_when_the_disk_recovers(
    cluster: SimulatedCluster, sync: KeyListSync, caplog: pytest.LogCaptureFixture
) -> None:
    path = get_key_list_path(cluster.first.files)
    path.mkdir()
    await cluster.run(sync.run_save_loop)
    sync.install(cluster.sign_list(1, 1))
    await asyncio.sleep(RETRY_S)
    assert len(list_events(caplog, "saving accepted keys failed")) == 1
    path.rmdir()
    await asyncio.sleep(10 * RETRY_S)
    assert load_key_list(cluster.first.files) == sync.current == cluster.sign_list(1, 1)


async def start_pushing(cluster: SimulatedCluster, sync: KeyListSync) -> None:
    """Run the push loop of member 1, with peers that acknowledge every list."""
    for node in (2, 3):
        cluster.listen(make_endpoint(node), ACKNOWLEDGMENT)
    await sleep_until_tick(IDLE_S)
    await cluster.run(sync.run_push_loop)
    await asyncio.sleep(1.5 * POLL_S)


async def test_each_list_is_pushed_once_to_each_other_member(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    await start_pushing(cluster, sync)
    cluster.first.transport.links = {2: DialState.OPEN, 3: DialState.CONNECTING}
    for serial in (1, 2):
        cluster.requests.clear()
        key_list = cluster.sign_list(serial, 1)
        sync.install(key_list)
        await asyncio.sleep(1.5 * RETRY_S)
        assert sorted(cluster.list_recipients(PUSH_OP)) == [2, 3]
        fields = cluster.requests[0].fields
        assert (fields["list"], fields["from"]) == (key_list.encoded.decode(), make_endpoint(1))


async def test_next_list_follows_an_acknowledged_one_without_a_pause(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    await start_pushing(cluster, sync)
    for serial in (1, 2):
        sync.install(cluster.sign_list(serial, 1))
        await asyncio.sleep(POLL_S)
    assert cluster.list_recipients(PUSH_OP).count(2) == 2


@pytest.mark.parametrize("fault", ["rejects", "has no Raft connection"])
async def test_push_is_repeated_with_pauses_while_a_member_may_lack_the_list(
    cluster: SimulatedCluster, sync: KeyListSync, fault: str
) -> None:
    await start_pushing(cluster, sync)
    if fault == "rejects":
        cluster.listen(make_endpoint(3))
    else:
        cluster.first.transport.links = {3: DialState.WAITING}
    sync.install(cluster.sign_list(1, 1))
    await asyncio.sleep(3 * RETRY_S)
    recipients = cluster.list_recipients(PUSH_OP)
    assert recipients.count(2) == 1
    assert 3 <= recipients.count(3) <= 4


async def test_silent_member_gets_one_push_at_a_time_and_delays_no_other(
    cluster: SimulatedCluster, sync: KeyListSync
) -> None:
    await start_pushing(cluster, sync)
    cluster.listen(make_endpoint(2), delay_s=RESPONSE_TIMEOUT_S)
    sync.install(cluster.sign_list(1, 1))
    await asyncio.sleep(2 * RETRY_S)
    assert sorted(cluster.list_recipients(PUSH_OP)) == [2, 3]


async def test_removed_member_pushes_nothing(cluster: SimulatedCluster, sync: KeyListSync) -> None:
    await start_pushing(cluster, sync)
    cluster.first.driver.node.is_removed = True
    sync.install(cluster.sign_list(1, 1))
    await asyncio.sleep(RETRY_S)
    assert cluster.requests == []
