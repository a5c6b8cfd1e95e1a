"""Tests that clients that never read use bounded memory and do not block others."""

from __future__ import annotations

import asyncio
import json
import socket
from typing import Any

import pytest

from neuro.framing import FRAME_BYTES_MAX
from neuro.kvstore.server import backpressure as api_backlog
from neuro.kvstore.server import server as client_api
from neuro.kvstore.server.backpressure import UNSENT_BYTES_MAX
from tests.kvstore.server.api_harness import InMemoryServers, make_client, serve
from tests.support.waiting import wait_for

WAIT_S = 60.0
LARGE = b"\x01" * ((1 << 20) - 1)


def frame(message: dict[str, Any]) -> bytes:
    data = json.dumps(message).encode()
    return len(data).to_bytes(4, "big") + data


async def connect(cluster: InMemoryServers) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host, _, port = cluster.endpoints[0].rpartition(":")
    narrow = socket.socket()
    # Otherwise the kernel would buffer a complete response.
    narrow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    narrow.setblocking(False)
    await asyncio.get_running_loop().sock_connect(narrow, (host, int(port)))
    return await asyncio.open_connection(sock=narrow)


async def read(reader: asyncio.StreamReader) -> dict[str, Any]:
    async with asyncio.timeout(WAIT_S):
        size = int.from_bytes(await reader.readexactly(4), "big")
        response: dict[str, Any] = json.loads(await reader.readexactly(size))
        return response


def unsent_bytes(cluster: InMemoryServers) -> int:
    return sum(known.unsent_bytes for known in cluster.servers[0]._connections)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_", "count"),
    [
        ({"op": "get", "key": "k"}, 256),
        ({"op": "get", "key": "k", "local": True}, 256),
        ({"op": "scan", "prefix": ""}, 256),
        ({"op": "txn", "then": [{"op": "get", "key": "k"}] * 2}, 256),
        ({"op": "watch", "key": "k", "from_revision": 1}, 128),
    ],
    ids=["get", "local", "scan", "txn", "watch"],
)
async def test_responses_are_generated_as_they_are_read(
    request_: dict[str, Any], count: int
) -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as other:
        await other.put("k", LARGE)
        reader, writer = await connect(cluster)
        writer.write(b"".join(frame({"id": at + 1, **request_}) for at in range(count)))
        await wait_for(lambda: cluster.servers[0].backpressure._slow)
        # Run several event loop iterations, each of which could produce another response.
        for _ in range(3):
            assert (await other.get("k"))["value"] == LARGE
        known = next(iter(cluster.servers[0].backpressure._slow))
        assert known._transport.get_write_buffer_size() < UNSENT_BYTES_MAX + FRAME_BYTES_MAX  # type: ignore[attr-defined]
        completed = {(await read(reader))["id"] for _ in range(2)}
        assert completed <= set(range(1, count + 1))
        writer.close()


async def test_longest_stalled_client_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api_backlog, "ALL_BYTES_MAX", 4 << 20)
    async with serve() as cluster, make_client(cluster.endpoints) as other:
        await other.put("k", LARGE)
        pairs = [await connect(cluster) for _ in range(5)]
        for _, writer in pairs:
            writer.write(frame({"id": 1, "op": "get", "key": "k"}))
            await other.get("k")
        server = cluster.servers[0]
        await wait_for(lambda: len(server._connections) < 6)
        assert unsent_bytes(cluster) <= 4 << 20
        with pytest.raises(asyncio.IncompleteReadError):
            await read(pairs[0][0])
        assert (await read(pairs[4][0]))["ok"]
        for _, writer in pairs:
            writer.close()


async def test_idle_clients_do_not_keep_others_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_api, "CONNECTION_COUNT_MAX", 3)
    async with serve() as cluster:
        pairs = [await connect(cluster) for _ in range(3)]
        for reader, writer in pairs[1:]:
            writer.write(frame({"id": 1, "op": "status"}))
            assert (await read(reader))["ok"]
        reader, writer = await connect(cluster)
        writer.write(frame({"id": 1, "op": "status"}))
        assert (await read(reader))["ok"]
        assert await pairs[0][0].read() == b""
        writer.close()
        for _, known in pairs:
            known.close()
