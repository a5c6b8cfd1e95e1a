"""Tests of the system table's quotas and notifications."""

from __future__ import annotations

import itertools
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cluster.metadata import owners
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.metadata.system_table import ANY_REVISION, SystemValues
from neuro.cluster.system.cluster_table import ClusterTable
from neuro.features.learning.gpt.model_file import MODEL_BYTES_MAX
from neuro.features.learning.train.model_sync import MODELS_MAX
from neuro.features.rollout.state_machine import KEPT_BYTES_MAX
from neuro.kvstore.state_machine.command_result import CommandRejected


@pytest.mark.parametrize("size_bytes", [1, SYSTEM_VALUE_BYTES_MAX])
def test_each_owner_gets_its_quota_although_others_are_full(size_bytes: int) -> None:
    table, value, indexes = SystemValues(), bytes(size_bytes), itertools.count(1)
    for owner in owners.OWNERS:
        for number in range(min(owner.count_max, owner.bytes_max // size_bytes)):
            table.put(next(indexes), f"{owner.prefix}{number}", value, 0)
    table = SystemValues.from_fields(table.to_fields())
    for owner in owners.OWNERS:
        assert owner in table.list_full()
        with pytest.raises(CommandRejected):
            table.put(next(indexes), f"{owner.prefix}more", value, 0)
        for replacement in (value, b""):
            table.put(next(indexes), f"{owner.prefix}0", replacement, ANY_REVISION)
        assert owner not in table.list_full()
        table.put(next(indexes), f"{owner.prefix}more", value, 0)


def test_quotas_exceed_what_their_owners_retain() -> None:
    assert owners.REVISIONS.bytes_max > KEPT_BYTES_MAX + 2 * SYSTEM_VALUE_BYTES_MAX
    assert owners.MODELS.bytes_max > (MODELS_MAX + 2) * MODEL_BYTES_MAX


def test_write_with_another_revision_changes_nothing() -> None:
    table = SystemValues()
    table.put(5, "a", b"12345", 0)
    for name, value, expected in (("a", b"x", 4), ("a", b"x", 0), ("a", b"", 4), ("c", b"", 3)):
        with pytest.raises(CommandRejected):
            table.put(6, name, value, expected)
    assert (table.items(""), table.size_bytes, table.revision) == ({"a": (5, b"12345")}, 5, 5)


def test_snapshot_notifies_only_the_owners_of_entries_that_differ() -> None:
    log: Any = SimpleNamespace(machine=SimpleNamespace(system=SystemValues()))
    table, heard = ClusterTable(log, propose_ms=1), list[str]()
    for name in ("dns/same", "dns/deleted", "dns/changed"):
        log.machine.system.put(1, name, b"x", 0)
    table.on_applied()
    table.watch(owners.DNS, heard.extend)
    entries = [["dns/same", 1, b"x"], ["dns/changed", 2, b"y"], ["member/1", 3, b"z"]]
    log.machine.system = SystemValues.from_fields([3, entries])
    table.on_applied()
    assert sorted(heard) == ["dns/changed", "dns/deleted"]
