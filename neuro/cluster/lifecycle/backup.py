"""Backups: the state that a new cluster needs to take over from a lost one.

A backup is a snapshot file with the KV store, the configuration revisions and the ACME accounts and
certificates. It has nothing that identifies the old cluster or its members: no CA key, join tokens,
ticket keys, purges or object directory. It therefore restores on any host, and gives no access to
the cluster that it was taken from.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.metadata import Op, commands, make_command, owners
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.system_table import ANY_REVISION
from neuro.cluster.system.local_table import LocalTable
from neuro.errors import NeuroCacheError
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.log.snapshot_format import SnapshotReader, encode_snapshot
from neuro.kvstore.server.streams import stream_chunks
from neuro.raft import Configuration, SnapshotMeta

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.server.extensions import Message

_CONTROL: Final[dict[str, object]] = {"backup": 1}
"""Header field that distinguishes a backup from a member's snapshot."""


class BackupUnusable(NeuroCacheError):
    """A file cannot be restored as a backup. `hint` suggests a fix."""

    code = "backup_unusable"
    hint: str = ""


async def stream_backup(
    driver: Driver[Any], live: ReplicatedState, data_dir: Path, _message: Message
) -> AsyncIterator[Message]:
    """Handle the `backup` operation: yield a summary, then the chunks of the file."""
    try:
        # A single node keeps its certificates only in files.
        local = await asyncio.to_thread(lambda: LocalTable(data_dir).items(""))
    except OSError as error:
        raise ClientError(f"cannot read `{error.filename}`: {error.strerror}") from error
    await driver.read_barrier()
    index, term = driver.applier.applied_index, driver.node.term
    replicated = {name: value for name, (_, value) in live.metadata.system.items("").items()}
    entries = local | replicated
    state = ReplicatedState()
    left_out = 0
    for name, value in entries.items():
        if not owners.get_owner(name).is_backed_up:
            continue
        body = commands.pack_system_value(name, value, ANY_REVISION)
        result = state.metadata.apply(index, term, make_command(Op.SYSTEM, 1, 0, body))
        if not result.is_ok:
            left_out += 1
    state.keys = live.keys
    meta = SnapshotMeta(index, term, Configuration(voters=(1,)))
    chunks = encode_snapshot(meta, _CONTROL, state.snapshot())
    yield {
        "ok": True,
        "event": "start",
        "has_config": "config/state" in entries,
        "certificates": len(state.metadata.system.items(owners.CERTIFICATES.prefix)),
        "keys": live.keys.key_count,
        "excluded": left_out,
    }
    async for event in stream_chunks(chunks):
        yield event


def read_backup(file: Path) -> ReplicatedState:
    """Verify a backup file and return its state.

    Raises:
        BackupUnusable: The file is unreadable, damaged or not a backup.
    """
    hint = "use an intact file from `neurocache ctl cluster backup`"
    try:
        data = file.read_bytes()
    except OSError as error:
        raise BackupUnusable(f"cannot read `{file}`: {error.strerror}", hint=hint) from error
    reader = SnapshotReader(str(file), lambda at, n: data[at : at + n])
    state = ReplicatedState()
    try:
        is_backup = reader.read_head().control == _CONTROL
        if is_backup:
            state.restore(reader.read_chunks())
    except (NeuroCacheError, ValueError) as error:
        raise BackupUnusable(f"cannot restore `{file}`: {error}", hint=hint) from error
    if not is_backup:
        raise BackupUnusable(
            f"`{file}` is a snapshot of one member, not a backup",
            hint="restore it with `neurocache ctl cluster restore`",
        )
    return state
