"""The replicated object table and the purge history, through the commands of the log."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.cluster.metadata import Op, limits, make_command, object_table
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.object_table import (
    ObjectRecord,
    ObjectTable,
    Preconditions,
    WriteOutcome,
)
from neuro.engine.cache.purge_rule import Purge, parse_selector

KEY = b"cache:/cache/a"
ALWAYS = Preconditions()


def apply(state: ReplicatedState, *messages: bytes, op: Op = Op.OBJECTS) -> bool:
    return state.apply(1, 1, make_command(op, 1, 0, b"".join(messages))).is_ok


def put(
    version: bytes, conditions: Preconditions = ALWAYS, key: bytes = KEY, now_s: int = 0
) -> bytes:
    record = ObjectRecord(version, b'"%b"' % version, 1, 100, 2, (1, 2))
    return object_table.pack_write(key, version, record, conditions, now_s)


def list_outcomes(state: ReplicatedState) -> list[str]:
    decisions = state.metadata.objects.list_decisions(0) or ()
    return [WriteOutcome(each.outcome).name for each in decisions]


def test_preconditions_are_decided_in_log_order() -> None:
    absent, is_first = Preconditions(None, [b"*"]), Preconditions([b'"1"'])
    delete = object_table.pack_write(KEY, b"6", None, ALWAYS, 100)
    writes = put(b"1", absent), put(b"2", absent), put(b"3", is_first), put(b"4", is_first)
    assert apply(state := ReplicatedState(), *writes, put(b"5", absent, now_s=100), delete)
    assert list_outcomes(state) == [
        *("CREATED", "PRECONDITION_FAILED", "REPLACED", "PRECONDITION_FAILED"),
        *("CREATED", "NOT_FOUND"),  # The object had expired by then.
    ]


def test_repeated_or_canceled_write_has_no_effect_even_after_a_snapshot() -> None:
    state, restored = ReplicatedState(), ReplicatedState()
    apply(
        state, put(b"1"), put(b"2"), object_table.pack_cancel(b"3"), object_table.pack_imported(1)
    )
    restored.restore(state.snapshot())
    for each in (state, restored):
        apply(each, put(b"1"), put(b"3"), object_table.pack_cancel(b"2"))
        assert list_outcomes(each) == ["CREATED", "REPLACED", "CANCELED"]
    assert list(restored.snapshot()) == list(state.snapshot())


@pytest.mark.parametrize(("is_evicted", "copies"), [(False, 2), (True, 1)])
def test_only_a_lost_copy_is_wanted_again(is_evicted: bool, copies: int) -> None:
    def drop(version: bytes, node: int) -> bytes:
        return object_table.pack_drop_holder(KEY, version, node, is_evicted=is_evicted)

    apply(state := ReplicatedState(), put(b"1"), drop(b"1", 1), drop(b"other", 2))
    assert state.metadata.objects.get(KEY) == (b"1", b'"1"', 1, 100, copies, (2,))
    apply(state, drop(b"1", 2), object_table.pack_add_holder(KEY, b"1", 3))
    assert (len(state.metadata.objects), list_outcomes(state)) == (0, ["CREATED", "DELETED"])


def test_full_table_rejects_only_new_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OBJECT_COUNT_MAX", 1)
    apply(state := ReplicatedState(), put(b"1"), put(b"2", key=b"other"), put(b"3"))
    assert list_outcomes(state) == ["CREATED", "TABLE_FULL", "REPLACED"]
    monkeypatch.setattr(limits, "DECISION_COUNT_MAX", 2)
    apply(state, put(b"4"))
    assert state.metadata.objects.list_decisions(1) is None


@given(st.integers(0, 60), st.binary(max_size=4), st.integers(0, 4))
def test_damaged_command_is_applied_or_rejected(at: int, new: bytes, removed: int) -> None:
    body = put(b"1", Preconditions(None, [b"*"])) + object_table.pack_add_holder(KEY, b"1", 3)
    apply(state := ReplicatedState(), body[:at] + new + body[at + removed :])
    ReplicatedState().restore(state.snapshot())


def test_large_table_is_written_in_small_chunks() -> None:
    state, restored = ReplicatedState(), ReplicatedState()
    apply(state, *(put(b"%d" % n, key=b"%0200d" % n) for n in range(3_000)))
    assert max(map(len, state.metadata.objects.freeze())) < 2 * object_table.CHUNK_BYTES
    restored.restore(state.snapshot())
    assert restored.metadata.objects.key_bytes == state.metadata.objects.key_bytes
    assert list(restored.snapshot()) == list(state.snapshot())


def test_history_keeps_ten_minutes_of_batched_purges() -> None:
    url = parse_selector("url", "https://www.example.org/" + "a" * 176)
    message = Purge(0, 1_900_000_000, False, "edge 203.0.113.250", (url,)).to_bytes()
    state = ReplicatedState()
    for _ in range(600):
        assert apply(state, *[message] * 100, op=Op.PURGE)
    assert state.metadata.purges.last_sequence == 60_000
    assert state.metadata.purges.after(0, 2) == ([(1, message), (2, message)], True)


def test_leaving_nodes_survive_a_snapshot() -> None:
    marks = [(2, True), (3, True), (2, False)]
    messages = (object_table.pack_leaving(node, is_leaving=is_on) for node, is_on in marks)
    state, restored = ReplicatedState(), ReplicatedState()
    assert apply(state, *messages)
    restored.restore(state.snapshot())
    assert restored.metadata.objects.leaving == {3}


def make_table(*messages: bytes) -> ObjectTable:
    table = ObjectTable()
    table.apply(b"".join(messages))
    return table


def delete(version: bytes, conditions: Preconditions = ALWAYS) -> bytes:
    return object_table.pack_write(KEY, version, None, conditions, 0)


@pytest.mark.parametrize(
    ("conditions", "etag", "holds"),
    [
        (ALWAYS, None, True),
        (Preconditions([b"*"]), None, False),
        (Preconditions([b"*"]), b"a", True),
        (Preconditions([b"b", b"a"]), b"a", True),
        (Preconditions([b"b"]), b"a", False),
        (Preconditions([]), b"a", False),
        (Preconditions(None, [b"*"]), None, True),
        (Preconditions(None, [b"b"]), b"a", True),
        (Preconditions([b"a"], [b"a"]), b"a", False),
    ],
)
def test_both_preconditions_must_hold(
    conditions: Preconditions, etag: bytes | None, holds: bool
) -> None:
    assert conditions.hold(etag) == holds


def test_decision_has_a_key_only_if_copies_may_be_outdated() -> None:
    table = make_table(
        put(b"1"), delete(b"2", Preconditions([b"x"])), delete(b"3"), object_table.pack_cancel(b"4")
    )
    assert table.list_decisions(0) == [
        (1, b"1", KEY, WriteOutcome.CREATED),
        (2, b"2", b"", WriteOutcome.PRECONDITION_FAILED),
        (3, b"3", KEY, WriteOutcome.DELETED),
        (4, b"4", b"", WriteOutcome.CANCELED),
    ]
    assert (table.get(KEY), table.key_bytes) == (None, 0)
    assert (table.list_decisions(4), table.list_decisions(5)) == ([], None)


def test_holder_is_added_once_and_only_to_its_version() -> None:
    add = partial(object_table.pack_add_holder, KEY)
    table = make_table(put(b"1"), add(b"1", 3), add(b"1", 3), add(b"other", 4))
    assert table.get(KEY) == (b"1", b'"1"', 1, 100, 2, (1, 2, 3))


def test_only_the_loss_of_a_listed_copy_is_counted() -> None:
    drop = partial(object_table.pack_drop_holder, KEY, b"1")
    table = make_table(drop(1, is_evicted=False), put(b"1"), drop(3, is_evicted=False))
    table.apply(drop(1, is_evicted=True))
    assert table.loss_count == 0
    table.apply(drop(2, is_evicted=False))
    assert table.loss_count == 1
    assert table.list_decisions(1) == [(2, b"", KEY, WriteOutcome.DELETED)]
    assert table.find_decision(b"") is None


def write_back(version: bytes, node: int = 3) -> bytes:
    return object_table.pack_write_back(KEY, ObjectRecord(version, b"", 1, 100, 2, (node,)))


@pytest.mark.parametrize(
    ("history", "is_accepted"),
    [
        ([], True),
        ([put(b"4")], True),
        ([put(b"6")], False),
        ([put(b"5"), put(b"4")], False),  # Concurrent writes are committed in any order.
        ([put(b"5"), delete(b"4")], False),
        ([delete(b"4")], True),
        ([delete(b"6")], False),
    ],
)
def test_copy_is_written_back_only_if_it_is_newer_than_all_writes_of_its_key(
    history: list[bytes], is_accepted: bool
) -> None:
    table = ObjectTable()
    for chunk in make_table(*history).freeze():
        table.load(chunk)
    table.apply(write_back(b"5") + write_back(b"5", node=4))
    assert (table.get(KEY) == (b"5", b"", 1, 100, 2, (3, 4))) is is_accepted


@pytest.mark.parametrize("limit", ["TOMBSTONE_COUNT_MAX", "TOMBSTONE_BYTES_MAX"])
def test_forgotten_tombstone_rejects_older_copies_except_those_of_a_new_node(
    monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(limits, limit, 0)
    table = ObjectTable()
    for chunk in make_table(object_table.pack_imported(1), delete(b"5")).freeze():
        table.load(chunk)
    assert [table.lacks(b"other", version, 1) for version in (b"4", b"6")] == [False, True]
    assert table.lacks(b"other", b"4", 2)


def test_bytes_of_all_keys_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OBJECT_KEY_BYTES_MAX", 4)
    keys = [b"aa", b"aa", b"bbb", b"cc"]
    table = make_table(*(put(b"%d" % at, key=key) for at, key in enumerate(keys)))
    assert (table.list_keys(), table.key_bytes) == ([b"aa", b"cc"], 4)


@pytest.mark.parametrize(
    ("limit", "value"), [("DECISION_COUNT_MAX", 2), ("DECISION_BYTES_MAX", 2 * len(KEY))]
)
def test_oldest_decisions_are_forgotten(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(limits, limit, value)
    table = make_table(put(b"1"), put(b"2"), put(b"3"))
    assert (table.find_decision(b"1"), table.list_decisions(0)) == (None, None)
    assert [decision.version for decision in table.list_decisions(1) or ()] == [b"2", b"3"]


@pytest.mark.parametrize(
    ("message", "chunk_count"),
    [
        (b"", 0),
        (object_table.pack_imported(1), 1),
        (object_table.pack_cancel(b"1"), 2),
        (put(b"1") + put(b"2", key=b"other"), 3),
    ],
    ids=["unused", "imported", "decision", "records"],
)
def test_snapshot_has_one_chunk_for_each_part_in_use(message: bytes, chunk_count: int) -> None:
    table = make_table(message)
    chunks = list(table.freeze())
    assert len(chunks) == chunk_count
    restored = ObjectTable()
    for chunk in chunks:
        restored.load(chunk)
    assert restored.imported == table.imported
    assert restored.list_decisions(0) == table.list_decisions(0)
    assert restored.get(KEY) == table.get(KEY)


def test_snapshot_does_not_include_later_writes() -> None:
    table = make_table(put(b"1"))
    chunks = table.freeze()
    table.apply(put(b"2"))
    assert list(chunks) == list(make_table(put(b"1")).freeze())


@pytest.mark.parametrize(
    ("holders", "conditions"),
    [((), ALWAYS), ((1, "2"), ALWAYS), ((1,), (1, None)), ((1,), (None, b"*"))],
)
def test_malformed_write_is_rejected(holders: Any, conditions: Any) -> None:
    record = ObjectRecord(b"1", b"etag", 1, 100, 2, holders)
    with pytest.raises(ValueError, match="malformed command"):
        make_table(object_table.pack_write(KEY, b"1", record, conditions, 0))


def test_chunk_ends_once_it_has_reached_its_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_table, "CHUNK_BYTES", 2)
    table = make_table(*map(object_table.pack_cancel, [b"1", b"2", b"3"]))
    _head, *chunks = table.freeze()
    assert len(chunks) == 2
