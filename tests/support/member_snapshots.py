"""Snapshots of a running Raft member, requested through its KV API."""

from __future__ import annotations

import contextlib
from itertools import takewhile

from neuro.kvstore.client.blocking import BlockingClient
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.client_protocol.json_bytes import parse_bytes
from neuro.kvstore.log.snapshot_format import SnapshotReader
from neuro.util.units import Address
from tests.support.waiting import DEADLINE_S


def try_snapshot(client_port: int) -> None:
    """Make a local member write a snapshot to its disk, whether or not that succeeds."""
    with contextlib.suppress(ClientError):
        BlockingClient([Address("127.0.0.1", client_port)], 500).call("snapshot_take")


def read_state(endpoint: Address) -> bytes:
    """Return a member's complete replicated state, uncompressed."""
    client = BlockingClient([endpoint], int(DEADLINE_S * 1_000))
    events = client.stream("snapshot_save", silence_s=DEADLINE_S)
    chunks = takewhile(lambda event: event.get("event") != "end", events)
    data = b"".join(parse_bytes(event, "data") or b"" for event in chunks)
    reader = SnapshotReader("snapshot", lambda at, size: data[at : at + size])
    reader.read_head()
    return b"".join(reader.read_chunks())
