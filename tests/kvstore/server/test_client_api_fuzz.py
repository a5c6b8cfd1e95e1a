"""Fuzz tests of the client API: any input gets a response or closes the connection.

Frames are either well encoded with invalid content (types, names, sizes, IDs), or truncated,
bit-flipped and concatenated at random. The server connection runs without a socket, on an in-memory
replica. Reproduce a failure with `pytest -k SEED`.
"""

from __future__ import annotations

import asyncio
import random
from typing import Any, cast

import pytest

from neuro.framing import FrameDecoder, FrameEncoder
from neuro.kvstore.server.connection import REQUEST_COUNT_MAX, ApiConnection
from neuro.kvstore.server.server import ClientApi
from tests.kvstore.driver.memory_replica import MemoryCluster

OPS = [
    "put",
    "get",
    "delete",
    "cas",
    "txn",
    "scan",
    "lease_grant",
    "lease_keepalive",
    "lease_revoke",
    "lease_list",
    "lease_show",
    "session_open",
    "session_close",
    "compact",
    "status",
    "health",
    "members",
    "member_change",
    "transfer",
    "snapshot_take",
    "alarms",
    "watch",
    "snapshot_save",
    "cancel",
    "nothing",
]
NAMES = [
    "key",
    "value",
    "value_b64",
    "lease",
    "prefix",
    "expected",
    "expected_b64",
    "expected_revision",
    "compares",
    "then",
    "else",
    "after",
    "limit",
    "keys_only",
    "revision",
    "local",
    "ttl_ms",
    "session",
    "sequence",
    "acknowledged",
    "timeout_ms",
    "changes",
    "target",
    "stream",
    "from_revision",
    "previous",
]
FRAME_COUNT = 60


class Wire(asyncio.Transport):
    """A transport that keeps what is written."""

    def __init__(self) -> None:
        super().__init__()
        self.sent = bytearray()
        self.is_closed = False
        self.reading: list[bool] = [True]

    def write(self, data: Any) -> None:
        self.sent += data

    def close(self) -> None:
        self.is_closed = True

    def is_closing(self) -> bool:
        return self.is_closed

    def pause_reading(self) -> None:
        self.reading.append(False)

    def resume_reading(self) -> None:
        self.reading.append(True)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Ignore the limits."""

    def get_extra_info(self, name: str, default: object = None) -> object:
        # Outside loopback, a client without TLS reaches the admin operations too.
        return ("192.0.2.1", 1) if name in ("peername", "sockname") else default


def make_value(chance: random.Random, depth: int = 0) -> Any:
    """Return a random value that a frame can hold."""
    kind = chance.randrange(11 if depth < 3 else 8)
    if kind < 2:
        return chance.choice(["k", "", "\x00", "a" * 5_000, "put", "ÿ", "=", "value", "AAAA", "%"])
    if kind < 5:
        return chance.choice([0, 1, -1, 7, 2**31, 2**63 - 1, 2**64 - 1, 5_000])
    if kind == 5:
        return chance.choice([True, False, None])
    if kind == 6:
        return chance.random() * 1e6
    if kind == 7:
        return chance.choice(["v", "w" * 300])
    if kind < 10:
        return [make_value(chance, depth + 1) for _ in range(chance.randrange(4))]
    return {
        chance.choice([*NAMES, "op", "kind", "node", "field"]): make_value(chance, depth + 1)
        for _ in range(chance.randrange(5))
    }


def make_message(chance: random.Random, number: int) -> dict[str, Any]:
    """A request that is nearly right, or not at all."""
    message: dict[str, Any] = {"id": number}
    message["op"] = make_value(chance) if chance.random() < 0.1 else chance.choice(OPS)
    for name in chance.sample(NAMES, chance.randrange(8)):
        message[name] = make_value(chance)
    if chance.random() < 0.5:
        message["key"] = f"k{chance.randrange(5)}"
        message["value"] = "v"
    return message


def read_responses(wire: Wire) -> list[dict[str, Any]]:
    """Decode everything that was written, which must be complete frames."""
    decoder = FrameDecoder()
    decoder.feed(bytes(wire.sent))
    found = [message for message, _ in decoder]
    assert decoder.pending_bytes == 0
    return found


async def connect() -> tuple[ClientApi, ApiConnection, Wire]:
    replica = MemoryCluster().replicas[0]
    api = ClientApi(replica, replica.machine)
    connection, wire = ApiConnection(api), Wire()
    connection.connection_made(wire)
    return api, connection, wire


async def settle(wire: Wire, count: int) -> None:
    """Run the event loop until `count` responses have arrived or the connection is closed."""
    async with asyncio.timeout(20):
        while not wire.is_closed and len({a.get("id") for a in read_responses(wire)}) < count:
            await asyncio.sleep(0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
@pytest.mark.parametrize("encoding", ["msgpack", "json"])
async def test_every_well_formed_frame_gets_one_response_or_a_stream(
    seed: int, encoding: str, caplog: pytest.LogCaptureFixture
) -> None:
    chance = random.Random(seed)
    _, connection, wire = await connect()
    encoder = FrameEncoder()
    messages = [make_message(chance, number) for number in range(1, FRAME_COUNT + 1)]
    data = b"".join(encoder.encode(message, cast("Any", encoding)) for message in messages)
    while data:
        cut = chance.randrange(1, 2_000)
        connection.data_received(data[:cut])
        data = data[cut:]
        await asyncio.sleep(0)
    await settle(wire, FRAME_COUNT)
    assert not wire.is_closed
    plain = [a["id"] for a in read_responses(wire) if "event" not in a]
    streams = {m["id"] for m in messages if m["op"] in ("watch", "snapshot_save")}
    assert len([number for number in plain if number not in streams]) == FRAME_COUNT - len(streams)
    assert len(plain) == len(set(plain))
    assert "unexpectedly" not in caplog.text
    await connection.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
async def test_corrupt_bytes_end_the_connection_and_no_more(
    seed: int, caplog: pytest.LogCaptureFixture
) -> None:
    chance = random.Random(1_000 + seed)
    _, connection, wire = await connect()
    encoder = FrameEncoder()
    data = bytearray()
    for number in range(1, 12):
        encoding = chance.choice(["msgpack", "json"])
        data += encoder.encode(make_message(chance, number), cast("Any", encoding))
    for _ in range(chance.randrange(1, 6)):
        at = chance.randrange(len(data))
        way = chance.randrange(3)
        if way == 0:
            data[at] ^= 1 << chance.randrange(8)
        elif way == 1:
            del data[at : at + chance.randrange(1, 40)]
        else:
            data[at:at] = chance.randbytes(chance.randrange(1, 40))
    connection.data_received(bytes(data))
    for _ in range(20):
        await asyncio.sleep(0)
    responses = read_responses(wire)
    if wire.is_closed:
        assert any(a.get("id") == 0 and a["error"]["code"].startswith("frame") for a in responses)
    assert "unexpectedly" not in caplog.text
    await connection.close()


async def test_client_that_does_not_read_is_paused_then_resumed() -> None:
    api, connection, wire = await connect()
    replica = cast("Any", api.replica)
    replica.gate.clear()
    encoder = FrameEncoder()
    count = 3 * REQUEST_COUNT_MAX
    for number in range(1, count + 1):
        connection.data_received(
            encoder.encode({"id": number, "op": "put", "key": "k", "value": b"v"})
        )
    await asyncio.sleep(0)
    assert wire.reading == [True, False]
    assert len(replica.tasks) == REQUEST_COUNT_MAX
    replica.gate.set()
    await settle(wire, count)
    assert sorted(a["id"] for a in read_responses(wire)) == list(range(1, count + 1))
    async with asyncio.timeout(20):
        while wire.reading[-1] is False:
            await asyncio.sleep(0)
    await connection.close()


async def test_half_closed_client_still_gets_its_responses() -> None:
    _, connection, wire = await connect()
    request = FrameEncoder().encode({"id": 1, "op": "put", "key": "k", "value": b"v"})
    connection.data_received(request)
    assert connection.eof_received()
    async with asyncio.timeout(20):
        while not wire.is_closed:
            await asyncio.sleep(0)
    assert [(a["id"], a["ok"]) for a in read_responses(wire)] == [(1, True)]
    await connection.close()
