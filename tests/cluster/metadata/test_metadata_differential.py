"""Differential tests of the packed metadata table and of snapshots of the replicated state."""

from __future__ import annotations

from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro.cluster.metadata import commands
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.commands import Op, make_command, pack_changes
from neuro.kvstore.state_machine import Op as KeyOp
from neuro.kvstore.state_machine import make_payload
from neuro.native import MetadataTable
from tests.support.peer_cluster import directory_counter

KEYS = [blake2b(bytes([n]), digest_size=16).digest() for n in range(40)]
# These keys collide in one index slot of one shard, so each removal moves others.
KEYS += [bytes(8) + bytes([n, 0, 0, 0, 0, 0, 0, 0]) for n in range(0, 256, 8)]
CONTENTS = [bytes([n]) * 32 for n in range(3)]
ALL_SLOTS = (1 << 128) - 1


@dataclass
class NaiveEntry:
    content: bytes
    size: int = 0
    expires: int = 0
    count: int = 0
    slots: set[int] = field(default_factory=set)


class NaiveTable:
    """Dictionary-based reference for the table."""

    def __init__(self) -> None:
        self.entries: dict[bytes, NaiveEntry] = {}

    def announce(self, slot: int, key: bytes, content: bytes, size: int, expires: int) -> None:
        entry = self.entries.get(key)
        if entry is None or entry.content != content:
            entry = self.entries[key] = NaiveEntry(content)
        entry.size, entry.expires = size, expires
        entry.slots.add(slot)

    def withdraw(self, slots: set[int], key: bytes) -> None:
        entry = self.entries.get(key)
        if entry is not None:
            entry.slots -= slots
            if not entry.slots:
                del self.entries[key]


STEPS = st.one_of(
    st.tuples(
        *(st.just("announce"), st.integers(0, 127), st.sampled_from(KEYS)),
        *(st.sampled_from(CONTENTS), st.integers(0, 2**40), st.integers(0, 2**32 - 1)),
    ),
    st.tuples(st.just("withdraw"), st.integers(0, 127), st.sampled_from(KEYS)),
    st.tuples(st.just("count"), st.integers(0, 2**32 - 1), st.sampled_from(KEYS)),
    st.tuples(st.just("sweep"), st.sets(st.integers(0, 127), max_size=5)),
    st.tuples(st.just("freeze"), st.integers(0, 1024)),
)


def mask_of(slots: set[int]) -> int:
    return sum(1 << slot for slot in slots)


def content_of(table: MetadataTable) -> dict[bytes, NaiveEntry]:
    found = {}
    for key in KEYS:
        if (entry := table.find(key)) is not None:
            content, size, expires, count, slots = entry
            assert slots == sorted(slots)
            found[key] = NaiveEntry(content, size, expires, count, set(slots))
    assert len(found) == len(table)
    return found


def test_the_engine_knows_for_which_keys_a_holder_may_be_listed() -> None:
    table, key = MetadataTable(1_000), blake2b(b"alone", digest_size=16).digest()
    before = directory_counter(key).value
    table.announce(1, commands.DIRECTORY_ENTRY.pack(key, CONTENTS[0], 1, 1))
    assert directory_counter(key).value == before + 1
    table.withdraw(1, key)
    assert directory_counter(key).value == before


@given(st.lists(STEPS, max_size=120))
@settings(deadline=None)
def test_table_matches_a_dictionary_and_snapshots_are_immutable(
    steps: list[tuple[Any, ...]],
) -> None:
    table, naive = MetadataTable(1_000), NaiveTable()
    table.set_live(ALL_SLOTS)
    pictures = []
    for name, *arguments in steps:
        if name == "announce":
            slot, key, content, size, expires = arguments
            assert (
                table.announce(slot, commands.DIRECTORY_ENTRY.pack(key, content, size, expires))
                == 0
            )
            naive.announce(slot, key, content, size, expires)
        elif name == "withdraw":
            table.withdraw(arguments[0], arguments[1])
            naive.withdraw({arguments[0]}, arguments[1])
        elif name == "count":
            more, key = arguments
            table.count_accesses(commands.COUNTED.pack(key, more))
            if key in naive.entries:
                entry = naive.entries[key]
                entry.count = min(entry.count + more, 2**32 - 1)
        elif name == "sweep":
            assert table.sweep(0, 1_000, mask_of(arguments[0])) == 1_024
            for key in list(naive.entries):
                naive.withdraw(arguments[0], key)
        else:
            expected = list(table.freeze())
            picture = table.freeze()
            taken = [next(picture) for _ in range(arguments[0])]
            pictures.append((expected, taken, picture))
        assert content_of(table) == naive.entries
    for expected, taken, picture in pictures:
        assert [*taken, *picture] == expected
    restored = MetadataTable(1_000)
    restored.set_live(ALL_SLOTS)
    for number, piece in enumerate(table.freeze()):
        restored.load_shard(number, piece)
    assert content_of(restored) == naive.entries
    assert list(restored.freeze()) == list(table.freeze())


def test_a_slot_that_does_not_count_hides_what_only_it_holds() -> None:
    table = MetadataTable(10)
    table.set_live(0b11)
    table.announce(0, commands.DIRECTORY_ENTRY.pack(KEYS[0], CONTENTS[0], 1, 1))
    table.announce(1, commands.DIRECTORY_ENTRY.pack(KEYS[0], CONTENTS[0], 1, 1))
    table.announce(1, commands.DIRECTORY_ENTRY.pack(KEYS[1], CONTENTS[0], 1, 1))
    table.set_live(0b01)
    assert table.find(KEYS[1]) is None
    entry = table.find(KEYS[0])
    assert entry is not None
    assert entry[4] == [0]


def test_full_table_ignores_new_keys_and_keeps_existing_ones() -> None:
    table = MetadataTable(2)
    table.set_live(1)
    records = b"".join(commands.DIRECTORY_ENTRY.pack(key, CONTENTS[0], 1, 1) for key in KEYS[:5])
    assert table.announce(0, records) == 3
    assert table.announce(0, records[: 2 * commands.DIRECTORY_ENTRY.size]) == 0
    assert len(table) == 2


@pytest.mark.parametrize("piece", [b"", b"\1\0\0\0", b"\1\0\0\0" + b"\xff" * 80])
def test_malformed_shard_is_rejected(piece: bytes) -> None:
    with pytest.raises(ValueError, match="shard"):
        MetadataTable(10).load_shard(0, piece)


def join(node: int) -> bytes:
    return make_command(Op.JOIN, node, 0, b"host:1 host:2")


COMMANDS = st.one_of(
    st.builds(join, st.integers(0, 4)),
    st.builds(
        make_command,
        st.sampled_from([op for op in Op if op is not Op.JOIN]),
        *(st.integers(1, 4), st.integers(0, 30), st.binary(max_size=30)),
    ),
    st.builds(
        lambda node, epoch, keys, gone: make_command(
            *(Op.CHANGES, node, epoch),
            pack_changes([commands.DIRECTORY_ENTRY.pack(k, CONTENTS[0], 5, 9) for k in keys], gone),
        ),
        *(st.integers(1, 4), st.integers(0, 30)),
        *(st.lists(st.sampled_from(KEYS[:9]), unique=True), st.lists(st.sampled_from(KEYS[9:]))),
    ),
    st.just(b"M"),
    st.builds(make_payload, st.just(KeyOp.PUT), st.text(min_size=1, max_size=3), st.just(b"v")),
    st.integers(1, 3_000).map(lambda ms: ms),
)


@pytest.mark.slow
@given(st.lists(COMMANDS, max_size=30), st.integers(1, 70_000))
@settings(deadline=None)
def test_a_restored_state_goes_on_like_the_one_it_was_taken_of(
    payloads: list[bytes | int], cut: int
) -> None:
    first = ReplicatedState()
    half = len(payloads) // 2
    run(first, payloads[:half], 1)
    data = b"".join(first.snapshot())
    second = ReplicatedState()
    second.restore(data[at : at + cut] for at in range(0, len(data), cut))
    assert b"".join(second.snapshot()) == data
    run(first, payloads[half:], half + 1)
    run(second, payloads[half:], half + 1)
    assert first.state_hash == second.state_hash
    assert b"".join(first.snapshot()) == b"".join(second.snapshot())
    for key in KEYS:
        assert first.metadata.find(key) == second.metadata.find(key)


def run(state: ReplicatedState, payloads: list[bytes | int], index: int) -> None:
    for number, payload in enumerate(payloads, index):
        if isinstance(payload, int):  # time that passes
            state.apply(number, 1, make_payload(KeyOp.TICK, state.keys.time_ms, payload))
        else:
            state.apply(number, 1, payload)


@given(st.integers(0, 10**6), st.integers(0, 255))
def test_a_changed_or_cut_snapshot_is_rejected(at: int, value: int) -> None:
    state = ReplicatedState()
    state.apply(1, 1, join(1))
    data = b"".join(state.snapshot())
    at %= len(data)
    changed = data[:at] + bytes([value]) + data[at + 1 :]
    if changed != data:
        with pytest.raises(ValueError, match="."):
            ReplicatedState().restore([changed])
    if at:
        with pytest.raises(ValueError, match="."):
            ReplicatedState().restore([data[:at]])
