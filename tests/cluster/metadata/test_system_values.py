"""Exact quotas, prefixes and change tracking in a replica of the system table."""

from __future__ import annotations

import pytest

from neuro.cluster.metadata import owners
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.metadata.system_table import ANY_REVISION, SystemValues


def make_table(entries: dict[str, bytes]) -> SystemValues:
    """Load entries as from a snapshot, which does not check quotas."""
    return SystemValues.from_fields([1, [[name, 1, value] for name, value in entries.items()]])


def test_owner_with_all_its_entries_can_only_change_them() -> None:
    table = make_table({f"join/{number}": b"1" for number in range(owners.JOIN.count_max - 1)})
    assert table.list_full() == []
    table.put(2, "join/last", b"1", 0)
    assert table.list_full() == [owners.JOIN]
    assert not table.fits("join/new", b"1")
    assert table.fits("join/new", b"")
    assert table.fits("join/last", b"longer")


def test_owner_can_use_its_bytes_exactly() -> None:
    table = make_table({"join/a": bytes(owners.JOIN.bytes_max - SYSTEM_VALUE_BYTES_MAX)})
    assert table.list_full() == []
    table.put(2, "join/b", b"1", 0)
    assert table.list_full() == [owners.JOIN]
    assert table.fits("join/b", bytes(SYSTEM_VALUE_BYTES_MAX))
    assert not table.fits("join/c", bytes(SYSTEM_VALUE_BYTES_MAX))


@pytest.mark.parametrize(
    ("prefix", "expected"),
    [
        ("models/1", {owners.MODELS}),
        ("models/", {owners.MODELS, owners.TRAINING, owners.ERASURES}),
        ("models/train/a", {owners.TRAINING}),
        ("dn", {owners.UNDECLARED, owners.DNS}),
    ],
)
def test_prefix_concerns_its_owner_and_those_below_it(
    prefix: str, expected: set[owners.Owner]
) -> None:
    assert set(owners.list_owners(prefix)) == expected


def test_first_reader_gets_all_names_and_then_only_changes() -> None:
    table = make_table({"dns/a": b"1", "dns/b": b"1"})
    assert table.pop_changed() == {"dns/a", "dns/b"}
    table.put(2, "dns/a", b"", ANY_REVISION)
    assert (table.pop_changed(), table.pop_changed()) == ({"dns/a"}, set())
    assert table.items("") == table.items("dns/b") == {"dns/b": (1, b"1")}
    assert table.items("dns/c") == {}
