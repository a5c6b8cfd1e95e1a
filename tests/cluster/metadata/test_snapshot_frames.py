"""The frames of a cluster's snapshot: their order, versions and checksum."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b

import msgpack
import pytest

from neuro import native
from neuro.cluster.metadata import Op, commands, make_command
from neuro.cluster.metadata.combined_state_machine import MAGIC, ReplicatedState
from neuro.cluster.metadata.object_directory_snapshot import gather_shards, load_chunk
from neuro.cluster.metadata.object_table import pack_cancel

KEY = b"k" * commands.KEY_BYTES
END, KEYS, HEAD, SHARDS, PATTERNS, SYSTEM, OBJECTS = range(7)
Frame = tuple[int, bytes]


@pytest.fixture(scope="module")
def state() -> ReplicatedState:
    """A state that uses every table."""
    made = ReplicatedState()
    record = commands.DIRECTORY_ENTRY.pack(KEY, bytes(32), 1, 2)
    bodies = {
        Op.JOIN: b"a:1 a:2",
        Op.CHANGES: commands.pack_changes([record], []),
        Op.PURGE: b"purge",
        Op.PATTERNS: commands.STARTED.pack(0) + b"patterns",
        Op.SYSTEM: commands.pack_system_value("a", b"1", 0),
        Op.OBJECTS: pack_cancel(b"1"),
    }
    for index, (op, body) in enumerate(bodies.items(), 1):
        assert made.apply(index, 1, make_command(op, 1, 1, body)).is_ok
    return made


def split_frames(state: ReplicatedState) -> list[Frame]:
    _, *frames, _ = state.snapshot()
    return [(frame[0], frame[5:]) for frame in frames]


def join_frames(frames: list[Frame]) -> bytes:
    """Build a snapshot with a valid checksum."""

    def encode(kind: int, data: bytes) -> bytes:
        return bytes([kind]) + len(data).to_bytes(4, "big") + data

    data = MAGIC + b"".join(encode(*frame) for frame in frames)
    return data + encode(END, blake2b(data, digest_size=16).digest())


def assert_rejected(chunks: list[bytes], reason: str) -> None:
    target = ReplicatedState()
    metadata = target.metadata
    for read in (target.verify, target.restore):
        with pytest.raises(ValueError, match=reason):
            read(chunks)
    assert target.metadata is metadata


@pytest.mark.parametrize("chunk_bytes", [1, 7, 1 << 20])
def test_all_tables_are_restored_from_chunks_of_any_size(
    state: ReplicatedState, chunk_bytes: int
) -> None:
    data = b"".join(state.snapshot())
    restored = ReplicatedState()
    restored.restore(data[at : at + chunk_bytes] for at in range(0, len(data), chunk_bytes))
    assert b"".join(restored.snapshot()) == data
    assert restored.state_hash == state.state_hash
    assert restored.metadata.find(KEY) == state.metadata.find(KEY) is not None


def test_only_tables_that_were_used_have_a_frame(state: ReplicatedState) -> None:
    assert {kind for kind, _ in split_frames(ReplicatedState())} == {KEYS, HEAD, SHARDS}
    assert {kind for kind, _ in split_frames(state)} == set(range(KEYS, OBJECTS + 1))


def test_empty_input_restores_the_empty_state(state: ReplicatedState) -> None:
    restored = ReplicatedState()
    restored.restore(state.snapshot())
    restored.restore([b""])
    assert restored.state_hash == ReplicatedState().state_hash


def test_empty_payload_is_not_a_metadata_command() -> None:
    state = ReplicatedState()
    chain = state.metadata.chain
    assert not state.apply(1, 1, b"").is_ok
    assert state.metadata.chain == chain


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda data: [b"X" + data[1:]], "unsupported snapshot format"),
        (lambda data: [data[:-1]], "truncated"),
        (lambda data: [data.replace(b"purge", b"merge")], "checksum"),
        (lambda data: [data + b"x"], "checksum"),
        (lambda data: [data, b"x"], "checksum"),
    ],
)
def test_damaged_snapshot_is_rejected(
    state: ReplicatedState, damage: Callable[[bytes], list[bytes]], reason: str
) -> None:
    assert_rejected(damage(b"".join(state.snapshot())), reason)


@pytest.mark.parametrize(
    ("kinds", "reason"),
    [
        ([KEYS], "no metadata header"),
        ([KEYS, SHARDS], "no metadata header"),
        ([KEYS, HEAD], "lacks some metadata shards"),
        ([KEYS, HEAD, PATTERNS, SHARDS], "out of order"),
        ([KEYS, HEAD, SYSTEM, SHARDS], "out of order"),
        ([KEYS, HEAD, OBJECTS, SHARDS], "out of order"),
        ([KEYS, HEAD, SHARDS, HEAD], "out of order"),
    ],
)
def test_missing_or_misplaced_frame_is_rejected(
    state: ReplicatedState, kinds: list[int], reason: str
) -> None:
    frames = split_frames(state)
    selected = [frame for kind in kinds for frame in frames if frame[0] == kind]
    assert_rejected([join_frames(selected)], reason)


@pytest.mark.parametrize(
    ("kind", "name"), [(HEAD, "metadata"), (PATTERNS, "access pattern"), (SYSTEM, "system table")]
)
def test_frame_of_a_newer_version_is_rejected_by_name(
    state: ReplicatedState, kind: int, name: str
) -> None:
    newer = (kind, msgpack.packb([99]))
    frames = [newer if frame[0] == kind else frame for frame in split_frames(state)]
    assert_rejected([join_frames(frames)], f"unsupported {name} version 99")


@pytest.mark.parametrize(
    ("shards", "chunks"),
    [([b"a", b"b", b"cde"], [b"ab", b"cde"]), ([b"abc", b"d"], [b"abc", b"d"]), ([], [])],
)
def test_shards_are_gathered_up_to_the_chunk_size(shards: list[bytes], chunks: list[bytes]) -> None:
    assert list(gather_shards(shards, 2)) == chunks


def test_truncated_shard_is_rejected() -> None:
    shard = (1).to_bytes(4, "little") + bytes(native.ENTRY_BYTES - 1)
    with pytest.raises(ValueError, match="truncated metadata shard"):
        load_chunk(native.MetadataTable(1), 0, shard)
