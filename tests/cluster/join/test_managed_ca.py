"""The managed CA in the log: its import, its key list, its clients and its rotation."""

from __future__ import annotations

import asyncio
import stat
from dataclasses import replace
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.join import managed_ca
from neuro.cluster.join.join_token import hash_ca
from neuro.cluster.join.managed_ca import CA_ENTRY, CaState, list_clients
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import KeyList, describe_certificate, make_node_urn
from neuro.kvstore.client_protocol.errors import InvalidRequest
from neuro.kvstore.mtls.trust_store import has_signed
from neuro.raft import Change, ChangeKind
from tests.cluster.fake_driver import make_address
from tests.cluster.join.simulated_cluster import (
    SimulatedCluster,
    change_dates,
    decode_key_list,
    describe_key,
    make_key,
)
from tests.support.certificate_files import write

pytestmark = pytest.mark.virtual_time


# -- Import


async def test_member_without_the_ca_key_imports_nothing(cluster: SimulatedCluster) -> None:
    await cluster.second.ca.import_ca()
    await cluster.first.server.update_keys()
    cluster.first.ca.update_key_file()
    assert cluster.writes == []
    assert not cluster.second.ca.is_rotation_due()
    with pytest.raises(InvalidRequest, match="the cluster has no CA key"):
        await cluster.second.create_token()


async def test_stored_ca_is_not_replaced_by_the_files_of_a_lagging_member(
    cluster: SimulatedCluster,
) -> None:
    cluster.second.driver.is_lagging = True
    await cluster.first.ca.import_ca()
    write_count = len(cluster.writes)
    write(cluster.second.files.ca.with_name("ca.key"), b"not a key")
    await cluster.second.ca.import_ca()
    assert len(cluster.writes) == write_count
    assert cluster.second.ca.require().certificate == cluster.first_ca[0]
    assert cluster.key_list.is_endorsed_by(hash_ca(cluster.first_ca[0]))


async def test_removal_before_the_import_causes_no_rotation(cluster: SimulatedCluster) -> None:
    cluster.remove(3)
    await cluster.first.ca.import_ca()
    assert cluster.second.ca.list_unprepared_members() == [1, 2]
    assert not (await cluster.second.send(make_key(), op="removed", node=2))["removed"]
    assert not cluster.key_list.is_enforced
    assert not cluster.second.ca.is_rotation_due()


async def test_saved_list_of_the_same_ca_becomes_the_first_list(cluster: SimulatedCluster) -> None:
    saved = replace(cluster.sign_list(5, 1), is_enforced=True, removed=(7,))
    cluster.first.trust.accept_keys(saved)
    await cluster.first.ca.import_ca()
    assert cluster.key_list == replace(saved, serial=6)


async def test_saved_list_of_another_ca_is_superseded(cluster: SimulatedCluster) -> None:
    foreign = KeyList.start(ca.make_ca("other")[0])
    cluster.first.trust.accept_keys(replace(cluster.sign_list(5, 1), ca_chain=foreign.ca_chain))
    await cluster.first.ca.import_ca()
    assert cluster.key_list == cluster.sign_list(6)


async def test_ca_certificate_is_extended_in_its_last_two_years(cluster: SimulatedCluster) -> None:
    certificate, key = cluster.first_ca
    old = change_dates(certificate, key, -1, 700)
    cluster.commit(CA_ENTRY, CaState(old, key, cluster.sign_list(1)).to_bytes())
    extended = cluster.first.ca.require().certificate
    assert (extended.not_valid_after_utc - old.not_valid_after_utc).days > 365
    assert has_signed(extended, cluster.second.certificate)


# -- The keys of nodes


async def test_concurrent_changes_of_the_list_are_all_kept(cluster: SimulatedCluster) -> None:
    await cluster.first.ca.import_ca()
    serial = cluster.key_list.serial
    keys = {node: describe_key(member.key) for node, member in cluster.members.items()}
    additions = [cluster.members[n].ca.add_key(make_node_urn(n), key) for n, key in keys.items()]
    assert await asyncio.gather(*additions) == [True] * 3
    assert {node: cluster.key_list.find_node(node) for node in keys} == keys
    assert cluster.key_list.serial == serial + 3


async def test_first_key_of_an_identity_stays(cluster: SimulatedCluster) -> None:
    await cluster.list_keys(2)
    before = cluster.key_list
    assert not await cluster.first.ca.add_key(make_node_urn(2), describe_key(make_key()))
    assert cluster.key_list == before
    assert cluster.first.ca.list_unprepared_members() == [1, 3]


async def test_only_the_leader_drops_a_key_and_only_after_the_removal_is_committed(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    await cluster.first.issue_client("backup", make_key())
    before = cluster.key_list
    cluster.remove(3)
    await cluster.second.server.update_keys()
    cluster.first.driver.node.is_change_pending = True
    await cluster.first.server.update_keys()
    assert cluster.key_list == before
    cluster.first.driver.node.is_change_pending = False
    await cluster.first.server.update_keys()
    assert cluster.key_list.keys.keys() == before.keys.keys() - {make_node_urn(3)}


async def test_token_does_not_keep_the_key_of_a_removed_member_listed(
    cluster: SimulatedCluster,
) -> None:
    await cluster.first.redeem(await cluster.first.create_token(), make_key())
    await cluster.first.server.update_keys()
    cluster.change(Change(ChangeKind.ADD_LEARNER, 4, address=make_address(9)))
    cluster.remove(4)
    await cluster.first.server.update_keys()
    assert not cluster.key_list.keys


async def test_stored_list_overtakes_a_newer_one_that_the_log_has_lost(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    stored = cluster.key_list
    cluster.first.trust.accept_keys(stored)
    request_count = cluster.quorum_request_count
    await cluster.first.server.update_keys()
    assert cluster.quorum_request_count == request_count
    cluster.first.trust.accept_keys(cluster.sign_list(20, 1))
    await cluster.first.server.update_keys()
    assert cluster.key_list == replace(stored, serial=21)


# -- Rotation


async def test_rotation_enforces_the_list_before_the_new_ca_key_is_replicated(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys(1, 2)
    await cluster.first.issue_client("backup", make_key())
    old_hash = cluster.key_list.ca_hash
    cluster.remove(3)
    assert cluster.first.ca.is_rotation_due()
    write_count = len(cluster.writes)
    await cluster.first.ca.rotate((3,))
    enforced, rotated = (decode_key_list(value) for _, value in cluster.writes[write_count:])
    assert (enforced.ca_hash, enforced.is_enforced, enforced.removed) == (old_hash, True, ())
    assert enforced.keys.keys() == rotated.keys.keys() == {make_node_urn(1), make_node_urn(2)}
    assert rotated.ca_hash == hash_ca(cluster.second.ca.require().certificate) != old_hash
    assert rotated.is_endorsed_by(old_hash)
    assert not cluster.first.ca.is_rotation_due()


async def test_key_file_follows_rotations_and_the_operators_copy_is_kept(
    cluster: SimulatedCluster,
) -> None:
    member = cluster.first
    file = member.files.ca.with_name("ca.key")
    backup = file.with_name("ca.key.original")
    original = file.read_bytes()
    await member.ca.import_ca()
    member.trust.accept_keys(cluster.key_list)
    member.ca.update_key_file()
    assert not backup.exists()
    for _ in range(2):
        before = file.read_bytes()
        await member.ca.rotate(())
        member.ca.update_key_file()  # The log's list is not the one that it enforces.
        assert file.read_bytes() == before
        member.trust.accept_keys(cluster.key_list)
        member.ca.update_key_file()
        assert file.read_bytes() == ca.encode_key(member.ca.require().key)
    assert backup.read_bytes() == original
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


async def test_key_file_is_not_replaced_by_a_ca_whose_list_is_not_enforced(
    cluster: SimulatedCluster,
) -> None:
    certificate, key = ca.make_ca("other")
    cluster.commit(CA_ENTRY, CaState(certificate, key, KeyList.start(certificate)).to_bytes())
    cluster.first.ca.update_key_file()
    assert ca.read_ca(cluster.first.files.ca.parent)[0] == cluster.first_ca[0]


async def test_other_members_write_no_key_file(cluster: SimulatedCluster) -> None:
    await cluster.first.ca.import_ca()
    await cluster.first.ca.rotate(())
    cluster.second.trust.accept_keys(cluster.key_list)
    cluster.second.ca.update_key_file()
    assert not cluster.second.files.ca.with_name("ca.key").exists()


# -- Clients


async def test_client_is_listed_with_its_role_and_a_new_key_replaces_the_old(
    cluster: SimulatedCluster,
) -> None:
    await cluster.first.issue_client("backup", make_key())
    key = make_key()
    reply = await cluster.second.issue_client("backup", key, "reader")
    issued = x509.load_pem_x509_certificate(reply["certificate"].encode())
    urn, listed = describe_certificate(issued.public_bytes(Encoding.DER))
    assert cluster.key_list.keys == {urn: listed}
    assert listed == describe_key(key, "reader")
    assert has_signed(x509.load_pem_x509_certificate(reply["ca"].encode()), issued)


@pytest.mark.parametrize("fields", [{"role": "root"}, {"role": "admin", "public_key": "00"}])
async def test_invalid_client_request_is_rejected(
    cluster: SimulatedCluster, fields: dict[str, Any]
) -> None:
    with pytest.raises(InvalidRequest, match="invalid `role` or `public_key`"):
        await cluster.first.call("client_issue", name="backup", **fields)


async def test_client_limit_does_not_count_nodes(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(managed_ca, "CLIENT_COUNT_MAX", 1)
    await cluster.list_keys(1)
    await cluster.first.issue_client("a", make_key())
    with pytest.raises(InvalidRequest, match="too many client certificates"):
        await cluster.first.issue_client("b", make_key())
    assert list_clients(cluster.key_list) == ["a"]


async def test_revocation_drops_one_client_and_needs_an_enforced_list(
    cluster: SimulatedCluster,
) -> None:
    await cluster.first.issue_client("a", make_key())
    with pytest.raises(InvalidRequest, match="still accepts every client certificate"):
        await cluster.first.call("client_revoke", name="a")
    await cluster.first.ca.rotate(())
    for name in "ab":
        await cluster.first.issue_client(name, make_key())
    assert await cluster.second.call("client_revoke", name="a") == {"client": "a"}
    with pytest.raises(InvalidRequest, match=r"the listed clients are: b$"):
        await cluster.first.call("client_revoke", name="a")
