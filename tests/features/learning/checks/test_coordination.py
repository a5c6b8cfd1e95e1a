"""Leases keep the nodes of a cluster to one check at a time. These tests run in simulated time."""

from __future__ import annotations

import asyncio
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

import msgpack
import pytest

from neuro.features.learning.checks.coordination import LEASE_S, UNREACHABLE_S, Coordination
from tests.support.virtual_loop import START_S, VirtualLoop

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable

NODES = (1, 2, 3)


class Exchange:
    """A message to a peer, and its response."""

    def __init__(self, body: bytes) -> None:
        self.body, self.status = body, 0

    async def read_body(self) -> AsyncIterator[bytes]:
        yield self.body

    def send_bytes(self, status: int, *_: object, **__: object) -> None:
        self.status = status

    def close(self) -> None:
        pass


class Peers:
    """The part of `PeerService` that one node's coordination uses."""

    def __init__(self, network: Network, node: int) -> None:
        self.network, self.node, self.handlers = network, node, dict[bytes, Any]()

    def list_members(self) -> set[int]:
        return self.list_peers()

    def list_peers(self) -> set[int]:
        return {*NODES} - {self.node}

    async def request(
        self, node: int, _: str, path: bytes, *__: object, body: bytes
    ) -> Exchange | None:
        network, kind = self.network, msgpack.unpackb(body)[1]
        await asyncio.sleep(0.1 if kind == "paused" else 0.001)
        if node == network.unreachable or kind == network.lost_requests:
            return None
        await network.peers[node].handlers[path](exchange := Exchange(body))
        if kind == network.lost_response:
            network.lost_response = ""
            return None
        return exchange


class SentCheck(NamedTuple):
    start_s: float
    end_s: float
    notice_count: int


class Network(VirtualLoop):
    """Three nodes and their event loop."""

    def __init__(self) -> None:
        super().__init__()
        self.coordinator, self.unreachable = 1, 0
        self.lost_requests = self.lost_response = ""
        self.peers: dict[int, Any] = {node: Peers(self, node) for node in NODES}
        self.notices: list[object] = []
        self.nodes = {
            node: Coordination(peers, lambda *notice: self.notices.append(notice), 1)
            for node, peers in self.peers.items()
        }

    async def check(self, node: int, duration_s: float = 1, *, pauses: bool = False) -> SentCheck:
        def find_coordinator() -> int | None:
            return None if node == self.coordinator else self.coordinator

        async with self.nodes[node].lease("origin", find_coordinator):
            start_s = self.time() - START_S
            notice_count = len(self.notices)
            await asyncio.sleep(duration_s)
            if pauses:
                self.nodes[node].notify("site", "paused", 10)
            return SentCheck(start_s, self.time() - START_S, notice_count)

    def run(self, *checks: Awaitable[SentCheck]) -> list[SentCheck]:
        """Start the checks together, require that none overlap, and return them in order."""

        async def gather() -> list[SentCheck]:
            async with self.nodes[1], self.nodes[2], self.nodes[3], asyncio.timeout(3_600):
                return sorted(await asyncio.gather(*checks))

        with asyncio.Runner(loop_factory=lambda: self) as runner:
            sent = runner.run(gather())
        assert all(first.end_s <= second.start_s for first, second in pairwise(sent))
        return sent


@pytest.mark.parametrize("duration_s", [0.1, 2 * LEASE_S])
def test_checks_of_any_duration_follow_each_other(duration_s: float) -> None:
    network = Network()
    sent = network.run(*(network.check(node, duration_s) for node in NODES * 2))
    assert sent[-1].end_s < 6 * duration_s + 0.1


def test_lease_expires_without_a_release() -> None:
    network = Network()
    network.lost_requests = "release"
    sent = network.run(network.check(2), network.check(3))
    assert sent[1].start_s == pytest.approx(LEASE_S, abs=0.1)


def test_lease_is_granted_again_if_the_response_was_lost() -> None:
    network = Network()
    network.lost_response = "acquire"
    assert network.run(network.check(2), network.check(3))[1].start_s < 2


def test_nodes_wait_for_the_successor_of_a_failed_coordinator() -> None:
    network = Network()
    network.unreachable = 1
    network.call_later(10, setattr, network, "coordinator", 2)
    assert 10 <= network.run(network.check(2), network.check(3))[0].start_s < 11


def test_coordinator_that_stays_unreachable_delays_only_the_first_check() -> None:
    network = Network()
    network.unreachable = 1
    assert network.run(network.check(2), network.check(2))[1].start_s < UNREACHABLE_S + 2


def test_pause_reaches_all_nodes_before_the_next_check() -> None:
    network = Network()
    sent = network.run(*(network.check(node, pauses=True) for node in NODES))
    assert [each.notice_count for each in sent] == [0, 3, 6]
