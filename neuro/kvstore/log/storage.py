"""A member's durable storage: identity, WAL and snapshots, updated in a crash-safe order.

Every method blocks, so none may run on the event loop. A commit makes several Readies durable with
one write and one sync.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

from neuro.kvstore.log.filesystem_interface import Disk
from neuro.kvstore.log.member_identity_file import (
    Identity,
    IdentityError,
    WrongMember,
    load_identity,
    new_identity,
    save_identity,
)
from neuro.kvstore.log.snapshots import SnapshotStore, StoredSnapshot
from neuro.kvstore.log.wal import SEGMENT_BYTES, Recovered, Wal, segment_sequences
from neuro.kvstore.log.wal_format import Record, Reset
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.raft import (
    EMPTY_BASE,
    Configuration,
    Entry,
    HardState,
    NodeId,
    SnapshotMeta,
    bootstrap_snapshot,
)


@dataclass(frozen=True, slots=True)
class BootstrapOptions:
    """Parameters for initializing an empty data directory.

    `initial_members` is the configuration of a new cluster, or None to join an existing one.
    `empty_state` returns the snapshot chunks of an empty state machine. `incarnation` is the
    initial start counter; peers reject a member whose incarnation is below a connected one.
    """

    cluster_id: str
    node: NodeId
    initial_members: Configuration | None
    empty_state: Callable[[], Iterable[bytes]]
    incarnation: int = 0


@dataclass(slots=True)
class InitialState:
    """The Raft state recovered from a data directory at startup."""

    base: SnapshotMeta
    entries: Sequence[Entry]
    hard_state: HardState
    torn_bytes: int


class Storage:
    """The identity, WAL and snapshots in one data directory. Use `wal` from one thread."""

    def __init__(self, disk: Disk, identity: Identity, wal: Wal, snapshots: SnapshotStore) -> None:
        self.disk = disk
        self.identity = identity
        self.wal = wal
        self.snapshots = snapshots

    @classmethod
    def open(
        cls, disk: Disk, bootstrap: BootstrapOptions, segment_bytes: int = SEGMENT_BYTES
    ) -> tuple[Storage, InitialState]:
        """Open a member's data directory, initializing it if it is empty.

        Raises:
            WrongMember: The directory belongs to another member or cluster.
            IdentityError: Files are missing or from different directories. Nothing was changed.
            WalCorrupt, SnapshotCorrupt: A file is corrupt. Nothing was changed.
            OSError, DiskFull: The disk failed.
        """
        identity = load_identity(disk)
        if identity is None or not identity.is_complete:
            if identity is None and segment_sequences(disk):
                raise IdentityError("the directory has a Raft log but no `identity.json`")
            identity = initialize(disk, bootstrap, segment_bytes)
        if (identity.cluster_id, identity.node) != (bootstrap.cluster_id, bootstrap.node):
            raise WrongMember(
                f"it belongs to node {identity.node} of cluster `{identity.cluster_id}`, not to "
                f"node {bootstrap.node} of `{bootstrap.cluster_id}`",
                cluster_id=identity.cluster_id,
                node=identity.node,
            )
        wal, recovered = Wal.open(disk, segment_bytes)
        if recovered.disk_id != identity.disk_id:
            raise IdentityError(
                "the Raft log and `identity.json` come from different data directories"
            )
        snapshots = SnapshotStore(disk)
        storage = cls(disk, identity.started(), wal, snapshots)
        save_identity(disk, storage.identity)
        return storage, storage._reconcile(recovered)

    def commit(self, records: list[Record], installs: Sequence[SnapshotOffer] = ()) -> None:
        """Write records to the WAL with one sync, and delete the segments they make obsolete.

        Args:
            installs: Verified incoming snapshots that the records reset the log to. Each is
                installed before the WAL refers to it.

        Raises:
            DiskFull: Nothing was written to the WAL, and the call may be retried.
            OSError: The disk failed, and the member must stop.
        """
        for offer in installs:
            latest = self.snapshots.latest
            if latest is None or latest.meta != offer.message.snapshot:
                self.snapshots.install(offer)
        if records:
            self.wal.commit(records)
            # This has an effect only after a `Base` or `Reset` record.
            self.wal.remove_unneeded()

    def allow_votes(self, floor: int) -> None:
        """Durably record that the member may vote in terms above `floor`.

        Raises:
            OSError: The disk failed, and the member must stop.
        """
        self._save(replace(self.identity, is_voteless=False, vote_floor=floor))

    def suspend_votes(self, term: int) -> None:
        """Durably record that the member has lost entries of `term`. Raises like `allow_votes`."""
        self._save(replace(self.identity, is_voteless=True, vote_floor=term))

    def _save(self, identity: Identity) -> None:
        save_identity(self.disk, identity)
        self.identity = identity

    def close(self) -> None:
        """Close all files and unlock the data directory."""
        self.wal.close()
        self.snapshots.close()
        self.disk.close()

    def _reconcile(self, recovered: Recovered) -> InitialState:
        """Finish resetting the log to a snapshot if a crash interrupted that."""
        latest = self.snapshots.latest
        opened = InitialState(
            recovered.base, recovered.entries, recovered.hard_state, recovered.torn_bytes
        )
        if needs_reset(recovered, latest) and latest is not None:
            self.wal.commit([Reset(latest.meta)])
            self.wal.remove_unneeded()
            opened.base, opened.entries = latest.meta, []
        return opened


def needs_reset(recovered: Recovered, latest: StoredSnapshot | None) -> bool:
    """Whether the Raft log must be discarded and restarted from the latest snapshot.

    That is the case after a crash between installing a snapshot from the leader and resetting the
    log, which then lacks the snapshot's last entry.

    Raises:
        IdentityError: The snapshot and the log are inconsistent.
    """
    if latest is None:
        if recovered.base.index:
            raise IdentityError(
                f"the snapshot at index {recovered.base.index}, where the Raft log starts, is "
                "missing"
            )
        return False
    if _term_at(recovered, latest.meta.index) == latest.meta.term:
        return False
    if latest.meta.index <= recovered.base.index:
        raise IdentityError(
            f"the snapshot (index {latest.meta.index}) is older than the start of the Raft log "
            f"(index {recovered.base.index})"
        )
    return True


def _term_at(recovered: Recovered, index: int) -> int | None:
    if index == recovered.base.index:
        return recovered.base.term
    position = index - recovered.base.index - 1
    return recovered.entries[position].term if 0 <= position < len(recovered.entries) else None


def initialize(disk: Disk, bootstrap: BootstrapOptions, segment_bytes: int) -> Identity:
    """Initialize an empty directory, replacing any files from an interrupted attempt."""
    initial_members = bootstrap.initial_members
    is_voteless = initial_members is None or initial_members.voters != (bootstrap.node,)
    identity = new_identity(
        bootstrap.cluster_id,
        bootstrap.node,
        is_voteless=is_voteless,
        incarnation=bootstrap.incarnation,
    )
    save_identity(disk, identity)
    for name in disk.names():
        if name.startswith(("wal-", "snapshot-", "incoming-")):
            disk.remove(name)
    disk.sync_directory()
    base = EMPTY_BASE
    if initial_members is not None:
        base = bootstrap_snapshot(initial_members)
        SnapshotStore(disk).write(base, {}, bootstrap.empty_state())
    Wal.create(disk, identity.disk_id, base, segment_bytes).close()
    identity = replace(identity, is_complete=True)
    save_identity(disk, identity)
    return identity
