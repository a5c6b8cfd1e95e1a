"""Tests of peer authentication: certificates, plaintext mode and hand-written handshakes."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from neuro.cluster.pki import ca
from neuro.cluster.pki.revocation_list import revoke
from neuro.framing import FrameDecoder, FrameEncoder
from neuro.kvstore.mtls.certificates import CertificateError, Identity, IdentityKind, TlsFiles
from neuro.kvstore.replica.feature_versions import VERSION
from neuro.kvstore.transport import (
    InsecureTransport,
    Member,
    MemberTransport,
    PeerRejected,
    TransportProtocol,
    TransportSettings,
    make_transport,
)
from neuro.kvstore.transport.frames import PROTOCOL_VERSION
from neuro.raft import messages as kinds
from neuro.util.units import Address
from tests.kvstore.transport.transport_contract import keep_sending
from tests.support.waiting import wait_for

from .conftest import CLUSTER, LIMITS, Net, files_of

HEARTBEAT = kinds.Heartbeat(1, 2, 3, 4, 5)


async def assert_refused(net: Net, files: TlsFiles | None) -> None:
    """Assert that node 1 cannot connect with these files, and that node 2 receives nothing."""
    one, driver_one = await net.member(1, files=files)
    two, driver_two = await net.member(2)
    one.set_peers({2: str(two.address)})
    for _ in range(2):
        driver_one.unreachable.clear()
        one.send([HEARTBEAT])
        await keep_sending(one, HEARTBEAT, lambda: driver_one.unreachable)
    assert driver_two.messages == []


async def test_a_foreign_ca_is_rejected_by_the_accepting_side(
    tls_net: Net, authority: Path, foreign_ca: Path
) -> None:
    """The foreign node trusts our CA, so only the accepting side can reject it."""
    await assert_refused(tls_net, files_of(foreign_ca, "node-1", authority))


async def test_a_foreign_ca_is_rejected_by_the_dialling_side(
    tls_net: Net, authority: Path, foreign_ca: Path
) -> None:
    """The node has our certificate but trusts another CA, so it rejects the server."""
    await assert_refused(tls_net, files_of(authority, "node-1", foreign_ca))


async def test_a_clients_certificate_does_not_make_a_member(tls_net: Net, authority: Path) -> None:
    await assert_refused(tls_net, files_of(authority, "client-reader"))


async def test_another_nodes_certificate_is_rejected(tls_net: Net, authority: Path) -> None:
    await assert_refused(tls_net, files_of(authority, "node-3"))


async def test_a_server_with_another_nodes_certificate_is_not_talked_to(
    tls_net: Net, authority: Path
) -> None:
    one, driver_one = await tls_net.member(1)
    two, driver_two = await tls_net.member(2, files=files_of(authority, "node-3"))
    one.set_peers({2: str(two.address)})
    with pytest.raises(PeerRejected) as caught:
        await one.channel_factory.open(two.address, 2, _NullReceiver())
    assert caught.value.reason == "certificate"
    one.send([HEARTBEAT])
    await wait_for(lambda: driver_one.unreachable)
    assert driver_two.messages == []


async def test_no_certificate_is_rejected(tls_net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
    """The dialling side is changed so that it shows none; it must come no further."""
    one, driver_one = await tls_net.member(1)
    two, driver_two = await tls_net.member(2)
    one.set_peers({2: str(two.address)})
    if tls_net.is_udp:
        configure = one.channel_factory._configure  # type: ignore[attr-defined]

        def without(*, is_client: bool) -> Any:
            configuration = configure(is_client=is_client)
            configuration.certificate = configuration.private_key = None
            return configuration

        monkeypatch.setattr(one.channel_factory, "_configure", without)
    else:
        import ssl

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        assert one.settings.tls is not None
        context.load_verify_locations(one.settings.tls.ca)
        monkeypatch.setattr(one.channel_factory, "_client_context", context)
    one.send([HEARTBEAT])
    await wait_for(lambda: driver_one.unreachable)
    assert driver_two.messages == []
    assert not [peer for peer in two._inbound if peer.hello is not None]


class _NullReceiver:
    def data_arrived(self, data: bytes) -> None: ...

    def on_writable(self) -> None: ...

    def channel_closed(self, reason: str) -> None: ...


def test_clear_text_needs_loopback_or_consent() -> None:
    member = Member(CLUSTER, 1, 1)
    everywhere = Address("0.0.0.0", 0)
    with pytest.raises(InsecureTransport) as caught:
        make_transport(TransportSettings(member, everywhere))
    assert "--insecure" in caught.value.hint
    make_transport(TransportSettings(member, everywhere, is_insecure=True))
    make_transport(TransportSettings(member, Address("127.0.0.1", 0)))


def test_quic_is_never_clear() -> None:
    settings = TransportSettings(
        Member(CLUSTER, 1, 1),
        Address("127.0.0.1", 0),
        protocol=TransportProtocol.QUIC,
        is_insecure=True,
    )
    with pytest.raises(InsecureTransport):
        make_transport(settings)


@pytest.mark.parametrize("carrier", list(TransportProtocol))
def test_missing_files_are_reported_at_the_start(
    carrier: TransportProtocol, tmp_path: Path
) -> None:
    files = TlsFiles(tmp_path / "ca.pem", tmp_path / "a.pem", tmp_path / "a.key")
    with pytest.raises(CertificateError):
        make_transport(
            TransportSettings(
                Member(CLUSTER, 1, 1), Address("127.0.0.1", 0), tls=files, protocol=carrier
            )
        )


@pytest.fixture
async def plain(authority: Path) -> Any:
    net = Net("plain", authority)
    yield net
    await net.close()


async def send_frames(transport: MemberTransport, *frames: Any) -> list[dict[str, Any]]:
    """Sends frames by hand; what came back until the other side closed."""
    reader, writer = await asyncio.open_connection(transport.address.host, transport.address.port)
    for frame in frames:
        writer.write(frame if isinstance(frame, bytes) else FrameEncoder().encode(frame))
    decoder = FrameDecoder()
    with contextlib.suppress(ConnectionResetError):
        async with asyncio.timeout(30):
            decoder.feed(await reader.read())
    writer.close()
    return [frame for frame, _ in decoder]


HELLO = [PROTOCOL_VERSION, CLUSTER, 1, 7, 2, "messages", "127.0.0.1:9", "group"]
MARK = {"c": CLUSTER, "i": 7, "g": "group"}
BEAT = [7, 1, 2, 3, 4, 5]


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        ({"hello": [2, "whatever"]}, "version"),
        ({"hello": [0]}, "version"),
        ({"hello": [PROTOCOL_VERSION, "beef", *HELLO[2:]]}, "cluster_id"),
        ({"hello": [*HELLO[:4], 3, *HELLO[5:]]}, "wrong_node"),
        ({"hello": [*HELLO[:2], 0, *HELLO[3:]]}, "node_id"),
        ({"hello": [*HELLO[:2], 2, *HELLO[3:]]}, "node_id"),
        ({"hello": [*HELLO[:5], "gossip", *HELLO[6:]]}, "channel_type"),
        ({"hello": HELLO[:-1]}, "hello"),
        ({"hello": [*HELLO[:7], "other"]}, "bootstrap_id"),
        ({"hello": [*HELLO[:7], "a" * 600]}, "text"),
        ({"hello": [*HELLO[:3], -1, *HELLO[4:]]}, "integer"),
        ({"hello": HELLO, "more": 1}, "hello"),
        ({"ping": 1}, "hello"),
        ({"hello": [*HELLO[:7], "a" * 5_000]}, "hello_size"),
        (b"\xff\xff\xff\xff", "hello_size"),
        (b"GET / HTTP/1.1\r\n\r\n", "hello_size"),
    ],
)
async def test_invalid_handshake_is_rejected_with_a_reason(
    plain: Net, hello: Any, reason: str
) -> None:
    two, driver = await plain.member(2)
    two.set_peers({}, "group")
    assert await send_frames(two, hello, {**MARK, "m": [BEAT]}) == [{"reject": reason}]
    assert driver.messages == []


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        ({"m": [BEAT]}, "cluster_id"),
        ({"c": "beef", "i": 7, "m": [BEAT]}, "cluster_id"),
        ({"c": CLUSTER, "i": 6, "m": [BEAT]}, "incarnation"),
        ({"c": CLUSTER, "i": 7.0, "m": [BEAT]}, "incarnation"),
        ({**MARK, "g": "other", "m": [BEAT]}, "bootstrap_id"),
        ({**MARK, "m": []}, "batch"),
        ({**MARK, "m": BEAT}, "message_shape"),
        ({**MARK, "m": [BEAT, [7, 1, 3, 3, 4, 5]]}, "node_id"),
        ({**MARK, "m": [BEAT, [7, 3, 2, 3, 4, 5]]}, "node_id"),
        ({**MARK, "m": [BEAT, [99]]}, "kind_unknown"),
        ({**MARK, "m": [[9, 1, 2, 3, [1, 1, b'{"voters":[1]}'], 4]]}, "channel_type"),
    ],
)
async def test_a_wrong_frame_ends_the_channel_and_nothing_of_it_is_used(
    plain: Net, frame: Any, reason: str
) -> None:
    two, driver = await plain.member(2)
    two.set_peers({}, "group")
    responses = await send_frames(
        two, {"hello": HELLO}, {**MARK, "m": [BEAT]}, frame, {**MARK, "m": [BEAT]}
    )
    assert responses[0] == {"welcome": [PROTOCOL_VERSION, CLUSTER, 2, 1]}
    assert responses[1:] == [{"reject": reason}]
    assert len(driver.messages) == 1


@pytest.mark.parametrize("known", ["", "group"])
async def test_peer_without_a_cluster_id_is_accepted(plain: Net, known: str) -> None:
    two, driver = await plain.member(2)
    two.set_peers({}, known)
    theirs = "" if known else "group"
    hello = {"hello": [*HELLO[:7], theirs]}
    responses = await send_frames(two, hello, {**MARK, "g": theirs, "m": [BEAT]}, {})
    assert responses[1:] == [{"reject": "cluster_id"}]
    assert len(driver.messages) == 1


META = [9, 1, 2, 3, [1, 1, b'{"voters":[1]}'], 4]
OFFER = {**MARK, "offer": [META, 10, b"d"]}


def part(offset: int, data: bytes) -> dict[str, Any]:
    return {**MARK, "at": offset, "part": data}


END = {**MARK, "end": True}


@pytest.mark.parametrize(
    ("frames", "reason"),
    [
        ([{**MARK, "offer": [BEAT, 10, b"d"]}], "offer"),
        ([{**MARK, "offer": [META, 10]}], "offer"),
        ([{**MARK, "offer": [META, 10, b"d" * 65]}], "digest"),
        ([{**MARK, "m": [BEAT]}], "offer"),
        ([OFFER, part(1, b"x")], "part"),
        ([OFFER, part(0, b"")], "part"),
        ([OFFER, part(0, b"x" * 11)], "part"),
        ([OFFER, part(0, b"x" * 9), END], "part"),
        ([OFFER, part(0, b"x" * 10), END, part(10, b"x")], "part"),
        ([OFFER, {**MARK, "at": 0, "part": "text"}], "part"),
        ([OFFER, {"c": CLUSTER, "i": 8, "at": 0, "part": b"x"}], "incarnation"),
    ],
)
async def test_a_wrong_transfer_is_ended_with_the_reason(
    plain: Net, frames: list[Any], reason: str
) -> None:
    two, driver = await plain.member(2)
    hello = {"hello": [*HELLO[:5], "snapshot", *HELLO[6:]]}
    responses = await send_frames(two, hello, *frames)
    assert responses[-1] == {"reject": reason}
    assert driver.finished == []


async def test_a_right_transfer_by_hand_is_finished(plain: Net) -> None:
    two, driver = await plain.member(2)
    hello = {"hello": [*HELLO[:5], "snapshot", *HELLO[6:]]}
    responses = await send_frames(two, hello, OFFER, part(0, b"01234"), part(5, b"56789"), END)
    mine = {"c": CLUSTER, "i": 1, "g": "", "v": VERSION}
    assert responses[1:] == [{**mine, "at": 0}, {**mine, "done": True}]
    assert driver.finished == [b"0123456789"]


async def test_a_peer_that_does_not_know_enough_is_reported(plain: Net) -> None:
    two, driver = await plain.member(2)
    driver.version_needed = VERSION
    knows, does_not = {**MARK, "v": VERSION, "m": [BEAT]}, {**MARK, "m": [BEAT]}
    responses = await send_frames(two, {"hello": HELLO}, knows, does_not)
    assert responses[1:] == [{"reject": "build_too_old"}]
    assert len(driver.messages) == 1


async def test_a_frame_split_at_every_byte_is_read(plain: Net) -> None:
    two, driver = await plain.member(2)
    data = FrameEncoder().encode({"hello": HELLO}) + FrameEncoder().encode({**MARK, "m": [BEAT]})
    _, writer = await asyncio.open_connection(two.address.host, two.address.port)
    for index in range(len(data)):
        writer.write(data[index : index + 1])
        await writer.drain()
        await asyncio.sleep(0)
    await wait_for(lambda: driver.messages)
    assert driver.messages == [kinds.Heartbeat(1, 2, 3, 4, 5)]
    writer.close()


async def test_silent_peer_is_disconnected(plain: Net) -> None:
    two, _ = await plain.member(2, limits=replace(LIMITS, connect_timeout_ms=100))
    reader, writer = await asyncio.open_connection(two.address.host, two.address.port)
    async with asyncio.timeout(30):
        with contextlib.suppress(ConnectionResetError):
            assert await reader.read() == b""
    writer.close()
    await wait_for(lambda: not two._inbound)


async def test_a_member_whose_certificate_is_revoked_is_cut_off_without_a_restart(
    tls_net: Net, tmp_path: Path
) -> None:
    """Each side enforces the revocation independently, on inbound and outbound connections."""
    ca.init_ca(tmp_path)
    files = {node: ca.issue_node(tmp_path, node) for node in (1, 2)}
    one, driver_one = await tls_net.member(1, files=files[1])
    two, driver_two = await tls_net.member(2, files=files[2])
    for member in (one, two):
        member.set_peers({1: str(one.address), 2: str(two.address)})
    await keep_sending(one, HEARTBEAT, lambda: driver_two.messages)
    response = kinds.Heartbeat(2, 1, 3, 4, 5)
    await keep_sending(two, response, lambda: driver_one.messages)
    revoke(tmp_path, Identity(IdentityKind.NODE, "1"))
    two.channel_factory.reload()
    await wait_for(lambda: not [each for each in two._inbound if each.hello is not None])
    driver_one.unreachable.clear()
    driver_two.messages.clear()
    driver_two.unreachable.clear()
    await keep_sending(one, HEARTBEAT, lambda: driver_one.unreachable)
    await keep_sending(two, response, lambda: driver_two.unreachable)
    assert driver_two.messages == []
