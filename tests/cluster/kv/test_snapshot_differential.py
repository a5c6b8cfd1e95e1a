"""A snapshot's bytes, against a writer of it that is too slow to be wrong."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b
from typing import Any
from unittest.mock import patch

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro import native
from neuro.cluster.kv import KeyValueMachine, Op, make_payload, snapshot_codec
from neuro.cluster.kv.revision_history import ChangeGroup, Record, make_group
from neuro.cluster.kv.state import State
from tests.cluster.kv.test_machine_differential import COMMANDS, fill_in


def list_rows(state: State) -> Iterator[list[Any]]:
    yield ["state", 2, state.applied_index, state.chain, state.time_ms]
    yield from (["lease", *row] for row in state.leases.freeze())
    yield from (["session", *row] for row in state.sessions.freeze())
    yield ["history", state.history.compacted]
    known: set[str] = set()
    for revision, changes, _ in state.history.freeze():
        yield ["group", revision, [c[:2] if c.key in known else c for c in changes]]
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
def test_a_snapshot_has_the_bytes_of_its_rows(
    commands: list[tuple[Any, ...]], block_bytes: int
) -> None:
    machine = KeyValueMachine()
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
@given(st.dictionaries(TEXTS, RECORDS), NUMBERS)
def test_rows_hold_whatever_fits_a_state(records: dict[str, Record], revision: int) -> None:
    rows = [["key", key, *record] for key, record in records.items()]
    written = native.KeyRows((list(records),), records).take(1 << 30)
    assert written == b"".join(map(msgpack.packb, rows))
    changes = tuple((key, record, None) for key, record in records.items())
    written = native.GroupRows((ChangeGroup(revision, changes, 0),)).take(1 << 30)  # type: ignore[arg-type]
    assert written == msgpack.packb(["group", revision, changes])


PLAIN = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | TEXTS | VALUES,
    lambda inner: st.lists(inner) | st.dictionaries(TEXTS | st.integers(0, 9), inner),
    max_leaves=8,
)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(st.lists(st.lists(PLAIN, max_size=4), max_size=3), st.integers(1, 400))
def test_few_rows_are_written_as_msgpack_does(rows: list[list[Any]], bytes_max: int) -> None:
    source = snapshot_codec._PlainRows(iter(rows))
    assert b"".join(iter(lambda: source.take(bytes_max), b"")) == b"".join(map(msgpack.packb, rows))


@pytest.mark.parametrize("row", [[2**64], [-(2**63) - 1], [object()], ["\ud800"]])
def test_what_msgpack_refuses_is_refused(row: list[Any]) -> None:
    with pytest.raises((OverflowError, TypeError, ValueError)):
        msgpack.packb(row)
    with pytest.raises((OverflowError, TypeError, ValueError)):
        snapshot_codec._PlainRows(iter([row])).take(1)


@pytest.mark.slow
@pytest.mark.parametrize("count", [15, 16, 255, 256, 65_535, 65_536])
def test_a_group_has_room_for_all_its_changes(count: int) -> None:
    state = State()
    changes = tuple(state.put(f"k{number}", b"", 0, 1) for number in range(count))
    written = native.GroupRows((make_group(1, changes),)).take(1)
    assert written == msgpack.packb(["group", 1, changes])


def seal(payload: bytes) -> bytes:
    """One block, and an end that proves it."""
    data = len(payload).to_bytes(4, "big") + payload + bytes(4)
    return data + blake2b(data, digest_size=16).digest()


@pytest.mark.slow
@settings(max_examples=400, deadline=None)
@given(st.lists(COMMANDS, max_size=12), st.data())
def test_damaged_rows_are_refused_or_make_a_whole_state(
    commands: list[tuple[Any, ...]], data: st.DataObject
) -> None:
    machine = KeyValueMachine()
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
    restored = KeyValueMachine()
    try:
        restored.restore([seal(bytes(payload))])
    except ValueError:
        assert (restored.revision, restored.key_count) == (0, 0)
        return
    again = KeyValueMachine()
    again.restore(restored.snapshot())
    assert list(again.snapshot()) == list(restored.snapshot())
    restored.apply(99, 1, make_payload(Op.PUT, "a", b"1", 0))


def test_a_record_that_is_none_is_refused() -> None:
    wrong: Any = Record("text", 1, 1, 1, 0)  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        native.KeyRows((["a"],), {"a": wrong}).take(1)
    with pytest.raises(OverflowError):
        native.KeyRows((["a"],), {"a": Record(b"", -1, 1, 1, 0)}).take(1)
