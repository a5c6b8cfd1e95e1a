"""The bounded histories of purges and of access patterns."""

from __future__ import annotations

import pytest

from neuro.cluster.metadata import tables
from neuro.cluster.metadata.limits import PATTERNS_AGE_S_MAX
from neuro.cluster.metadata.tables import PatternTable, PurgeTable


def make_purges(*messages: bytes) -> PurgeTable:
    table = PurgeTable()
    for message in messages:
        table.append(message)
    return table


@pytest.mark.parametrize(("limit", "value"), [("PURGE_COUNT_MAX", 2), ("PURGE_BYTES_MAX", 4)])
def test_replay_is_incomplete_only_if_it_needs_an_evicted_purge(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(tables, limit, value)
    table = PurgeTable.from_fields(make_purges(b"aa", b"bb").to_fields())
    assert table.append(b"cc") == 3
    assert table.after(0) == ([(2, b"bb"), (3, b"cc")], False)
    assert table.after(1, count_max=1) == ([(2, b"bb")], True)
    assert table.after(3) == ([], True)
    assert [table.digest(number) is not None for number in (1, 2, 3, 4)] == [0, 1, 1, 0]


@pytest.mark.parametrize(
    ("later", "continues"),
    [("ab", True), ("abc", True), ("abcd", True), ("a", False), ("axc", False)],
)
def test_history_continues_another_unless_it_lost_or_replaced_the_last_purge(
    monkeypatch: pytest.MonkeyPatch, later: str, continues: bool
) -> None:
    monkeypatch.setattr(tables, "PURGE_COUNT_MAX", 2)
    assert make_purges(*map(str.encode, later)).continues(make_purges(b"a", b"b")) is continues


@pytest.mark.parametrize(("limit", "value"), [("PATTERNS_COUNT_MAX", 2), ("PATTERNS_BYTES_MAX", 4)])
def test_oldest_patterns_are_evicted_above_a_limit(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(tables, limit, value)
    table = PatternTable()
    for data in (b"aa", b"bb", b"cc"):
        table.append(0, data)
    assert (table.after(0), table.after(2), table.size_bytes) == ([b"bb", b"cc"], [b"cc"], 4)


def test_patterns_are_evicted_by_the_age_relative_to_the_newest_batch() -> None:
    table = PatternTable()
    for newest_s, data in ((0, b"a"), (1, b"b"), (1 + PATTERNS_AGE_S_MAX, b"c")):
        table.append(newest_s, data)
    assert table.after(0) == [b"b", b"c"]
