"""Differential tests of the snapshot encoding against a simple reference writer."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b
from typing import Any
from unittest.mock import patch

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro.kvstore.state_machine import KvStateMachine, Op, make_payload, snapshot_codec
from neuro.kvstore.state_machine.ordered_keys import OrderedKeys
from neuro.kvstore.state_machine.revision_history import Change, Record
from neuro.kvstore.state_machine.state import State
from tests.kvstore.state_machine.command_strategies import COMMANDS, fill_in


def list_rows(state: State) -> Iterator[list[Any]]:
    yield ["state", 3, state.applied_index, state.chain, state.time_ms]
    yield from (["lease", *row] for row in state.leases.to_rows())
    yield from (["session", *row] for row in state.sessions.to_rows())
    yield ["history", state.history.compacted]
    known: set[str] = set()
    for revision, changes, _ in state.history.snapshot():
        yield ["changes", revision, [c[:2] if c.key in known else c for c in changes]]
        known |= {change.key for change in changes}
    yield from (["key", key, *state.records[key]] for key in sorted(state.records))


def write_slowly(state: State, block_bytes: int) -> list[bytes]:
    blocks = [b""]
    for row in list_rows(state):
        if len(blocks[-1]) >= block_bytes:
            blocks.append(b"")
        blocks[-1] += msgpack.packb(row)
    chunks = [len(block).to_bytes(4, "big") + block for block in blocks]
    return [*chunks, bytes(4) + blake2b(b"".join(chunks) + bytes(4), digest_size=16).digest()]


@settings(max_examples=200, deadline=None)
@given(st.lists(COMMANDS, max_size=40), st.sampled_from([1, 50, 300, 256 << 10]))
@pytest.mark.slow
def test_a_snapshot_has_the_bytes_of_its_rows(
    commands: list[tuple[Any, ...]], block_bytes: int
) -> None:
    machine = KvStateMachine()
    for index, unfilled in enumerate(commands, 2):
        op, *arguments = fill_in(unfilled, machine.time_ms)
        machine.apply(index, 1, make_payload(Op[op.upper()], *arguments))
    with patch.object(snapshot_codec, "BLOCK_BYTES", block_bytes):
        assert list(machine.snapshot()) == write_slowly(machine._state, block_bytes)


TEXTS = st.sampled_from(["a", "k" * 31, "k" * 32, "k" * 255, "é" * 128, "k" * 1_024])
VALUES = st.sampled_from([b"", b"v", bytes(255), bytes(256), bytes(65_535), bytes(65_536)])
NUMBERS = st.integers(0, 2**63 - 1) | st.sampled_from([127, 128, 255, 256, 2**16, 2**32 - 1, 2**32])
RECORDS = st.builds(Record, VALUES, NUMBERS, NUMBERS, NUMBERS, NUMBERS)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(st.dictionaries(TEXTS, RECORDS, min_size=1), st.integers(1, 2**63 - 1))
def test_rows_hold_whatever_fits_a_state(records: dict[str, Record], revision: int) -> None:
    state = State()
    state.records = {key: record._replace(lease=0) for key, record in records.items()}
    state.keys = OrderedKeys(records)
    state.history.compacted = revision - 1
    state.commit([Change(key, record, None) for key, record in records.items()])
    chunks = list(snapshot_codec.encode_snapshot(state))
    assert chunks == write_slowly(state, snapshot_codec.BLOCK_BYTES)
    restored = snapshot_codec.decode_snapshot(chunks)
    assert restored.records == state.records
    assert restored.history.snapshot() == state.history.snapshot()


def test_a_revision_split_over_several_rows_is_restored_as_one() -> None:
    state = State()
    state.commit([state.put(f"k{number}", b"v", 0, 1) for number in range(20)])
    with patch.object(snapshot_codec, "HISTORY_BYTES_MAX", 500):
        data = b"".join(snapshot_codec.encode_snapshot(state))
    assert data.count(b"changes") == 5
    assert snapshot_codec.decode_snapshot([data]).history.snapshot() == state.history.snapshot()


def seal(payload: bytes) -> bytes:
    """Return one block followed by a valid trailer."""
    data = len(payload).to_bytes(4, "big") + payload + bytes(4)
    return data + blake2b(data, digest_size=16).digest()


@pytest.mark.slow
@settings(max_examples=400, deadline=None)
@given(st.lists(COMMANDS, max_size=12), st.data())
def test_corrupt_rows_are_rejected_or_make_a_whole_state(
    commands: list[tuple[Any, ...]], data: st.DataObject
) -> None:
    machine = KvStateMachine()
    for index, unfilled in enumerate(commands, 2):
        op, *arguments = fill_in(unfilled, machine.time_ms)
        machine.apply(index, 1, make_payload(Op[op.upper()], *arguments))
    payload = bytearray(b"".join(map(msgpack.packb, list_rows(machine._state))))
    for _ in range(data.draw(st.integers(1, 3))):
        at = data.draw(st.integers(0, len(payload) - 1))
        if data.draw(st.integers(0, 4)):
            payload[at] = data.draw(st.integers(0, 255) | st.sampled_from([0x91, 0xC0, 0xC6, 0xDD]))
        else:
            del payload[at : at + data.draw(st.integers(1, 9))]
    restored = KvStateMachine()
    try:
        restored.restore([seal(bytes(payload))])
    except ValueError:
        assert (restored.revision, restored.key_count) == (0, 0)
        return
    again = KvStateMachine()
    again.restore(restored.snapshot())
    assert list(again.snapshot()) == list(restored.snapshot())
    restored.apply(99, 1, make_payload(Op.PUT, "a", b"1", 0))


@pytest.mark.parametrize("record", [["text", 1, 1, 1, 0], [b"", -1, 1, 1, 0]])
def test_a_record_with_an_invalid_value_or_number_is_rejected(record: list[Any]) -> None:
    rows = [*list_rows(State()), ["key", "a", *record]]
    with pytest.raises(ValueError, match="corrupt row"):
        snapshot_codec.decode_snapshot([seal(b"".join(map(msgpack.packb, rows)))])
