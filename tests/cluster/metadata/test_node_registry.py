"""Leases and directory slots in the registry of nodes."""

from __future__ import annotations

import pytest

from neuro.cluster.metadata import node_registry
from neuro.cluster.metadata.node_registry import NO_SLOT, SHARD_COUNT, NodeRecord, NodeRegistry


def join(registry: NodeRegistry, *nodes: int, epoch: int = 1) -> None:
    for node in nodes:
        registry.join(NodeRecord(node, epoch, registry.free_slot(), "a:1", "a:2"))


def test_only_the_current_lease_is_found() -> None:
    registry = NodeRegistry()
    join(registry, 1, 2)
    join(registry, 1, epoch=2)
    registry.end(2)
    assert registry.find(1, 2) == registry.leases[1]
    assert [registry.find(1, 1), registry.find(2, 1), registry.find(3, 1)] == [None] * 3


def test_new_lease_makes_a_node_the_youngest_also_after_a_snapshot() -> None:
    registry = NodeRegistry()
    assert registry.oldest == 0
    join(registry, 2, 3, 1, 4, 2)
    registry.end(4)
    for each in (registry, NodeRegistry.from_fields(registry.to_fields())):
        assert (each.oldest, list(each.leases)) == (3, [3, 1, 2])
        assert [record.node for record in each.live()] == [1, 2, 3]
        assert not each.nodes[4].is_alive
        assert (each.live_mask, each.dirty_mask) == (0b10110, 0b01001)


def test_slot_is_free_only_after_all_shards_have_been_swept() -> None:
    registry = NodeRegistry()
    join(registry, 1, 2)
    registry.end(1)
    registry.record_swept(SHARD_COUNT - 1)
    assert registry.free_slot() == 2
    registry.record_swept(1)
    assert registry.free_slot() == 0


def test_node_without_a_slot_is_in_no_mask() -> None:
    registry = NodeRegistry()
    registry.join(NodeRecord(1, 1, NO_SLOT, "a:1", "a:2"))
    assert (registry.live_mask, list(registry.leases)) == (0, [1])
    registry.end(1)
    assert (registry.dirty_mask, list(registry.leases)) == (0, [])


def test_longest_dead_node_is_dropped_at_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_registry, "NODE_COUNT_MAX", 2)
    registry = NodeRegistry()
    join(registry, 1, 2, 3, 4)
    for node in (3, 2, 4):
        registry.end(node)
    assert list(registry.nodes) == [1, 2, 4]
