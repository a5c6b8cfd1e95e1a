"""Interfaces of a Raft member: `Replica` for its clients, `StateMachine` for the replicated data.

`neuro.kvstore.driver` implements the first and `neuro.kvstore.state_machine` the second. Errors:

    RaftError                       see neuro.raft.errors: NotLeader, Busy, Transferring, ...
    NeuroCacheError
    └── ReplicaError                replica_error
        ├── OutcomeUnknown          outcome_unknown
        ├── ReplicaTimeout          replica_timeout         timeout_ms
        ├── ReplicaStopped          replica_stopped         reason
        ├── NoSpace                 no_space                nodes
        └── StateCorrupt            state_corrupt           nodes
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Protocol, TypeVar

from neuro.errors import NeuroCacheError
from neuro.raft import (
    Change,
    Configuration,
    LogIndex,
    NodeId,
    PeerStatus,
    Role,
    Term,
)
from neuro.raft.fast_frozen_dataclass import dataclass as value
from neuro.util.deadlines import scale_deadline

ResultT_co = TypeVar("ResultT_co", covariant=True)
ResultT_contra = TypeVar("ResultT_contra", contravariant=True)

CONTROL_MARK: Final = 0xC1
"""First byte of the driver's control entries. MessagePack never uses it, so commands do not."""
REPLICA_TIMEOUT_MS: Final = scale_deadline(5_000)
"""Default timeout of a client request."""


class ReplicaError(NeuroCacheError):
    """Base class of errors from a Raft replica."""

    code = "replica_error"


class OutcomeUnknown(ReplicaError):
    """The command may have been applied, or may still be. Retrying is safe only in a session."""

    code = "outcome_unknown"


class ReplicaTimeout(ReplicaError):
    """A read or another request timed out without having had any effect."""

    code = "replica_timeout"
    timeout_ms: int = 0


class ReplicaStopped(ReplicaError):
    """The member was closed or stopped after a disk failure; `reason` says which."""

    code = "replica_stopped"
    reason: str = ""


class NoSpace(ReplicaError):
    """Too few members have free disk space. Reads and commands that free space still work."""

    code = "no_space"
    nodes: tuple[NodeId, ...] = ()


class StateCorrupt(ReplicaError):
    """This member's state differs from that of most voters, so it rejects all requests."""

    code = "state_corrupt"
    default_message = "this member's state is corrupt; use another member"
    nodes: tuple[NodeId, ...] = ()


class AlarmKind(StrEnum):
    """Type of problem reported for a member that is still running."""

    NO_SPACE = "nospace"
    CORRUPT = "corrupt"


@dataclass(frozen=True, slots=True, order=True)
class Alarm:
    """An alarm on one member. It clears automatically when its cause is resolved."""

    node: NodeId
    kind: AlarmKind


@value(frozen=True, slots=True)
class Applied[ResultT_co]:
    """The log position of an applied command and the state machine's result for it."""

    index: LogIndex
    term: Term
    result: ResultT_co


@dataclass(frozen=True, slots=True)
class LeaderHint:
    """The leader as known to this member. Node 0 with an empty address means none."""

    node: NodeId
    address: str


@dataclass(frozen=True, slots=True)
class SnapshotInfo:
    """Log position, file size and Unix creation time of a durable snapshot."""

    index: LogIndex
    term: Term
    size_bytes: int
    taken_ms: int = 0


@dataclass(frozen=True, slots=True)
class DiskStatus:
    """Disk usage and WAL sync statistics of a member since startup."""

    free_bytes: int
    wal_bytes: int
    segment_count: int
    sync_count: int
    sync_us_p50: int
    sync_us_p99: int
    sync_us_sum: int = 0
    sync_us_counts: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """One member's view of its own Raft state and of the cluster."""

    cluster_id: str
    node: NodeId
    incarnation: int
    role: Role
    term: Term
    leader: LeaderHint
    commit_index: LogIndex
    applied_index: LogIndex
    first_index: LogIndex
    last_index: LogIndex
    snapshot: SnapshotInfo | None
    configuration: Configuration
    alarms: tuple[Alarm, ...]
    state_hash: str
    is_removed: bool
    is_voteless: bool
    disk: DiskStatus
    peers: tuple[PeerStatus, ...] = ()
    """Replication progress of the other members. Empty except on the leader."""
    version: int = 1
    versions: Mapping[NodeId, int] = field(default_factory=dict)
    """Feature version of the cluster and of each member; see `feature_versions`."""


class ReplicaListener(Protocol):
    """Callbacks for replica events, run on the event loop in log order. Must not block or raise."""

    def on_applied(self, index: LogIndex) -> None:
        """Handle the application of all entries up to `index`. One call may cover many entries."""

    def on_restored(self, index: LogIndex) -> None:
        """Handle the replacement of the state by a snapshot at `index`, which skips entries."""

    def on_leadership(self, term: Term, leader: NodeId, is_leader: bool) -> None:
        """Handle a leader change. `is_leader` is whether this member now leads."""


class Waiter(Protocol[ResultT_contra]):
    """Receiver of one result on the event loop, such as an `asyncio.Future`."""

    def done(self) -> bool:
        """Whether the waiter has completed or was canceled."""

    def set_result(self, result: ResultT_contra, /) -> None:
        """Complete the waiter with a result."""

    def set_exception(self, error: NeuroCacheError, /) -> None:
        """Complete the waiter with an error."""


class Replica(Protocol[ResultT_co]):
    """Client interface of a running Raft member. Use from its event loop only."""

    def submit(
        self,
        payload: bytes,
        waiter: Waiter[Applied[ResultT_co]],
        *,
        frees_space: bool = False,
        timeout_ms: int = REPLICA_TIMEOUT_MS,
    ) -> None:
        """Propose a command like `propose`, but deliver the result or error to `waiter`.

        Raises:
            NeuroCacheError: The command was rejected immediately; `waiter` is not notified.
        """
        ...

    async def propose(
        self, payload: bytes, *, frees_space: bool = False, timeout_ms: int = REPLICA_TIMEOUT_MS
    ) -> Applied[ResultT_co]:
        """Commit a command and wait until this member has applied it.

        A follower forwards the command to its leader once.

        Args:
            payload: Opaque to the replica. Must not start with `CONTROL_MARK`.
            frees_space: Accept the command even while disks are full, as for deletes.

        Raises:
            NotLeader: No leader is known. The command was not applied.
            Busy, Transferring, PayloadTooLarge, NoSpace: The command was rejected.
            OutcomeUnknown: Leadership was lost or time ran out while it was in flight.
            StateCorrupt, ReplicaStopped: This member cannot serve; use another.
        """
        ...

    def submit_read(
        self, waiter: Waiter[LogIndex], *, timeout_ms: int = REPLICA_TIMEOUT_MS
    ) -> None:
        """Notify `waiter` when a local read is linearizable. It must read in its callback.

        Raises:
            NeuroCacheError: The read was rejected immediately; `waiter` is not notified.
        """
        ...

    async def read_barrier(self, *, timeout_ms: int = REPLICA_TIMEOUT_MS) -> LogIndex:
        """Wait until a read of the local state is linearizable, and return the applied index.

        The caller must read the state machine before its next `await`.

        Raises:
            NotLeader: No leader is known, or it changed. Retrying is safe.
            Busy, ReplicaTimeout, StateCorrupt, ReplicaStopped.
        """
        ...

    async def change_members(
        self, changes: Sequence[Change], *, timeout_ms: int = REPLICA_TIMEOUT_MS
    ) -> Configuration:
        """Add, remove, promote or demote members, and return the resulting configuration.

        Build `Change.address` with `format_member_address`. The call returns after any joint
        configuration is left. A learner's automatic promotion happens later.

        Raises:
            NotLeader: Only the leader accepts changes; the error identifies it.
            ChangePending, InvalidChange, Transferring: Nothing was changed.
            OutcomeUnknown, ReplicaStopped.
        """
        ...

    async def transfer_leadership(
        self, target: NodeId, *, timeout_ms: int = REPLICA_TIMEOUT_MS
    ) -> None:
        """Transfer leadership to `target` and wait until it leads.

        Raises:
            NotLeader, InvalidTransfer, Transferring, ReplicaStopped.
            ReplicaTimeout: The target did not become the leader in time.
        """
        ...

    async def take_snapshot(self, *, keeps_tail: bool = True) -> SnapshotInfo:
        """Snapshot the current state and compact the log, without blocking proposals.

        If `keeps_tail` is False, no older entries are kept, so new members never receive deleted
        data.

        Raises:
            NoSpace, StateCorrupt, ReplicaStopped.
        """
        ...

    def open_snapshot(self) -> Iterator[bytes]:
        """Return the bytes of the latest snapshot file in chunks, for a backup.

        Raises:
            ReplicaError: There is no snapshot yet.
            NotLeader, StateCorrupt, ReplicaStopped: This member has no usable state; use another.
        """
        ...

    def subscribe(self, listener: ReplicaListener) -> Callable[[], None]:
        """Register a listener for replica events and return a function that removes it."""
        ...

    def leader_hint(self) -> LeaderHint:
        """Return the ID and address of the current leader, as far as known."""
        ...

    def alarms(self) -> tuple[Alarm, ...]:
        """Return the sorted alarms of all members, from the log and from local checks."""
        ...

    def configuration(self) -> Configuration:
        """Return the members as the log lists them. This is much cheaper than `status`."""
        ...

    def status(self) -> ReplicaStatus:
        """Return this member's current Raft, storage and membership status."""
        ...


class StateMachine(Protocol[ResultT_co]):
    """A deterministic state machine: equal logs produce equal states, hashes and results.

    The driver makes one call at a time on its event loop. Only the iterator returned by `snapshot`,
    and the loading of snapshots, run on another thread.
    """

    @property
    def state_hash(self) -> bytes:
        """Rolling hash of the state, equal on all members at the same index. Must be cheap."""

    def apply(self, index: LogIndex, term: Term, payload: bytes) -> ResultT_co:
        """Apply a committed command and return its result. Indices increase but may have gaps.

        Report an invalid command or a failed comparison in the result, because an exception stops
        the member. Never return None, which marks entries that are not commands.
        """

    def snapshot(self) -> Iterator[bytes]:
        """Capture the current state and return an iterator over its serialized chunks.

        The call must be fast. The iterator runs on another thread while `apply` continues, and must
        yield the captured state. Equal states must give equal bytes. Chunks of 64 KiB to 1 MiB work
        best; the driver adds compression and checksums.
        """

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the entire state, including hash and sessions, with the output of `snapshot`.

        Chunk boundaries may differ from the original. No chunks means the empty state.

        Raises:
            ValueError: The snapshot is invalid, which stops the member.
        """

    def verify(self, chunks: Iterable[bytes]) -> None:
        """Raise `ValueError` if `restore` would, without changing state. Runs on another thread."""


def format_member_address(raft: str, client: str) -> str:
    """Combine a member's Raft and client addresses into the form used by `Change.address`."""
    return f"{raft} {client}".rstrip()


def split_member_address(address: str) -> tuple[str, str]:
    """Split a `Change.address` into its Raft and client addresses; missing ones are empty."""
    raft, _, client = address.partition(" ")
    return raft, client
