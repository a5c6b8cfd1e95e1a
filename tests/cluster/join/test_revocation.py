"""Revocation with the managed CA: forgeries with a removed member's real keys, and rotation."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.join import key_list_sync
from neuro.cluster.join.cert_renewer import renew_at
from neuro.cluster.join.join_protocol import encode_request, exchange_line
from neuro.cluster.join.join_token import JoinError, hash_ca
from neuro.cluster.join.key_list_sync import ACKNOWLEDGMENT
from neuro.cluster.join.managed_ca import CA_ENTRY
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import (
    KeyList,
    ListedKey,
    get_key_list,
    hash_public_key,
    make_node_urn,
)
from neuro.cluster.pki.revocation_list import read_certificate
from neuro.kvstore.client_protocol.errors import ClientError, KeyNotFound
from neuro.kvstore.client_protocol.permissions import ClientRole
from neuro.kvstore.mtls.certificates import make_client_context, make_client_identity
from neuro.kvstore.mtls.trust_store import has_signed
from neuro.kvstore.transport import Member, TransportProtocol, TransportSettings, make_transport
from neuro.kvstore.transport.channel import TransportError
from neuro.kvstore.transport.frames import ChannelType
from neuro.kvstore.transport.outbound_handshake import OutboundHandshake
from neuro.util.units import Address
from tests.cluster.join.in_process_members import (  # noqa: F401  (a fixture)
    Host,
    InProcessMembers,
    group,
    is_admitted_as_peer,
    remove,
    running,
)
from tests.support.certificate_files import write
from tests.support.lifecycle import exit_service
from tests.support.waiting import wait_for

# ruff: noqa: F811


def read_accepted_keys(cluster: InProcessMembers, node: int = 1) -> KeyList:
    tls = cluster.running[node].content_tls
    assert tls is not None
    return get_key_list(tls.trust) or KeyList.start(cluster.authority[0])


async def wait_for_rotation(cluster: InProcessMembers, count: int, *hosts: Host) -> None:
    """Wait until the hosts have only the CA of that rotation, and a certificate from it."""

    def has_followed(host: Host) -> bool:
        key_list, issuer = read_accepted_keys(cluster, host.node), read_certificate(host.files.ca)
        is_current = key_list.rotation_count == count and key_list.ca_hash == hash_ca(issuer)
        return is_current and has_signed(issuer, read_certificate(host.files.certificate))

    await wait_for(lambda: all(map(has_followed, hosts)))


def forge(cluster: InProcessMembers, node: int) -> Host:
    """Make a host with a new key and a certificate from the cluster's first CA; 0 is a client."""
    host = cluster.make_machine()
    key, host.node = host.key.public_key(), node
    if node:
        signed = ca.sign_node(*cluster.authority, node, key, (), 90)
    else:
        thief = make_client_identity("thief")
        signed = ca.sign_client(*cluster.authority, thief, key, ClientRole.ADMIN)
    write(host.files.certificate, signed.public_bytes(Encoding.PEM))
    shutil.copy(cluster.first.files.ca, host.files.ca)
    return host


async def open_raft(cluster: InProcessMembers, host: Host) -> OutboundHandshake | None:
    """Open a snapshot channel to node 1, which leaves the messages of a real member alone."""
    status = cluster.describe(host.node) if host.node in cluster.running else {"incarnation": 2**60}
    settings = TransportSettings(
        Member("neurocache", host.node, status["incarnation"]),
        Address("127.0.0.1", 0),
        tls=host.files,
        protocol=TransportProtocol(cluster.transport),
    )
    transport = make_transport(settings)
    cluster.cleanup.push_async_callback(transport.channel_factory.close)
    channel = OutboundHandshake(transport, 1, on_writable=lambda: None, on_end=lambda *_: None)
    try:
        await channel.open(str(cluster.first.raft), ChannelType.SNAPSHOT)
    except OSError, TransportError:
        return None
    return channel


async def try_every_port(cluster: InProcessMembers, host: Host) -> dict[str, bool]:
    shutil.copy(cluster.first.files.ca, host.files.ca)  # An attacker does not verify the server.
    accepted = {"api": await host.is_admitted(cluster.first)}
    accepted["peer"] = await is_admitted_as_peer(cluster, host)
    channel = await open_raft(cluster, host)
    accepted["raft"] = channel is not None
    if channel is not None:
        channel.abort()
    try:
        await renew_at(str(cluster.first.join_address), host.files)
    except JoinError:
        return accepted | {"join": False}
    return accepted | {"join": True}


@pytest.mark.parametrize("transport", ["tcp", "quic"])
async def test_disk_of_a_removed_member_opens_no_port(tmp_path: Path, transport: str) -> None:
    async with running(tmp_path, transport) as cluster:
        first, staying, leaving = cluster.first, await cluster.grow(), await cluster.grow()
        unused = await cluster.create_token()
        await exit_service(cluster.running.pop(leaving.node))
        disk = b"".join(file.read_bytes() for file in leaving.place.glob("raft/**/*.*"))
        assert ca.encode_key(cluster.authority[1]) in disk, "the forgeries use the key on its disk"

        # This cluster is older than its key list, so the CA key works until the removal.
        client, unknown = forge(cluster, 0), forge(cluster, 99)
        assert await client.is_admitted(first)
        reader, writer = await asyncio.open_connection(
            *first.join_address, ssl=make_client_context(client.files)
        )
        channels = [await open_raft(cluster, host) for host in (leaving, unknown, staying)]
        own, forged, control = (each for each in channels if each is not None)

        await remove(cluster, leaving.node, first)
        await wait_for_rotation(cluster, 1, first, staying)
        await wait_for(lambda: own.end is not None and forged.end is not None)
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            assert not await asyncio.wait_for(reader.read(), 60)
        assert control.end is None, "a member's connections outlast the rotation"
        control.abort()

        assert all((await try_every_port(cluster, staying)).values())
        for host in (leaving, client, unknown, forge(cluster, staying.node)):
            assert not any((await try_every_port(cluster, host)).values()), host.node
        with pytest.raises(JoinError, match="revoked"):
            await cluster.make_machine().redeem(unused)

        # It returns with the old CA, and still learns that it was removed.
        write(leaving.files.ca, cluster.authority[0].public_bytes(Encoding.PEM))
        await cluster.start(leaving)
        await cluster.wait_until_told_of_removal(leaving.node)
        disk = b"".join(file.read_bytes() for file in leaving.place.rglob("*.*") if file.is_file())
        assert (first.place / "ca.key").read_bytes() not in disk
        assert ca.read_ca(first.place)[0] == read_certificate(staying.files.ca)


@pytest.mark.real_deadlines
async def test_member_returns_after_all_that_it_knew_was_replaced(
    group: InProcessMembers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_list_sync, "ISOLATED_S", 1.0)
    first, second, away = group.first, await group.grow(), await group.grow()
    await wait_for(lambda: group.describe()["members"][2]["version"])
    await exit_service(group.running.pop(away.node))
    fourth, fifth = await group.grow(), await group.grow()
    await first.call(first, "transfer", target=fourth.node)
    with pytest.raises(KeyNotFound):  # A read waits until the new leader has committed an entry.
        await fourth.call(fourth, "get", key="missing")
    for count, old in enumerate((first, second), 1):
        await remove(group, old.node, fourth)
        await exit_service(group.running.pop(old.node))
        await wait_for_rotation(group, count, fourth, fifth)

    # There is no quorum without the member, and it knows neither the CA nor the survivor.
    await exit_service(group.running.pop(fifth.node))
    await wait_for(lambda: not group.describe(fourth.node)["leader"])
    await group.start(away)
    await wait_for_rotation(group, 2, away)
    await away.call(away, "put", key="back", value="yes")


async def test_member_follows_a_rotation_and_accepts_no_forged_list(
    group: InProcessMembers,
) -> None:
    first, second = group.first, await group.grow()
    third = await group.grow()
    await wait_for(lambda: group.describe()["members"][2]["version"])
    await wait_for(lambda: read_accepted_keys(group, third.node).find_node(third.node))
    await wait_for(lambda: group.describe(third.node)["leader"])
    thief = ec.generate_private_key(ec.SECP256R1())

    async def push(to: Host, sender: ec.EllipticCurvePrivateKey, key_list: KeyList) -> bool:
        keys = {
            **key_list.keys,
            make_node_urn(9): ListedKey(hash_public_key(thief.public_key()), "admin"),
        }
        forged = replace(key_list, keys=keys, serial=1_000).sign(group.authority[1])
        request = encode_request({"op": "keys", "list": forged.encoded.decode()}, sender, None)
        return (await exchange_line(to.join_address, request))[0] == ACKNOWLEDGMENT

    before = read_accepted_keys(group)
    assert not await push(third, thief, before)  # The current CA key, but no member's key.

    await second.call(second, "rotate")
    await wait_for_rotation(group, 1, first, second, third)
    for key_list in (before, read_accepted_keys(group)):  # A member's key, but the old CA key.
        assert not await push(third, first.key, key_list)

    await exit_service(group.running.pop(1))
    await second.call(second, "put", key="quorum", value="with the third")


@pytest.mark.real_deadlines
async def test_member_without_a_leader_does_not_at_once_trust_the_ca_key(
    group: InProcessMembers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_list_sync, "ISOLATED_S", 3_600.0)
    second = await group.grow()
    await wait_for(lambda: read_accepted_keys(group, second.node).find_node(second.node))
    forged = replace(read_accepted_keys(group), serial=1_000).sign(group.authority[1])
    await exit_service(group.running.pop(group.first.node))
    await wait_for(lambda: not group.describe(second.node)["leader"])
    thief = ec.generate_private_key(ec.SECP256R1())
    request = encode_request({"op": "keys", "list": forged.encoded.decode()}, thief, None)
    assert (await exchange_line(second.join_address, request))[0] != ACKNOWLEDGMENT
    monkeypatch.setattr(key_list_sync, "ISOLATED_S", 0.0)
    assert (await exchange_line(second.join_address, request))[0] == ACKNOWLEDGMENT


async def test_rotation_waits_for_a_member_whose_key_is_not_listed(
    group: InProcessMembers, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, leaving = group.first, await group.grow()
    unlisted, find_node = await group.grow(), KeyList.find_node
    monkeypatch.setattr(
        KeyList,
        "find_node",
        lambda keys, node: None if node == unlisted.node else find_node(keys, node),
    )
    client = forge(group, 0)
    await remove(group, leaving.node, first)
    assert (await first.call(first, "rotate", if_due=True))["waiting_for"] == [unlisted.node]
    with pytest.raises(ClientError, match=f"node {unlisted.node} has not registered"):
        await first.call(first, "rotate")
    assert await client.is_admitted(first), "only a rotation invalidates client certificates"

    monkeypatch.setattr(KeyList, "find_node", find_node)
    await wait_for_rotation(group, 1, first, unlisted)
    shutil.copy(first.files.ca, client.files.ca)
    assert not await client.is_admitted(first)
    plane = group.running[1].plane
    assert plane is not None
    assert ca.encode_key(group.authority[1]) not in plane.system.find(CA_ENTRY)[1]
