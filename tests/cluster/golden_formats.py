"""Generator of golden data for disk and wire formats: `python -m tests.cluster.golden_formats`.

When you prepare a release, update `RELEASED_VERSION`, run the generator, and save its output as
golden_formats.json next to this file.

Later builds must read those bytes and apply those commands identically. They must also write the
same bytes while a member of that release may be in the cluster.
"""

from __future__ import annotations

import json
import sys
import tempfile
import textwrap
import zlib
from base64 import b64decode, b64encode
from pathlib import Path
from typing import Any, Final

import msgpack

from neuro.cluster.metadata import commands as metadata
from neuro.cluster.metadata import object_table
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.engine.cache.purge_rule import Purge, PurgePosition, Selector, SelectorKind
from neuro.features.purge.log import LocalPurgeLog, LoggedPurge
from neuro.kvstore.log import snapshot_format, wal_format
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.kvstore.state_machine import commands as keys
from neuro.kvstore.transport import codec, frames
from neuro.raft import Code, Configuration, Entry, EntryKind, HardState, SnapshotMeta
from neuro.raft import messages as kinds

FILE: Final = Path(__file__).with_name("golden_formats.json")
RELEASED_VERSION: Final = 3
"""The feature version of the release that wrote the golden data."""
MEMBERS: Final = Configuration(voters=(1, 2, 3), addresses=((1, "a:1 a:2"),), bootstrap_id="g")
META: Final = SnapshotMeta(8, 2, MEMBERS)
MEMBER: Final = frames.Member("cluster", 1, 4)
PURGE: Final = Purge(
    1, 1_800_000_000, True, "operator", (Selector(SelectorKind.URL, b"http://a/"),)
)
NOW_S: Final = 1_800_000_000


def make_object_messages() -> list[bytes]:
    record = object_table.ObjectRecord(b"1", b'"e"', 5, 1_900_000_000, 2, (1, 2))
    absent = object_table.Preconditions(None, [b"*"])
    return [
        object_table.pack_imported(1),
        object_table.pack_write(b"k", b"1", record, absent, NOW_S),
        object_table.pack_write(b"k", b"2", None, absent, NOW_S),
        object_table.pack_cancel(b"3"),
        object_table.pack_add_holder(b"k", b"1", 3),
        object_table.pack_drop_holder(b"k", b"1", 1, is_evicted=True),
        object_table.pack_write_back(b"k", record._replace(version=b"4", holders=(1,))),
    ]


def make_commands() -> list[bytes]:
    """Each command once or more, with what it needs before it."""
    key, says = keys.make_payload, metadata.make_command
    op, told = keys.Op, metadata.Op
    holding = metadata.DIRECTORY_ENTRY.pack(b"k" * 16, b"c" * 32, 5, 1_900_000_000)
    return [
        key(op.SESSION_OPEN),
        key(op.LEASE_GRANT, 30_000),
        key(op.PUT, "a", b"1", 0),
        key(op.PUT, "b", b"2", 2, session=1, sequence=1),
        key(op.CAS, "a", 1, None, b"3", 0),
        key(op.TXN, [["a", "value", "=", b"3"]], [["put", "c", b"4", 0]], [["delete", "a"]]),
        key(op.LEASE_KEEPALIVE, 2),
        key(op.TICK, 0, 500),
        key(op.DELETE, "c", False),
        key(op.COMPACT, 2),
        says(told.JOIN, 1, 0, b"a:3 a:1"),
        says(told.CHANGES, 1, 11, metadata.pack_changes([holding], [b"x" * 16])),
        says(told.COUNTS, 1, 11, metadata.COUNTED.pack(b"k" * 16, 7)),
        says(told.PURGE, 1, 0, PURGE.to_bytes()),
        says(told.PATTERNS, 1, 0, metadata.STARTED.pack(NOW_S) + b"patterns"),
        says(told.SYSTEM, 1, 0, metadata.pack_system_value("name", b"secret", 0)),
        says(told.OBJECTS, 1, 0, b"".join(make_object_messages())),
        says(told.PURGE, 1, 0, PURGE.to_bytes() * 2),
        says(told.JOIN, 2, 0, b"b:3 b:1"),
        says(told.LEAVE, 2, 19),
        key(op.LEASE_REVOKE, 2),
        key(op.SESSION_CLOSE, 1),
    ]


def make_refused() -> list[bytes]:
    """Return commands that are rejected after `make_commands`, each with a different text."""
    key, says, op, told = keys.make_payload, metadata.make_command, keys.Op, metadata.Op
    put, equal = ["put", "k", b"", 0], ["k", "version", "=", 0]
    return [
        *(b"\x93", b"\x90", msgpack.packb([1, 1, -1, 0, 0, []]), key(99), key(op.PUT)),  # type: ignore[arg-type]
        *(key(op.PUT, name, b"", 0) for name in (1, "", "a" * 9_999, "\n")),
        *(key(op.PUT, "k", value, 0) for value in ("text", bytes(9 << 20))),
        *(key(op.PUT, "k", b"", lease) for lease in (-1, 77)),
        *(key(op.CAS, "k", None, None, b"", 0), key(op.CAS, "k", 7, None, b"", 0)),
        *(key(op.DELETE, "none", False), key(op.COMPACT, 99_999), key(op.COMPACT, 1)),
        *(key(op.LEASE_GRANT, 0), key(op.LEASE_REVOKE, 77), key(op.SESSION_CLOSE, 77)),
        key(op.PUT, "k", b"", 0, session=77, sequence=1),
        *(key(op.TXN, compares, [], []) for compares in (1, [equal] * 999, [1])),
        *(key(op.TXN, [["k", *rest]], [], []) for rest in (["version", "~", 0], ["x", "=", 0])),
        *(key(op.TXN, [], operations, []) for operations in ([1], [["x"]], [put, put])),
        *(b"\x4d", b"\x4d\x02" + bytes(20), says(99, 1, 0), says(told.JOIN, 1, 0)),  # type: ignore[arg-type]
        *(says(told.LEAVE, 9, 9), says(told.COUNTS, 1, 11, b"x")),
        *(
            says(told.CHANGES, 1, 11),
            says(told.CHANGES, 1, 11, b"\1\0\0\0"),
            says(told.PURGE, 1, 0),
        ),
        *(says(told.PATTERNS, 1, 0), says(told.SYSTEM, 1, 0), says(told.SYSTEM, 1, 0, bytes(9))),
        says(told.SYSTEM, 1, 0, metadata.pack_system_value("name", b"other", 3)),
        says(told.SYSTEM, 1, 0, metadata.pack_system_value("name", bytes(99_999), 3)),
    ]


def run_refused() -> list[list[Any]]:
    """Return, for each rejected command, the values that members compare in a hash check."""
    state = run_commands(make_commands())[0]
    return [
        list(state.apply(index, 1, payload)) for index, payload in enumerate(make_refused(), 99)
    ]


def run_commands(commands: list[bytes]) -> tuple[ReplicatedState, list[str]]:
    """Apply the commands, and return the state and each result."""
    state = ReplicatedState()
    codes = [state.apply(index, 1, payload).code for index, payload in enumerate(commands, 1)]
    return state, codes


def make_messages() -> list[kinds.Message]:
    """Return one Raft message of each kind."""
    entries = (Entry(6, 2, EntryKind.COMMAND, b"data"), Entry(7, 2, EntryKind.NO_OP, b""))
    return [
        kinds.PreVote(1, 2, 3, 5, 2),
        kinds.PreVoteReply(1, 2, 3, granted=True),
        kinds.RequestVote(1, 2, 3, 5, 2, transfer=True),
        kinds.VoteReply(1, 2, 3, granted=True),
        kinds.Append(1, 2, 3, 5, 2, entries, 5, 9),
        kinds.AppendReply(1, 2, 3, 5, 9, rejected=True, rejected_index=7, hint_index=5),
        kinds.Heartbeat(1, 2, 3, 5, 9),
        kinds.HeartbeatReply(1, 2, 3, 9),
        kinds.TimeoutNow(1, 2, 3),
        kinds.Propose(1, 2, 3, 11, (b"one", b"two")),
        kinds.ProposeReply(1, 2, 3, 11, Code.OK, 3, 6),
        kinds.ReadRequest(1, 2, 3, (12, 13)),
        kinds.ReadReply(1, 2, 3, (12, 13), Code.OK, 7),
    ]


def make_log() -> list[wal_format.Record]:
    """Return one WAL record of each kind."""
    return [
        wal_format.SegmentHead("disk", 1, META, HardState(2, 1, 8)),
        Entry(9, 2, EntryKind.COMMAND, b"data"),
        HardState(3, 2, 9),
        wal_format.Base(META),
        wal_format.Reset(META),
    ]


def write_samples(sealer: frames.FrameWriter) -> dict[str, bytes]:
    """Return the samples whose bytes are deterministic."""
    offer = SnapshotOffer(kinds.InstallSnapshot(1, 2, 3, META, 9), 100, b"digest")
    hello = frames.Hello(
        frames.PROTOCOL_VERSION, MEMBER, 2, frames.ChannelType.MESSAGES, "a:1", "g"
    )
    return {
        "commands": msgpack.packb(make_commands()),
        "refused": msgpack.packb(run_refused()),
        "state": b"".join(run_commands(make_commands())[0].snapshot()),
        "log": wal_format.frame_batch(7, 0, 5, 0, wal_format.encode_records(make_log())),
        "hello": frames.encode_hello(hello),
        "welcome": frames.encode_welcome(MEMBER),
        "messages": sealer.messages([codec.encode_message(each) for each in make_messages()]),
        "offer": sealer.offer(offer),
        "purge": PURGE.to_bytes(),
    }


def write_files(directory: Path) -> dict[str, bytes]:
    """Return the samples that contain a random marker or a timestamp."""
    state = run_commands(make_commands())[0]
    log = LocalPurgeLog(directory / "purges")
    log.append([LoggedPurge(PURGE, 3)], PurgePosition(b"i" * 16, 1, b"d" * 16))
    log.close()
    return {
        "snapshot": b"".join(
            snapshot_format.encode_snapshot(META, {"alarms": []}, state.snapshot())
        ),
        "purges": (directory / "purges").read_bytes(),
    }


def read_former() -> dict[str, bytes]:
    """What the last release wrote."""
    lines: dict[str, list[str]] = json.loads(FILE.read_text("ascii"))
    return {name: zlib.decompress(b64decode("".join(text))) for name, text in lines.items()}


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as made:
        found = {
            **write_samples(frames.FrameWriter(MEMBER, RELEASED_VERSION)),
            **write_files(Path(made)),
        }
    packed = {name: b64encode(zlib.compress(data, 9)).decode() for name, data in found.items()}
    json.dump(
        {name: textwrap.wrap(text, 96) for name, text in packed.items()}, sys.stdout, indent=1
    )
    sys.stdout.write("\n")
