"""`BoundedTable` against a list of its entries."""

from __future__ import annotations

import random

import pytest

from neuro.util.bounded_table import BoundedTable


@pytest.mark.parametrize("count_max", [0, 1, 4])
def test_table_keeps_the_most_recently_written_entries(count_max: int) -> None:
    rng = random.Random(0)
    table = BoundedTable[int, int](count_max)
    expected: list[tuple[int, int]] = []
    for value in range(200):
        key = rng.randrange(8)
        expected = [entry for entry in expected if entry[0] != key] + [(key, value)]
        evicted = expected.pop(0) if len(expected) > count_max else None
        assert table.put(key, value) == evicted
        table.get(rng.randrange(8))
        assert list(table.items()) == expected


def test_every_way_to_add_an_entry_respects_the_limit() -> None:
    table = BoundedTable[str, int](1)
    table["a"] = 1
    table["b"] = 2
    table.setdefault("c", 3)
    table.update(d=4)
    table |= {"e": 5}
    assert table == {"e": 5}


def test_table_stops_growing_after_its_limit_is_lowered() -> None:
    table = BoundedTable[str, int](5)
    table.update(a=1, b=2, c=3)
    table.count_max = 1
    table["d"] = 4
    assert list(table) == ["b", "c", "d"]
