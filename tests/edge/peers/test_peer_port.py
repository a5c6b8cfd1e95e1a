"""Authentication, revocation and malformed messages on the connections between nodes."""

from __future__ import annotations

import asyncio
import contextlib
import random
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.records import PeerRoute
from neuro.cluster.pki import ca
from neuro.cluster.pki.revocation_list import revoke_file
from neuro.edge.peers.listener import identify_node
from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context
from neuro.kvstore.mtls.trust_store import TrustStore
from tests.engine.engine_driver import listen_settings
from tests.support.peer_cluster import COPIES_ONLY_POPULAR, exchange_bytes, run_cluster

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.edge import StartEdge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

pytestmark = pytest.mark.usefixtures("patient_peers")
FRESH = b"Cache-Control: max-age=600"
CONTROL = b"GET /unknown HTTP/1.0\r\nNeuroCache-Peer: control 2 0 0 http 0 192.0.2.1\r\n\r\n"


def tls_options(files: dict[int, TlsFiles], trust: dict[int, TrustStore]) -> dict[str, Any]:
    return {
        "count": len(files),
        "tls": lambda node: (files[node].ca, files[node].certificate, files[node].key),
        "identify": lambda node: partial(identify_node, trust[node]),
    }


async def test_requests_without_a_valid_peer_header_are_rejected(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    requests = [
        b"GET /a HTTP/1.1\r\nHost: site.test\r\n\r\n",
        CONTROL.replace(b"GET", b"PUT"),
        CONTROL.replace(b"GET /unknown", b"DELETE /cache/a").replace(b"control", b"object"),
        CONTROL.replace(b"control", b"all"),
        CONTROL.replace(b" 2 ", b" 65536 "),
        CONTROL.replace(b"192.0.2.1", b"nobody"),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01",
        b"GET /" + b"a" * 400_000,
    ]
    async with run_cluster(start_edge, origin.url, count=1) as cluster:
        assert (await exchange_bytes(cluster[1], CONTROL))[9:12] == b"404"
        for request in requests:
            assert (await exchange_bytes(cluster[1], request))[9:12] in (
                b"",
                b"400",
                b"414",
                b"505",
            )
        assert not origin.counts


async def test_damaged_responses_never_reach_the_client(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """A relay replaces a word or a character in the peer header of each response."""
    rng = random.Random(1)
    values = [b"", b"-", b"0", b"-1", b"4294967295", b"4294967296", b"AAAA", b"=", b"9" * 40]

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        closing = b"Connection: close\r\n\r\n"
        response = await exchange_bytes(
            cluster[2], (await reader.readuntil(b"\r\n\r\n"))[:-2] + closing
        )
        value = response.partition(b"NeuroCache-Peer: ")[2].partition(b"\r\n")[0]
        words = value.split()
        if rng.random() < 0.5:
            words[rng.randrange(1, len(words))] = rng.choice(values)
        else:
            at = rng.randrange(len(words[-1]))
            words[-1] = words[-1][:at] + bytes([rng.choice(b"Az9+/")]) + words[-1][at + 1 :]
        writer.write(response.replace(value, b" ".join(words)))
        writer.close()

    async with (
        await asyncio.start_server(relay, "127.0.0.1", 0) as server,
        run_cluster(start_edge, origin.url, count=2) as cluster,
    ):
        cluster.addresses[2] = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        cluster[1].set_route(PeerRoute((2,), far=frozenset({2})))
        for target in (b"/%d" % number for number in range(300)):
            origin.gives(target, target, FRESH, b"Vary: X-Kind", b"Surrogate-Key: red")
            for _ in range(2):
                assert (await cluster[1].edge.get(target)).body == target
        assert min(cluster[1].sent["wrong"], cluster[1].sent["entry"]) > 20


async def test_response_without_the_peer_header_is_not_used(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"wrong" if request.get(b"neurocache-peer") else b"right", FRESH)

    async with run_cluster(start_edge, origin.url, count=1) as cluster:
        cluster.addresses[2] = origin.url.removeprefix("http://")
        cluster[1].set_route(PeerRoute((2,)))
        assert (await cluster[1].edge.get(b"/a")).body == b"right"
        assert cluster[1].sent["failed"] == 1


async def test_nodes_are_identified_by_their_certificates(
    start_edge: StartEdge, origin: ScriptedOrigin, tmp_path: Path
) -> None:
    """Node 3 has the certificate of node 9, so it shares with no peer."""
    ca.init_ca(tmp_path)
    files = {node: ca.issue_node(tmp_path, named) for node, named in ((1, 1), (2, 2), (3, 9))}
    trust = {node: TrustStore(each) for node, each in files.items()}
    async with run_cluster(start_edge, origin.url, **tls_options(files, trust)) as cluster:
        for target in (b"/n%d" % number for number in range(60)):
            origin.gives(target, b"x", FRESH)
            owner, other, _ = cluster.ranked(target)
            await owner.edge.get(target)
            await other.edge.get(target)
            assert origin.counts[target] == (2 if 3 in (owner.node, other.node) else 1)

        node = make_client_context(files[2])
        assert (await exchange_bytes(cluster[1], CONTROL, ssl=node))[9:12] == b"404"
        client = make_client_context(ca.issue_client(tmp_path, "somebody"))
        ca.init_ca(tmp_path / "other")
        foreign = make_client_context(ca.issue_node(tmp_path / "other", 2))
        foreign.load_verify_locations(files[1].ca)
        for context in (client, foreign, None):
            assert b"HTTP" not in await exchange_bytes(cluster[1], CONTROL, ssl=context)


@pytest.mark.parametrize(("revoking", "revoked"), [(1, 2), (2, 1)])
async def test_revocation_ends_transfers_in_both_directions(
    start_edge: StartEdge, origin: ScriptedOrigin, tmp_path: Path, revoking: int, revoked: int
) -> None:
    @origin.on(b"/endless")
    async def respond(request: OriginRequest) -> None:
        await request.send(
            b"HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nContent-Length: 9\r\n\r\n"
        )
        await request.reader.read()

    origin.gives(b"/a", b"hello", FRESH)
    ca.init_ca(tmp_path)
    files = {node: ca.issue_node(tmp_path, node) for node in (1, 2)}
    trust = {node: TrustStore(each) for node, each in files.items()}
    options: dict[str, Any] = tls_options(files, trust) | {"rules": COPIES_ONLY_POPULAR}
    async with run_cluster(start_edge, origin.url, **options) as cluster:
        cluster[1].set_route(PeerRoute((2,)))
        with contextlib.closing(await cluster[1].edge.connect()) as client:
            client.send(b"GET", b"/endless")
            await client.read_head()
            assert b"peer-2" in (await cluster[1].edge.get(b"/a")).cache_status
            revoke_file(tmp_path, files[revoked].certificate)
            trust[revoking].reload()
            with contextlib.suppress(ConnectionError):
                assert await asyncio.wait_for(client.reader.read(), 15) == b""
        reply = await cluster[1].edge.get(b"/a")
        assert (reply.body, origin.counts[b"/a"]) == (b"hello", 2)


async def test_idle_peer_connections_are_evicted(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    listen = listen_settings(connections_max=2, thread_count=1)
    async with run_cluster(start_edge, origin.url, listen=listen) as cluster:
        owner, other, _ = cluster.ranked(b"/a")
        port = owner.edge.peers.port
        silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(5)]
        assert b"detail=peer-%d" % owner.node in (await other.edge.get(b"/a")).cache_status
        for _, writer in silent:
            writer.close()
