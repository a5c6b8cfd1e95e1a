"""The registry and the health gossip of large clusters, on a shared log and a network in memory."""

from __future__ import annotations

import contextlib
import random
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cluster.coordination.call_codec import encode
from neuro.cluster.coordination.health_gossip import SOURCE_COUNT, HealthGossip, choose_sources
from neuro.cluster.coordination.member_calls import MemberCalls
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.coordination.responsiveness import Responsiveness
from neuro.cluster.metadata import MetadataStateMachine, Op, make_command
from neuro.cluster.metadata.member_reports import MemberReport
from neuro.cluster.metadata.node_registry import NodeRegistry
from neuro.kvstore.transport import TransportError
from tests.support.waiting import wait_for


def register(count: int) -> MetadataStateMachine:
    """Return a state in which each node's epoch equals its ID."""
    machine = MetadataStateMachine()
    for node in range(1, count + 1):
        assert machine.apply(node, 1, make_command(Op.JOIN, node, 0, b"a:1 a:2")).is_ok
    return machine


class Member:
    """One member's gossip. The object is also its transport."""

    call_handler: Any

    def __init__(self, node: int, machine: MetadataStateMachine, network: dict[int, Member]):
        self._node, self._network = node, network
        self.log: Any = SimpleNamespace(
            node=node, machine=machine, cache_nodes=(), is_member=lambda n: n < 1_000
        )
        transport: Any = self
        responsiveness = Responsiveness()
        calls = MemberCalls(self.log, transport, responsiveness)
        self.gossip = HealthGossip(
            self.log, calls, responsiveness, ControlPlaneSettings(), lambda: None
        )
        self.gossip.publish(MemberReport(), node)

    async def call(self, peer: int, _address: str, request: object, _timeout_s: float) -> object:
        if peer not in self._network:
            raise TransportError("unreachable")
        return await self._network[peer].call_handler(self._node, request)


def test_nodes_beyond_the_directory_slots_hold_leases() -> None:
    registry = register(1_000).registry
    registry.end(1)
    registry.end(999)
    restored = NodeRegistry.from_fields(registry.to_fields())
    assert list(restored.leases) == [*range(2, 999), 1_000]
    assert restored.live_mask == registry.live_mask == (1 << 128) - 2


@pytest.mark.parametrize(("count", "hops_max"), [(2, 1), (5, 1), (21, 4), (300, 12), (1_000, 20)])
def test_a_report_reaches_all_nodes_in_few_hops(count: int, hops_max: int) -> None:
    nodes = random.Random(1).sample(range(1, 65_536), count)
    sources = {node: choose_sources(node, nodes) for node in nodes}
    assert max(map(len, sources.values())) <= SOURCE_COUNT
    informed = {nodes[0]}
    for _ in range(hops_max):
        informed |= {node for node in nodes if sources[node] & informed}
    assert len(informed) == count


@pytest.mark.slow
async def test_reports_pass_dead_nodes_and_wait_for_a_replica_that_is_behind() -> None:
    machine, network = register(80), dict[int, Member]()
    network.update({node: Member(node, machine, network) for node in range(1, 81) if node % 9})
    network[1].log.machine = behind = register(79)
    async with contextlib.AsyncExitStack() as stack:
        for member in network.values():
            await stack.enter_async_context(member.gossip)
        await wait_for(lambda: network[2].gossip.read().keys() == network.keys())
        behind.apply(80, 1, make_command(Op.JOIN, 80, 0, b"a:1 a:2"))
        network[1].gossip.on_members_changed()
        await wait_for(lambda: all(len(m.gossip.read()) == len(network) for m in network.values()))
        network[7].gossip.publish(MemberReport(reasons=("drained",)), 7)
        await wait_for(lambda: all(m.gossip.read()[7].reasons for m in network.values()))
        machine.registry.end(7)
        assert 7 not in network[2].gossip.read()


@pytest.mark.parametrize(
    "request_", [None, [], [[]], ["other", b""], ["poll-health"], ["poll-health", encode("x")]]
)
async def test_malformed_calls_and_those_of_non_members_get_no_result(request_: object) -> None:
    member = Member(1, register(1), {})
    async with member.gossip:
        valid = ["poll-health", encode(0)]
        assert isinstance(await member.call_handler(2, request_), str)
        assert isinstance(await member.call_handler(1_000, valid), str)
        assert isinstance(await member.call_handler(2, valid), bytes)
