"""The join service as a whole: its endpoint, and the background tasks that it starts."""

from __future__ import annotations

import asyncio

import pytest

from neuro.cluster.join.join_protocol import encode_request, exchange_line
from neuro.cluster.join.join_server import POLL_S
from neuro.cluster.join.key_list_sync import ACKNOWLEDGMENT, ISOLATED_S, PUSH_OP
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import KeyList, load_key_list
from neuro.kvstore.mtls.trust_store import has_signed
from neuro.util.tasks import IDLE_S, sleep_until_tick
from neuro.util.units import parse_address
from tests.cluster.fake_driver import list_events, make_configuration, make_endpoint
from tests.cluster.join.simulated_cluster import (
    CLIENT_HOST,
    Member,
    SimulatedCluster,
    make_key,
)

pytestmark = pytest.mark.virtual_time


async def exchange(member: Member, request: bytes) -> bytes:
    line, _ = await exchange_line(parse_address(member.endpoint), request)
    return line


async def push(member: Member, key_list: KeyList) -> bytes:
    fields = {"op": PUSH_OP, "list": key_list.encoded.decode()}
    return await exchange(member, encode_request(fields, make_key(), None))


async def test_invalid_request_and_rejected_list_get_no_response(cluster: SimulatedCluster) -> None:
    await cluster.first.ca.import_ca()
    assert await exchange(cluster.first, b"Knonsense\n") == b""
    assert await push(cluster.first, cluster.sign_list(1).sign(make_key())) == b""
    assert await push(cluster.first, cluster.sign_list(1)) == ACKNOWLEDGMENT


async def test_request_has_no_effect_before_the_turn_of_its_host(cluster: SimulatedCluster) -> None:
    cluster.turn_s = 1
    pushing = asyncio.create_task(push(cluster.first, cluster.sign_list(1)))
    await asyncio.sleep(cluster.turn_s / 2)
    assert cluster.queued_hosts == [CLIENT_HOST]
    assert cluster.first.trust.allowlist is None
    assert await pushing == ACKNOWLEDGMENT


async def test_ca_is_imported_once_there_is_a_quorum(cluster: SimulatedCluster) -> None:
    cluster.has_quorum = False
    await cluster.first.start()
    await asyncio.sleep(2 * POLL_S)
    cluster.has_quorum = True
    await asyncio.sleep(2 * POLL_S)
    assert cluster.first.trust.allowlist == load_key_list(cluster.first.files) == cluster.key_list


async def test_list_in_the_log_is_enforced_before_the_service_has_started(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    await cluster.second.start()
    assert cluster.second.trust.allowlist == cluster.second.transport.key_list == cluster.key_list


async def test_members_register_and_follow_a_rotation_even_without_its_log_entry(
    cluster: SimulatedCluster,
) -> None:
    for member in cluster.members.values():
        await member.start()
    await asyncio.sleep(2 * POLL_S)
    assert cluster.first.ca.list_unprepared_members() == []
    cluster.third.driver.is_lagging = True
    await cluster.first.ca.rotate(())
    await asyncio.sleep(2 * POLL_S)
    state = cluster.first.ca.require()
    assert all(has_signed(state.certificate, each.loaded) for each in cluster.members.values())
    assert ca.read_ca(cluster.first.files.ca.parent)[0] == state.certificate
    assert cluster.third.trust.allowlist == cluster.key_list


async def test_unreadable_key_file_does_not_keep_a_rotation_from_being_enforced(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await cluster.list_keys()
    cluster.first.files.ca.with_name("ca.key").write_text("damaged")
    await cluster.first.start()
    await cluster.first.ca.rotate(())
    await cluster.first.create_token()
    assert cluster.first.trust.allowlist == cluster.key_list
    assert len(list_events(caplog, "saving cluster CA key failed")) == 1


async def test_leader_admits_a_host_and_blocks_one_whose_token_was_revoked(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    await sleep_until_tick(IDLE_S)
    await cluster.first.start()
    cluster.listen(make_endpoint(8), ACKNOWLEDGMENT)
    for host in (8, 9):
        await cluster.first.redeem(await cluster.first.create_token(), make_key(), host)
    await asyncio.sleep(3.5 * POLL_S)
    assert cluster.configuration.learners == (4,)
    assert cluster.first.transport.blocked == set()
    await cluster.second.call("join_token_revoke")
    await asyncio.sleep(POLL_S)
    assert cluster.first.transport.blocked == {5}


async def test_member_that_has_lost_its_leader_asks_about_its_removal_and_stays_strict(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    await cluster.third.start()
    await asyncio.sleep(2 * ISOLATED_S)
    cluster.first.driver.set_configuration(make_configuration(1, 2, removed=(3,)))
    cluster.third.driver.set_leader(0)
    await asyncio.sleep(2 * POLL_S)
    assert cluster.third.driver.processed
    assert await push(cluster.third, cluster.sign_list(99)) == b""
