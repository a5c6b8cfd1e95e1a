"""Differential tests of the compiled log entry codecs against Python equivalents."""

from __future__ import annotations

import struct
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro import native
from neuro.kvstore.log.wal_format import encode_records
from neuro.kvstore.transport import MessageMalformed
from neuro.kvstore.transport.codec import decode_message, encode_message
from neuro.raft import Configuration, Entry, EntryKind, HardState
from neuro.raft.messages import Append

CONFIGURATION = Configuration(voters=(1, 2, 3)).to_bytes()
RUNS = st.lists(
    st.tuples(
        st.integers(0, 2**63 - 1),
        st.sampled_from([EntryKind.COMMAND, EntryKind.NO_OP]),
        st.binary(max_size=40),
    ),
    max_size=8,
)
FIRST = st.integers(1, 2**40)


def make_entries(first: int, run: list[tuple[int, EntryKind, bytes]]) -> tuple[Entry, ...]:
    return tuple(Entry(index, *parts) for index, parts in enumerate(run, first))


@given(FIRST, RUNS)
@pytest.mark.slow
def test_entries_come_back_equal_and_are_entries_in_every_way(
    first: int, run: list[tuple[int, EntryKind, bytes]]
) -> None:
    entries = make_entries(first, run)
    flat: list[Any] = [first] if entries else []
    for entry in entries:
        flat += [entry.term, int(entry.kind), entry.data]
    assert native.pack_entries(entries) == flat
    read = native.read_entries(flat)
    if not entries:
        assert read is None
        return
    assert read == entries
    assert [hash(entry) for entry in read] == [hash(entry) for entry in entries]
    assert [repr(entry) for entry in read] == [repr(entry) for entry in entries]
    assert [type(entry.kind) for entry in read] == [EntryKind] * len(entries)
    assert read[-1].size_bytes == entries[-1].size_bytes


VALUES = (
    st.integers(-2, 5)
    | st.sampled_from([2**63 - 1, 2**63, 2**64, -(2**70), True, False, None, 1.0, "x"])
    | st.binary(max_size=3)
    | st.just(CONFIGURATION)
)


@pytest.mark.slow
@settings(max_examples=400)
@given(st.lists(VALUES, max_size=8))
def test_invalid_entry_is_rejected_without_a_partial_result(values: list[Any]) -> None:
    read = native.read_entries(values)
    first = values[0] if values and type(values[0]) is int else 1
    message = [5, 1, 2, 3, first - 1, 0, values, 0, 0]
    try:
        decoded = decode_message(message)
    except MessageMalformed:
        assert read is None or not 0 <= first - 1 <= 2**63 - 1
        return
    assert isinstance(decoded, Append)
    # A configuration is left to Python, which looks into it.
    is_ordinary = all(entry.kind is not EntryKind.CONFIGURATION for entry in decoded.entries)
    assert read == (decoded.entries if values and is_ordinary else None)
    assert encode_message(decoded)[6] == values


@given(FIRST, RUNS, st.integers(0, 3))
@pytest.mark.slow
def test_the_log_s_records_of_entries_are_the_documented_bytes(
    first: int, run: list[tuple[int, EntryKind, bytes]], places: int
) -> None:
    entries = list(make_entries(first, run))
    records: list[Any] = [*entries[:places], HardState(7, 2, 5), *entries[places:]]
    expected = b""
    for record in records:
        if isinstance(record, HardState):
            expected += struct.pack("<IBQQQ", 24, 2, record.term, record.vote, record.commit)
        else:
            head = (17 + len(record.data), 1, record.index, record.term, record.kind)
            expected += struct.pack("<IBQQB", *head) + record.data
    assert encode_records(records) == expected + b"\xff"
