"""The join server: who gets a token, a certificate and a membership."""

from __future__ import annotations

import asyncio
import base64
from dataclasses import replace
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.join.join_protocol import NoResponse
from neuro.cluster.join.join_server import POLL_S, TOKENS_ENTRY
from neuro.cluster.join.join_token import JoinError, derive_token_id, generate_secret, hash_ca
from neuro.cluster.join.token_registry import KEPT_S, TTL_S, TTL_S_MAX
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import describe_certificate, make_node_urn
from neuro.kvstore.client_protocol.errors import InvalidRequest
from neuro.kvstore.client_protocol.permissions import ClientRole
from neuro.kvstore.mtls.certificates import make_client_identity
from neuro.kvstore.mtls.trust_store import has_signed
from neuro.raft import Change, ChangeKind
from neuro.util.tasks import IDLE_S, sleep_until_tick
from tests.cluster.fake_driver import list_events, make_address, make_configuration, make_endpoint
from tests.cluster.join.simulated_cluster import (
    CLIENT_HOST,
    Key,
    Member,
    SimulatedCluster,
    change_dates,
    describe_key,
    make_key,
)

pytestmark = pytest.mark.virtual_time

LONG_HOST = f"[fe80::1%{'a' * 250}]"
ADD_NODE_4 = [Change(ChangeKind.ADD_LEARNER, 4, True, make_address(9))]


def read_issued(fields: dict[str, Any]) -> x509.Certificate:
    return x509.load_pem_x509_certificate(fields["certificate"].encode())


def list_hosts(certificate: x509.Certificate) -> set[str]:
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return {str(name.value) for name in names}


async def present(at: Member, op: str, certificate: x509.Certificate, key: Key) -> dict[str, Any]:
    der = certificate.public_bytes(Encoding.DER)
    return await at.send(key, op=op, certificate=base64.b64encode(der).decode())


# -- Tokens


async def test_token_names_its_member_and_ca_and_is_stored_without_its_secret(
    cluster: SimulatedCluster,
) -> None:
    token = await cluster.first.create_token()
    assert str(token.endpoint) == cluster.first.endpoint
    assert token.ca_hash == hash_ca(cluster.first_ca[0])
    assert token.expires_at_s == int(cluster.now_s) + TTL_S
    assert list(cluster.tokens.known) == [derive_token_id(token.secret)]
    assert token.secret.hex().encode() not in cluster.read(TOKENS_ENTRY)


@pytest.mark.parametrize(
    "arguments",
    [
        {"token_id": None},
        {"token_id": "a" * 63},
        {"token_id": "é" * 64},
        {"ttl_s": 0},
        {"ttl_s": TTL_S_MAX + 1},
        {"replaces": 8},
    ],
)
async def test_invalid_token_request_stores_no_token(
    cluster: SimulatedCluster, arguments: dict[str, Any]
) -> None:
    with pytest.raises(InvalidRequest):
        await cluster.first.call("join_token_create", **{"token_id": "a" * 64, **arguments})
    assert not cluster.tokens.known


async def test_repeated_registration_does_not_extend_a_token(cluster: SimulatedCluster) -> None:
    first = await cluster.first.call("join_token_create", token_id="a" * 64, ttl_s=1)
    write_count = len(cluster.writes)
    again = await cluster.first.call("join_token_create", token_id="a" * 64, ttl_s=TTL_S_MAX)
    assert again == first
    assert len(cluster.writes) == write_count


async def test_revocation_spares_only_the_tokens_of_members(cluster: SimulatedCluster) -> None:
    joined, joining, _unused = [await cluster.first.create_token() for _ in range(3)]
    await cluster.first.redeem(joined, make_key())
    await cluster.first.redeem(joining, make_key(), host=8)
    cluster.change(*ADD_NODE_4)
    assert await cluster.second.call("join_token_revoke") == {"revoked": 2}
    assert list(cluster.tokens.known) == [derive_token_id(joined.secret)]
    assert cluster.first.server.list_abandoned_ids() == {5}


# -- Redeeming


async def test_redeemed_token_yields_a_certificate_for_the_hosts_key_and_the_next_id(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    token = await cluster.first.create_token()
    key = make_key()
    fields = await cluster.second.redeem(token, key)
    issued = read_issued(fields)
    described = describe_certificate(issued.public_bytes(Encoding.DER))
    assert described == (make_node_urn(4), describe_key(key))
    assert has_signed(cluster.first_ca[0], issued)
    assert "10.0.0.9" in list_hosts(issued)
    addresses = [[node, make_address(node)] for node in (1, 2, 3)]
    assert fields["members"] == [*addresses, [4, make_address(9)]]
    assert fields["options"].keys() == {"cluster.name", "cluster.transport"}
    assert "ca_chain" not in fields
    (event,) = list_events(caplog, "join token redeemed")
    assert (event["member"], event["from"]) == (4, CLIENT_HOST)


async def test_repeated_request_gets_the_same_id_and_changes_nothing(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    token = await cluster.first.create_token()
    key = make_key()
    await cluster.first.redeem(token, key)
    write_count = len(cluster.writes)
    again = await cluster.first.redeem(token, key, host=8)
    assert again["members"][-1] == [4, make_address(9)]
    assert len(cluster.writes) == write_count
    assert len(list_events(caplog, "join token redeemed")) == 1


async def test_token_admits_one_of_the_hosts_that_redeem_it_at_different_members(
    cluster: SimulatedCluster,
) -> None:
    token = await cluster.first.create_token()
    attempts = [each.redeem(token, make_key(), 5 + each.id) for each in cluster.members.values()]
    results = await asyncio.gather(*attempts, return_exceptions=True)
    assert [each["node"] for each in results if isinstance(each, dict)] == [4]
    assert ["already used" in str(each) for each in results].count(True) == 2


async def test_hosts_that_join_at_the_same_time_get_different_ids(
    cluster: SimulatedCluster,
) -> None:
    members = cluster.members.values()
    tokens = {each.id: await each.create_token() for each in members}
    attempts = [each.redeem(tokens[each.id], make_key(), 5 + each.id) for each in members]
    assert {fields["node"] for fields in await asyncio.gather(*attempts)} == {4, 5, 6}


async def test_lagging_member_does_not_repeat_the_admission_of_a_revoked_token(
    cluster: SimulatedCluster,
) -> None:
    token = await cluster.first.create_token()
    key = make_key()
    await cluster.first.redeem(token, key)
    cluster.second.driver.is_lagging = True
    await cluster.first.call("join_token_revoke")
    with pytest.raises(JoinError, match="was revoked"):
        await cluster.second.redeem(token, key)


async def test_token_is_valid_until_its_last_second(cluster: SimulatedCluster) -> None:
    token = await cluster.first.create_token()
    cluster.now_s = token.expires_at_s
    fields = await cluster.first.send(make_key(), token.secret, op="inspect")
    assert fields["observed_host"] == CLIENT_HOST
    cluster.now_s += 1
    with pytest.raises(JoinError, match="has expired"):
        await cluster.first.redeem(token, make_key())
    assert cluster.tokens.last_node == 0


async def test_request_without_a_valid_token_causes_no_raft_traffic(
    cluster: SimulatedCluster,
) -> None:
    token = await cluster.first.create_token()
    request_count = cluster.quorum_request_count
    with pytest.raises(JoinError, match="expired or was revoked"):
        await cluster.first.redeem(replace(token, secret=generate_secret()), make_key())
    with pytest.raises(JoinError, match="expired or was revoked"):
        await cluster.first.send(make_key(), op="inspect")
    with pytest.raises(JoinError, match="does not support the join operation 'other'"):
        await cluster.first.send(make_key(), token.secret, op="other")
    assert cluster.quorum_request_count == request_count


async def test_removed_member_cannot_redeem_its_token_again(cluster: SimulatedCluster) -> None:
    token = await cluster.first.create_token()
    key = make_key()
    await cluster.first.redeem(token, key)
    cluster.change(*ADD_NODE_4)
    cluster.remove(4)
    with pytest.raises(JoinError, match="node 4 was removed"):
        await cluster.first.redeem(token, key)


async def test_no_certificate_is_issued_without_a_quorum(cluster: SimulatedCluster) -> None:
    token = await cluster.first.create_token()
    cluster.has_quorum = False
    with pytest.raises(JoinError, match="cannot process the join request now: no quorum"):
        await cluster.first.redeem(token, make_key())


async def test_member_without_a_ca_does_not_respond(cluster: SimulatedCluster) -> None:
    with pytest.raises(NoResponse):
        await cluster.second.send(make_key(), op="inspect")


@pytest.mark.parametrize(
    ("raft", "client"),
    [
        ("0.0.0.0:7001", "0.0.0.0:7002"),
        ("127.0.0.1:7001", "127.0.0.1:7002"),
        ("10.0.0.9:7001", "10.0.0.8:7002"),
        ("10.0.0.9:0", "10.0.0.9:7002"),
        ("10.0.0.9:7001", "10.0.0.9:0"),
        ("no address", "10.0.0.9:7002"),
        pytest.param(f"{LONG_HOST}:7001", f"{LONG_HOST}:7002", id="long"),
    ],
)
async def test_unreachable_address_is_rejected_and_leaves_the_token_unused(
    cluster: SimulatedCluster, raft: str, client: str
) -> None:
    token = await cluster.first.create_token()
    with pytest.raises(JoinError) as caught:
        await cluster.first.redeem(token, make_key(), raft=raft, client=client)
    assert "--address HOST" in caught.value.hint
    assert cluster.tokens.last_node == 0


async def test_loopback_address_is_accepted_by_a_member_on_loopback(
    cluster: SimulatedCluster,
) -> None:
    token = await cluster.first.create_token()
    cluster.configure(replace(cluster.configuration, addresses=((1, "127.0.0.1:1 127.0.0.1:2"),)))
    fields = await cluster.first.redeem(token, make_key(), raft="127.0.0.1:3", client="127.0.0.1:4")
    assert fields["node"] == 4


async def test_replacement_is_not_given_the_replaced_member_as_a_peer(
    cluster: SimulatedCluster,
) -> None:
    token = await cluster.first.create_token(replaces=3)
    fields = await cluster.first.redeem(token, make_key(), host=3)
    assert fields["replaces"] == 3
    assert [node for node, _ in fields["members"]] == [1, 2, 4]


# -- Renewal and registration


async def test_expired_certificate_is_renewed_with_its_names_and_without_a_quorum(
    cluster: SimulatedCluster,
) -> None:
    await cluster.first.ca.import_ca()
    cluster.has_quorum = False
    expired = change_dates(cluster.second.certificate, cluster.first_ca[1], -100, -10)
    issued = read_issued(await present(cluster.first, "renew", expired, cluster.second.key))
    assert issued.not_valid_after_utc.timestamp() > cluster.now_s
    assert issued.public_key() == expired.public_key()
    assert list_hosts(issued) == list_hosts(expired)


@pytest.mark.parametrize("op", ["renew", "register"])
async def test_only_a_member_that_holds_its_key_is_renewed_or_registered(
    cluster: SimulatedCluster, op: str
) -> None:
    await cluster.first.ca.import_ca()
    cluster.remove(3)
    key = make_key()
    identity = make_client_identity("client")
    attempts = [
        (cluster.second.certificate, key),
        (cluster.third.certificate, cluster.third.key),
        (ca.sign_node(*cluster.first_ca, 4, key.public_key(), (), 90), key),
        (ca.sign_node(*ca.make_ca("test"), 2, key.public_key(), (), 90), key),
        (ca.sign_client(*cluster.first_ca, identity, key.public_key(), ClientRole.ADMIN), key),
    ]
    for certificate, signer in attempts:
        with pytest.raises(JoinError, match="not a member"):
            await present(cluster.first, op, certificate, signer)
    with pytest.raises(JoinError, match="not a member"):
        await cluster.first.send(key, op=op, certificate="AAAA")
    assert not cluster.key_list.keys


async def test_holder_of_the_ca_key_cannot_take_over_a_listed_id(cluster: SimulatedCluster) -> None:
    await cluster.list_keys()
    cluster.first.trust.accept_keys(cluster.key_list)
    key = make_key()
    forged = ca.sign_node(*cluster.first_ca, 2, key.public_key(), (), 90)
    request_count = cluster.quorum_request_count
    with pytest.raises(JoinError, match="not a member"):
        await present(cluster.first, "renew", forged, key)
    with pytest.raises(JoinError, match="lists another key for node 2"):
        await present(cluster.first, "register", forged, key)
    assert cluster.quorum_request_count == request_count


async def test_lagging_member_does_not_register_a_second_key(cluster: SimulatedCluster) -> None:
    await cluster.first.ca.import_ca()
    cluster.third.driver.is_lagging = True
    await present(cluster.first, "register", cluster.second.certificate, cluster.second.key)
    key = make_key()
    forged = ca.sign_node(*cluster.first_ca, 2, key.public_key(), (), 90)
    with pytest.raises(JoinError, match="lists another key for node 2"):
        await present(cluster.third, "register", forged, key)
    assert cluster.key_list.find_node(2) == describe_key(cluster.second.key)


async def test_renewal_after_a_rotation_copies_no_name_from_the_unverified_certificate(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    await cluster.first.ca.rotate(())
    cluster.first.trust.accept_keys(cluster.key_list)
    member = cluster.second
    issued = read_issued(await present(cluster.first, "renew", member.certificate, member.key))
    assert has_signed(cluster.first.ca.require().certificate, issued)
    assert {make_node_urn(2), "10.0.0.2"} <= list_hosts(issued)
    assert "extra.test" not in list_hosts(issued)


async def test_removal_is_reported_only_once_it_is_committed(cluster: SimulatedCluster) -> None:
    await cluster.first.ca.import_ca()
    cluster.remove(3)
    assert (await cluster.first.send(make_key(), op="removed", node=3))["removed"]
    assert not (await cluster.first.send(make_key(), op="removed", node=2))["removed"]
    cluster.first.driver.node.is_change_pending = True
    assert not (await cluster.first.send(make_key(), op="removed", node=3))["removed"]


# -- Admission


async def begin_join(cluster: SimulatedCluster, **arguments: int) -> Key:
    """Redeem a token for node 4, which does not listen yet, and return the host's key."""
    key = make_key()
    await cluster.first.redeem(await cluster.first.create_token(**arguments), key)
    await sleep_until_tick(IDLE_S)  # Otherwise the idle tick could hide a missing poll.
    return key


async def pass_polls(count: int = 1) -> None:
    await asyncio.sleep((count + 0.1) * POLL_S)


async def test_host_is_listed_at_once_and_becomes_a_learner_when_it_listens(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    key = await begin_join(cluster)
    await cluster.run(cluster.first.server.run_admission_loop)
    await pass_polls(3)
    assert cluster.key_list.find_node(4) == describe_key(key)
    assert cluster.changes == []
    (event,) = list_events(caplog, "joining node not added yet")
    assert event["reason"] == "connection refused"
    cluster.listen(make_endpoint(9))
    await pass_polls()
    assert cluster.changes == cluster.guarded == [ADD_NODE_4]
    await pass_polls(3)
    assert cluster.changes == [ADD_NODE_4]


async def test_follower_admits_no_host(cluster: SimulatedCluster) -> None:
    await begin_join(cluster)
    cluster.listen(make_endpoint(9))
    await cluster.run(cluster.second.server.run_admission_loop)
    await pass_polls(2)
    assert cluster.changes == []


async def test_unused_token_changes_nothing(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await cluster.first.create_token()
    request_count = cluster.quorum_request_count
    await cluster.run(cluster.first.server.run_admission_loop)
    await pass_polls(2)
    assert cluster.quorum_request_count == request_count
    assert not list_events(caplog, "joining node not added yet")


async def test_token_that_is_revoked_while_uploads_move_admits_no_host(
    cluster: SimulatedCluster,
) -> None:
    await begin_join(cluster)
    cluster.listen(make_endpoint(9))
    cluster.guard_s = 2 * POLL_S
    await cluster.run(cluster.first.server.run_admission_loop)
    await pass_polls()
    assert cluster.guarded == [ADD_NODE_4]
    await cluster.second.call("join_token_revoke")
    await pass_polls(4)
    assert cluster.changes == []
    assert cluster.key_list.find_node(4) is None


@pytest.mark.parametrize("event", ["revoked", "added"])
async def test_change_is_planned_again_after_the_host_was_reached(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    async def connect_late(host: str, port: int) -> object:
        if event == "revoked":
            await cluster.second.call("join_token_revoke")
        else:
            cluster.change(*ADD_NODE_4)
        return await cluster.connect(host, port)

    await begin_join(cluster)
    cluster.listen(make_endpoint(9))
    monkeypatch.setattr(asyncio, "open_connection", connect_late)
    await cluster.run(cluster.first.server.run_admission_loop)
    await pass_polls(2)
    assert cluster.guarded == []


async def test_replaced_voter_leaves_in_the_change_that_promotes_its_replacement(
    cluster: SimulatedCluster,
) -> None:
    await begin_join(cluster, replaces=3)
    cluster.listen(make_endpoint(9))
    await cluster.run(cluster.first.server.run_admission_loop)
    await pass_polls()
    cluster.down.add(make_endpoint(9))  # Raft decides whether a learner is ready.
    await pass_polls(2)
    assert cluster.changes == [
        [Change(ChangeKind.ADD_LEARNER, 4, False, make_address(9))],
        [Change(ChangeKind.ADD_VOTER, 4), Change(ChangeKind.REMOVE, 3)],
    ]


async def test_key_of_a_removed_member_is_dropped_at_the_poll_after_the_quorum_returns(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    await sleep_until_tick(IDLE_S)
    cluster.configure(make_configuration(1, 2, removed=(3,)))
    cluster.has_quorum = False
    await cluster.run(cluster.first.server.run_admission_loop)
    await pass_polls(2)
    cluster.has_quorum = True
    await pass_polls()
    assert cluster.key_list.find_node(3) is None


async def test_host_that_never_listens_loses_its_token_and_its_key(
    cluster: SimulatedCluster,
) -> None:
    await begin_join(cluster)
    await cluster.run(cluster.first.server.run_admission_loop)
    cluster.now_s += TTL_S + KEPT_S
    await pass_polls()
    assert cluster.tokens.known
    assert cluster.key_list.find_node(4) is not None
    cluster.now_s += 1
    cluster.listen(make_endpoint(9))
    await asyncio.sleep(2 * IDLE_S)
    assert (cluster.tokens.known, cluster.changes) == ({}, [])
    assert cluster.key_list.find_node(4) is None
