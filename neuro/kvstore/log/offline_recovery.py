"""Offline tools for a stopped member's data directory: verify, force-new and restore.

The directory lock prevents them from running next to a live member. `force_new` and `restore`
change the membership without consensus, so both use a new bootstrap ID that keeps the old members
out.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from neuro.errors import NeuroCacheError
from neuro.kvstore.log.filesystem_interface import Disk
from neuro.kvstore.log.member_identity_file import (
    IdentityError,
    load_identity,
    make_bootstrap_id,
    new_identity,
    save_identity,
    verify_identity,
)
from neuro.kvstore.log.snapshot_format import SnapshotReader
from neuro.kvstore.log.snapshots import SnapshotStore
from neuro.kvstore.log.storage import needs_reset
from neuro.kvstore.log.wal import Recovered, Wal, recover, segment_sequences
from neuro.kvstore.replica.interfaces import CONTROL_MARK, StateMachine
from neuro.raft import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    LogIndex,
    NodeId,
    SnapshotMeta,
)


class NotUsable(NeuroCacheError):
    """The data directory does not contain what the operation requires."""

    code = "directory_unusable"


@dataclass(frozen=True, slots=True)
class VerifyResult:
    """Summary of a data directory that passed verification."""

    cluster_id: str
    node: NodeId
    segment_count: int
    first_index: LogIndex
    last_index: LogIndex
    hard_state: HardState
    torn_bytes: int
    snapshot_index: LogIndex
    snapshot_bytes: int


def verify(disk: Disk) -> VerifyResult:
    """Check every byte of a member's identity, WAL and snapshot, and return a summary.

    Raises:
        IdentityError, WalCorrupt, SnapshotCorrupt: The first corruption, with file and offset.
        NotUsable: The directory contains no member data.
    """
    identity = verify_identity(disk)
    if identity is None:
        raise NotUsable("the directory contains no Raft member data")
    found = recover(disk)
    if found.disk_id != identity.disk_id:
        raise IdentityError("the Raft log and `identity.json` come from different data directories")
    snapshots = SnapshotStore(disk)
    latest = snapshots.latest
    needs_reset(found, latest)
    raw_bytes = sum(len(chunk) for chunk in snapshots.read(latest)) if latest else 0
    return VerifyResult(
        cluster_id=identity.cluster_id,
        node=identity.node,
        segment_count=len(found.segments),
        first_index=found.base.index + 1,
        last_index=found.entries[-1].index if found.entries else found.base.index,
        hard_state=found.hard_state,
        torn_bytes=found.torn_bytes,
        snapshot_index=latest.meta.index if latest else 0,
        snapshot_bytes=raw_bytes,
    )


def list_members(disk: Disk) -> tuple[NodeId, ...]:
    """Return the members in the latest configuration of the log; none if there is no log."""
    identity = load_identity(disk)
    if identity is None or not identity.is_complete:
        return ()
    return tuple(_configuration_of(recover(disk)).members())


def has_always_been_alone(disk: Disk) -> bool:
    """Whether the directory has the log of a cluster that has never had a second member."""
    identity = load_identity(disk)
    if identity is None or not identity.is_complete:
        return False
    configuration = _configuration_of(recover(disk))
    return configuration.members() == (identity.node,) and not configuration.removed


def replay(disk: Disk, machine: StateMachine[object]) -> None:
    """Apply the snapshot and all commands of the log to `machine`, even the uncommitted ones.

    Raises:
        WalCorrupt, SnapshotCorrupt, ValueError: A file is corrupt.
    """
    snapshots = SnapshotStore(disk)
    applied_index = 0
    if (latest := snapshots.latest) is not None:
        machine.restore(snapshots.read(latest))
        applied_index = latest.meta.index
    for entry in recover(disk).entries:
        is_command = entry.kind is EntryKind.COMMAND and entry.data[:1] != bytes([CONTROL_MARK])
        if is_command and entry.index > applied_index:
            machine.apply(entry.index, entry.term, entry.data)


def force_new(
    disk: Disk, cluster_id: str, address: str = "", *, first_command: bytes = b""
) -> Configuration:
    """Make a stopped member the only voter of a new cluster that keeps its entire log.

    Use this after a permanent loss of quorum. Uncommitted entries become committed, and
    acknowledged entries that only the lost members held are lost. All other members are removed
    permanently and must rejoin with empty directories and new IDs.

    Args:
        cluster_id: Must differ from the old ID. It may be reused to retry after a crash.
        first_command: A command that the new cluster applies before any other, or empty.

    Raises:
        NotUsable: The directory has no complete member data, or the cluster ID is unchanged.
        WalCorrupt, OSError: Nothing was changed, or the operation can be retried.
    """
    identity = load_identity(disk)
    if identity is None or not identity.is_complete:
        raise NotUsable("the directory contains no Raft member data")
    wal, found = Wal.open(disk)
    with closing(wal):
        old = _configuration_of(found)
        others = {*old.members(), *old.learners_next, *old.removed} - {identity.node}
        addresses = address or dict(old.addresses).get(identity.node, "")
        configuration = Configuration(
            voters=(identity.node,),
            removed=tuple(sorted(others)),
            addresses=((identity.node, addresses),) if addresses else (),
            bootstrap_id=make_bootstrap_id(cluster_id, (identity.node,)),
        )
        last, last_term = found.base.index, found.base.term
        if found.entries:
            last, last_term = found.entries[-1].index, found.entries[-1].term
        term = max(found.hard_state.term, last_term) + 1
        # Only an attempt interrupted by a crash leaves the identity ahead of its log.
        if cluster_id == identity.cluster_id and identity.vote_floor != term:
            raise NotUsable(
                f"the directory already has the cluster ID `{cluster_id}`: choose a different ID "
                "for the new cluster"
            )
        entries = [Entry(last + 1, term, EntryKind.COMMAND, first_command)] if first_command else []
        # This comes last, so that a crash cannot leave a usable cluster without the command.
        index = last + len(entries) + 1
        entries.append(Entry(index, term, EntryKind.CONFIGURATION, configuration.to_bytes()))
        # Write the new ID first. Otherwise a crash could leave two clusters with the same ID.
        save_identity(
            disk, replace(identity, cluster_id=cluster_id, is_voteless=False, vote_floor=term)
        )
        wal.commit([*entries, HardState(term, identity.node, index)])
    return configuration


def restore(
    disk: Disk,
    backup: Path,
    cluster_id: str,
    node: NodeId,
    address: str = "",
    *,
    first_command: bytes = b"",
) -> LogIndex:
    """Create a single-member cluster from a snapshot file, and return its log index.

    Args:
        first_command: A command that the new cluster applies before any other, or empty.

    Raises:
        NotUsable: The directory is not empty.
        SnapshotCorrupt: The file is corrupt. The directory is still empty.
        OSError, DiskFull: The disk failed. Empty the directory and try again.
    """
    if load_identity(disk) is not None or segment_sequences(disk):
        raise NotUsable("the directory is not empty")
    with backup.open("rb") as file:

        def read(offset: int, size_bytes: int) -> bytes:
            file.seek(offset)
            return file.read(size_bytes)

        checked = SnapshotReader(str(backup), read)
        head = checked.read_head()
        for _ in checked.read_chunks():
            pass
        old = head.meta.configuration
        others = {*old.members(), *old.learners_next, *old.removed} - {node}
        configuration = Configuration(
            voters=(node,),
            removed=tuple(sorted(others)),
            addresses=((node, address),) if address else (),
            bootstrap_id=make_bootstrap_id(cluster_id, (node,)),
        )
        meta = SnapshotMeta(head.meta.index, head.meta.term, configuration)
        identity = new_identity(cluster_id, node, is_voteless=False)
        save_identity(disk, identity)
        again = SnapshotReader(str(backup), read)
        again.read_head()
        SnapshotStore(disk).write(meta, {}, again.read_chunks())
    with closing(Wal.create(disk, identity.disk_id, meta)) as wal:
        if first_command:
            entry = Entry(meta.index + 1, meta.term + 1, EntryKind.COMMAND, first_command)
            wal.commit([entry, HardState(entry.term, node, entry.index)])
    save_identity(disk, replace(identity, is_complete=True))
    return meta.index


def _configuration_of(found: Recovered) -> Configuration:
    for entry in reversed(found.entries):
        if entry.kind is EntryKind.CONFIGURATION:
            return Configuration.from_bytes(entry.data)
    return found.base.configuration
