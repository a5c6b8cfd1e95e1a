"""Benchmarks of the Raft transports (TCP, TLS, QUIC): round trips, appends and snapshots.

Both ends share one event loop and one core, so the results show CPU cost per message, not network
latency. The `encode` and `decode` cases show the codec's part of it. No speed is asserted. Run
`pytest bench/bench_transport.py`; the test suite runs each case once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
import uvloop
from pytest_benchmark.fixture import BenchmarkFixture

from neuro.cluster.pki import ca
from neuro.kvstore.mtls.certificates import TlsFiles
from neuro.kvstore.transport import (
    Member,
    MemberTransport,
    TransportProtocol,
    TransportSettings,
    make_transport,
)
from neuro.kvstore.transport.codec import decode_message, encode_message
from neuro.kvstore.transport.settings import TransportLimits
from neuro.raft import Entry, EntryKind, Message
from neuro.raft import messages as kinds
from neuro.util.units import Address
from tests.kvstore.transport.transport_contract import MemorySource, RecordingDriver

ENTRY_BYTES = 256 + 8 + 16  # Value, key and command overhead.
ENTRY_COUNT = 64
ROUND_TRIPS = 50
APPENDS = 64
SNAPSHOT_BYTES = 2 << 20
# Both members share one thread, so on a busy host the default timeouts can expire.
LIMITS = TransportLimits(
    connect_timeout_ms=120_000, idle_timeout_ms=120_000, snapshot_step_timeout_ms=120_000
)


def make_append(number: int) -> Message:
    """Build an append message with a full batch of small commands."""
    first = number * ENTRY_COUNT + 1
    entries = tuple(
        Entry(first + offset, 2, EntryKind.COMMAND, bytes(ENTRY_BYTES))
        for offset in range(ENTRY_COUNT)
    )
    return kinds.Append(1, 2, 2, first - 1, 2, entries, first - 1, number)


class Echo(RecordingDriver):
    """Test driver that responds to every heartbeat and signals after a given message count."""

    transport: MemberTransport
    wanted = 0
    is_delivered = False
    came: asyncio.Event

    def receive(self, messages: Any, version: int = 0) -> None:  # noqa: ARG002
        self.messages += messages
        responses: list[Message] = [
            kinds.HeartbeatReply(2, 1, 2, message.round)
            for message in self.messages
            if isinstance(message, kinds.Heartbeat)
        ]
        if responses:
            self.messages.clear()
            self.transport.send(responses)
        if self.wanted and len(self.messages) >= self.wanted:
            self.messages.clear()
            self.came.set()

    def report_snapshot(self, peer: int, is_delivered: bool) -> None:
        self.is_delivered = is_delivered and peer == 2
        self.came.set()


class Pair:
    """Two connected Raft transports on one event loop."""

    def __init__(self, kind: str, directory: Path) -> None:
        self.loop = uvloop.new_event_loop()
        self.drivers = (Echo(), Echo())
        files: dict[int, TlsFiles | None] = {1: None, 2: None}
        if kind != "plain":
            ca.init_ca(directory)
            files = {node: ca.issue_node(directory, node) for node in (1, 2)}
        protocol = TransportProtocol.QUIC if kind == "quic" else TransportProtocol.TCP
        self._stack = AsyncExitStack()
        self.members = tuple(
            make_transport(
                TransportSettings(
                    Member("bench", node, 1),
                    Address("127.0.0.1", 0),
                    tls=tls,
                    protocol=protocol,
                    limits=LIMITS,
                )
            )
            for node, tls in files.items()
        )

    def run(self, work: Callable[[], Any]) -> Any:
        """Run `work` to completion on this pair's event loop."""
        return self.loop.run_until_complete(work())

    async def start(self) -> None:
        for member, driver in zip(self.members, self.drivers, strict=True):
            driver.transport, driver.came = member, asyncio.Event()
            await self._stack.enter_async_context(member.serve(driver))
        addresses = {node: str(m.address) for node, m in enumerate(self.members, 1)}
        for member in self.members:
            member.set_peers(addresses)
        await self.round_trips(1)

    async def round_trips(self, count: int) -> None:
        """Send `count` heartbeats sequentially, waiting for each response."""
        driver = self.drivers[0]
        driver.wanted = 1
        for number in range(count):
            driver.came.clear()
            self.members[0].send([kinds.Heartbeat(1, 2, 2, 1, number)])
            await driver.came.wait()

    async def appends(self, messages: list[Message]) -> None:
        """Send append messages in one direction as fast as possible."""
        driver = self.drivers[1]
        driver.wanted = len(messages)
        driver.came.clear()
        for message in messages:
            self.members[0].send([message])
        await driver.came.wait()

    async def snapshot(self) -> None:
        """Transfer one complete snapshot between the two members."""
        driver = self.drivers[0]
        driver.came.clear()
        self.members[0].send_snapshot(MemorySource(1, 2, bytes(SNAPSHOT_BYTES)))
        await driver.came.wait()
        assert driver.is_delivered
        self.drivers[1].held.clear()
        self.drivers[1].finished.clear()

    async def close(self) -> None:
        await self._stack.aclose()


@pytest.fixture(params=["plain", "tcp", "quic"])
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Pair]:
    """Provide two connected members for each transport."""
    pair = Pair(request.param, tmp_path)
    pair.run(pair.start)
    yield pair
    pair.run(pair.close)
    pair.loop.close()


def test_round_trips(benchmark: BenchmarkFixture, pair: Pair) -> None:
    """Time `ROUND_TRIPS` heartbeat round trips."""
    benchmark(lambda: pair.run(lambda: pair.round_trips(ROUND_TRIPS)))


def test_appends(benchmark: BenchmarkFixture, pair: Pair) -> None:
    """Time `APPENDS` batches of `ENTRY_COUNT` entries, about 1.2 MB."""
    messages = [make_append(number) for number in range(APPENDS)]
    benchmark(lambda: pair.run(lambda: pair.appends(messages)))


def test_snapshot(benchmark: BenchmarkFixture, pair: Pair) -> None:
    """Time the transfer of a snapshot of `SNAPSHOT_BYTES`."""
    benchmark(lambda: pair.run(pair.snapshot))


def test_encode_append(benchmark: BenchmarkFixture) -> None:
    benchmark(encode_message, make_append(1))


def test_decode_append(benchmark: BenchmarkFixture) -> None:
    benchmark(decode_message, encode_message(make_append(1)))
