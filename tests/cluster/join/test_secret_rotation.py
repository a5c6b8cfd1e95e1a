"""What follows the removal of a member: closed connections, a new CA and new ticket keys."""

from __future__ import annotations

import asyncio
import json
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.join.join_token import JoinError, derive_token_id
from neuro.cluster.join.revocation import (
    POLL_S,
    SecretRotation,
    disconnect_removed_members,
    is_accepted_node,
)
from neuro.cluster.metadata import owners
from neuro.config.revision import Revision
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.raft import NotLeader
from neuro.util.tasks import IDLE_S, sleep_until_tick
from tests.cluster.fake_driver import FakeDriver, list_events, make_configuration
from tests.cluster.join.simulated_cluster import Member, SimulatedCluster, make_key

pytestmark = pytest.mark.virtual_time


def make_rotation(member: Member, *, is_managed: bool = True) -> SecretRotation:
    issuer = member.service.issuer if is_managed else None
    return SecretRotation(member.driver, member.table, issuer)


def read_generation(cluster: SimulatedCluster) -> list[int] | None:
    generation: list[int] | None = json.loads(cluster.read(owners.GENERATION.prefix) or "null")
    return generation


async def pass_polls(count: int = 1) -> None:
    await asyncio.sleep((count + 0.1) * POLL_S)


class Connection:
    """A TLS transport whose peer has presented a member's certificate."""

    def __init__(self, peer: Member) -> None:
        self._der = peer.certificate.public_bytes(Encoding.DER)
        self._is_closed = False

    def get_extra_info(self, _name: str) -> object:
        return SimpleNamespace(getpeercert=lambda binary_form: self._der)

    def is_closing(self) -> bool:
        return self._is_closed

    def abort(self) -> None:
        self._is_closed = True


@pytest.mark.parametrize(("is_managed", "accepted"), [(True, [1, 2, 5]), (False, [1, 2, 4, 5])])
def test_removed_nodes_are_rejected_and_with_a_managed_ca_also_unknown_ones(
    *, is_managed: bool, accepted: list[int]
) -> None:
    driver: Any = FakeDriver(5, make_configuration(1, learners=(2,), removed=(3,)))
    nodes = range(1, 6)
    assert [n for n in nodes if is_accepted_node(driver, n, is_managed=is_managed)] == accepted


async def test_removal_closes_only_the_connections_of_the_removed_member(
    cluster: SimulatedCluster,
) -> None:
    member = cluster.first
    member.trust.is_member = partial(is_accepted_node, member.driver, is_managed=False)
    connections: list[Any] = [Connection(cluster.second), Connection(cluster.third)]
    for connection in connections:
        member.trust.admit(connection)
    await cluster.run(partial(disconnect_removed_members, member.driver, member.trust))
    await pass_polls()
    cluster.remove(3)
    await pass_polls()
    assert [each.is_closing() for each in connections] == [False, True]


async def test_removal_drops_the_key_revokes_unused_tokens_and_rotates_once(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    unused, redeemed = [await cluster.third.create_token() for _ in range(2)]
    await cluster.first.redeem(redeemed, make_key())
    await cluster.run(make_rotation(cluster.first).run)
    cluster.remove(3)
    await pass_polls(3)
    assert (cluster.key_list.rotation_count, cluster.key_list.removed) == (1, (3,))
    assert cluster.key_list.find_node(3) is None
    assert cluster.key_list.find_node(4) is not None
    assert list(cluster.tokens.known) == [derive_token_id(redeemed.secret)]
    assert read_generation(cluster) == [1, 1, 0]
    with pytest.raises(JoinError, match="was revoked"):
        await cluster.first.redeem(unused, make_key(), host=8)


async def test_no_raft_traffic_is_caused_by_a_follower_or_without_a_removal(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    request_count = cluster.quorum_request_count
    cluster.second.driver.set_configuration(make_configuration(1, 2, removed=(3,)))
    await cluster.run(make_rotation(cluster.first).run, make_rotation(cluster.second).run)
    await pass_polls(2)
    assert cluster.quorum_request_count == request_count


async def test_rotation_waits_until_the_removal_is_committed_and_a_quorum_responds(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    await sleep_until_tick(IDLE_S)
    cluster.remove(3)
    cluster.first.driver.node.is_change_pending = True
    await cluster.run(make_rotation(cluster.first).run)
    await pass_polls(2)
    cluster.first.driver.node.is_change_pending = False
    cluster.has_quorum = False
    await pass_polls(2)
    assert (cluster.key_list.rotation_count, read_generation(cluster)) == (0, None)
    cluster.has_quorum = True
    await pass_polls()
    assert read_generation(cluster) == [1, 1, 0]


async def test_unlisted_member_postpones_the_ca_rotation_but_not_the_ticket_keys(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await cluster.list_keys(1)
    cluster.remove(3)
    rotation = make_rotation(cluster.first)
    await cluster.run(rotation.run)
    await pass_polls(2)
    assert await rotation.rotate({"if_due": True}, 0) == {"managed_ca": True, "waiting_for": [2]}
    with pytest.raises(ClientError, match="node 2 has not registered its key"):
        await rotation.rotate({}, 0)
    assert read_generation(cluster) == [1, 0, 0]
    assert len(list_events(caplog, "cluster CA rotation postponed")) == 1
    await cluster.list_keys(2)
    await pass_polls()
    assert read_generation(cluster) == [1, 1, 0]


async def test_new_leader_completes_an_interrupted_rotation(cluster: SimulatedCluster) -> None:
    await cluster.list_keys(1, 2)
    cluster.remove(3)
    cluster.second.driver.is_lagging = True
    await cluster.first.ca.rotate((3,))
    cluster.second.driver.set_leader(2)
    await cluster.run(make_rotation(cluster.second).run)
    await pass_polls()
    assert read_generation(cluster) == [1, 1, 0]


async def test_each_request_rotates_unless_it_is_only_for_a_due_rotation(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    rotation = make_rotation(cluster.first)
    await rotation.rotate({"if_due": True}, 0)
    assert read_generation(cluster) is None
    replies = await asyncio.gather(rotation.rotate({}, 0), rotation.rotate({}, 0))
    assert list(replies) == [{"managed_ca": True, "waiting_for": []}] * 2
    assert read_generation(cluster) == [0, 2, 2]


async def test_follower_rejects_a_rotation_request(cluster: SimulatedCluster) -> None:
    with pytest.raises(NotLeader) as caught:
        await make_rotation(cluster.second).rotate({}, 0)
    assert caught.value.leader == 1
    assert cluster.writes == []


async def test_only_the_ticket_keys_are_replaced_with_an_operators_own_ca(
    cluster: SimulatedCluster,
) -> None:
    rotation = make_rotation(cluster.first, is_managed=False)
    await cluster.run(rotation.run)
    cluster.remove(3)
    await pass_polls()
    assert read_generation(cluster) == [1, 0, 0]
    assert await rotation.rotate({}, 0) == {"managed_ca": False, "waiting_for": []}
    assert read_generation(cluster) == [1, 0, 1]
    assert {name for name, _ in cluster.writes} == {owners.GENERATION.prefix}


async def test_secret_names_cover_certificates_clients_and_secret_files_of_revisions(
    cluster: SimulatedCluster,
) -> None:
    rotation = make_rotation(cluster.second)
    assert not any((await rotation.list_secrets({}, 0)).values())
    cluster.second.driver.is_lagging = True
    revision = Revision('[https]\nacme_eab_file = "eab"\nclient_ca_file = "public.pem"').to_bytes()
    cluster.commit("config/part/1/001", revision[10:])
    cluster.commit("config/part/1/000", revision[:10])
    cluster.commit("config/part/2/000", revision[:10])
    cluster.commit("certificate/issuer/example.com", b"secret")
    cluster.commit("account/issuer", b"secret")
    await cluster.first.issue_client("backup", make_key())
    assert await rotation.list_secrets({}, 0) == {
        "certificates": ["example.com"],
        "acme_account": True,
        "files": ["eab"],
        "clients": ["backup"],
    }
