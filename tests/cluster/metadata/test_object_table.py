"""The replicated object table and the purge history, through the commands of the log."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.cluster.metadata import Op, limits, make_command, object_table
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.object_table import ObjectRecord, Preconditions, WriteOutcome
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
