"""Tests that this build reads and writes the formats of the last release identically.

If a test fails because a format or command changed on purpose, read both forms, and keep writing
the old one until the cluster version allows the new one (`neuro.kvstore.replica.feature_versions`).
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgpack
import pytest

from neuro.cluster.metadata import commands as metadata_commands
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.engine.cache.purge_rule import Purge
from neuro.features.purge.log import LocalPurgeLog
from neuro.framing import FrameDecoder
from neuro.kvstore.log import snapshot_format, wal_format
from neuro.kvstore.log.snapshot_format import SnapshotCorrupt, SnapshotReader
from neuro.kvstore.log.wal_format import SegmentHead, WalCorrupt
from neuro.kvstore.state_machine import commands as key_commands
from neuro.kvstore.state_machine import snapshot_codec
from neuro.kvstore.state_machine.state import State
from neuro.kvstore.transport import frames
from neuro.kvstore.transport.channel import MessageMalformed
from neuro.raft import Configuration, HardState
from neuro.raft.types import SnapshotMeta
from tests.cluster import golden_formats as former

FORMER = former.read_former()
SEALER = frames.FrameWriter(former.MEMBER, former.RELEASED_VERSION)
NEXT = 3
META = SnapshotMeta(0, 0, Configuration(voters=(1,)))


@pytest.mark.parametrize("name", former.write_samples(SEALER))
def test_the_last_release_would_read_what_this_build_writes(name: str) -> None:
    assert former.write_samples(SEALER)[name] == FORMER[name]


def test_recorded_commands_keep_their_behavior() -> None:
    state, codes = former.run_commands(msgpack.unpackb(FORMER["commands"]))
    assert set(codes) == {"ok"}, "each has its effect"
    restored = ReplicatedState()
    restored.restore([FORMER["state"]])
    assert state.state_hash == restored.state_hash


def test_rejection_texts_are_unchanged() -> None:
    """The texts are part of the state, so members with other texts would be marked corrupt."""
    assert former.run_refused() == msgpack.unpackb(FORMER["refused"])


def test_a_log_of_the_last_release_is_read() -> None:
    batch = wal_format.read_batch(FORMER["log"], 0, 7)
    assert batch is not None
    assert list(batch.records) == former.make_log()


def test_a_snapshot_of_the_last_release_is_read() -> None:
    data, state = FORMER["snapshot"], ReplicatedState()
    reader = snapshot_format.SnapshotReader("file", lambda at, size: data[at : at + size])
    assert reader.read_head().meta == former.META
    state.restore(reader.read_chunks())
    assert b"".join(state.snapshot()) == FORMER["state"]


def test_purges_of_the_last_release_are_known(tmp_path: Path) -> None:
    assert Purge.from_bytes(FORMER["purge"]) == former.PURGE
    (tmp_path / "purges").write_bytes(FORMER["purges"])
    log = LocalPurgeLog(tmp_path / "purges")
    assert [(known.purge, known.generation) for known in log.replay(0)] == [(former.PURGE, 3)]
    assert log.shared_position == (b"i" * 16, 1, b"d" * 16)
    log.close()


def test_a_member_and_an_object_of_the_last_release_are_understood() -> None:
    decoder = FrameDecoder()
    decoder.feed(FORMER["hello"] + FORMER["welcome"] + FORMER["messages"] + FORMER["offer"])
    hello, welcome, messages, offer = [frame for frame, _ in decoder]
    assert frames.decode_hello(hello).member == former.MEMBER
    assert frames.decode_welcome(welcome) == former.MEMBER
    assert frames.read_version(messages) == former.RELEASED_VERSION
    assert frames.decode_messages(messages, former.MEMBER, 2) == former.make_messages()
    assert frames.decode_offer(offer, former.MEMBER, 2).message.snapshot == former.META


# -- Whatever is written or sent says of which version it is, and another version is refused by
# name. The slab's own versions: tests/engine/slab/test_restart.py.


def test_a_log_of_another_format_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    head = SegmentHead("disk", 1, META, HardState(0, 0, 0))
    monkeypatch.setattr(wal_format, "FORMAT_VERSION", NEXT)
    batch = wal_format.frame_batch(7, 0, 1, 0, wal_format.encode_records([head]))
    assert wal_format.read_batch(batch, 0, 7) is not None
    monkeypatch.undo()
    monkeypatch.delattr(wal_format, "decode_meta")  # The other fields must not be parsed.
    with pytest.raises(WalCorrupt, match="format 3, but this build supports format 2"):
        wal_format.read_batch(batch, 0, 7)


def test_a_snapshot_of_another_form_is_rejected_and_not_called_corrupt() -> None:
    data = b"".join(snapshot_format.encode_snapshot(META, {}, [b"state"]))
    newer = data[:7] + bytes([NEXT]) + data[8:]
    for content, told in (
        (newer, "format 3, but this build supports format 2"),
        (b"X" + data[1:], "is corrupt"),
    ):

        def read(offset: int, size: int, content: bytes = content) -> bytes:
            return content[offset : offset + size]

        with pytest.raises(SnapshotCorrupt, match=told):
            SnapshotReader("file", read).read_head()


def test_a_state_of_another_form_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_codec, "FORMAT_VERSION", snapshot_codec.FORMAT_VERSION + 1)
    chunks = list(snapshot_codec.encode_snapshot(State()))
    monkeypatch.undo()
    with pytest.raises(ValueError, match="unsupported KV snapshot version"):
        snapshot_codec.decode_snapshot(chunks)


def test_metadata_of_another_version_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    state = ReplicatedState()
    state.apply(1, 1, metadata_commands.make_command(metadata_commands.Op.JOIN, 1, 0, b"a:1"))
    monkeypatch.setattr("neuro.cluster.metadata.combined_state_machine.HEAD_VERSION", NEXT)
    chunks = list(state.snapshot())
    monkeypatch.undo()
    with pytest.raises(ValueError, match="unsupported metadata version"):
        ReplicatedState().restore(chunks)


@pytest.mark.parametrize("kind", ["key", "metadata"])
def test_a_command_of_another_version_is_rejected(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    module: Any = key_commands if kind == "key" else metadata_commands
    monkeypatch.setattr(module, "COMMAND_VERSION", NEXT)
    if kind == "key":
        payload = module.make_payload(key_commands.Op.PUT, {"key": "a", "value": b""})
    else:
        payload = module.make_command(metadata_commands.Op.LEAVE, 1, 1)
    monkeypatch.undo()
    parse = module.parse_payload if kind == "key" else module.parse_command
    with pytest.raises(ValueError, match="unsupported command version"):
        parse(payload)


def test_a_member_of_another_protocol_is_rejected() -> None:
    later = frames.PROTOCOL_VERSION + 1
    words: Any = {"hello": [later, "cluster", 1, 1, 2, "messages", "", "", "new"]}
    assert frames.decode_hello(words).version == later
    with pytest.raises(MessageMalformed, match="version"):
        frames.decode_welcome({"welcome": [later, "cluster", 1, 1]})
