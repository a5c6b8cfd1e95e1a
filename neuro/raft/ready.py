"""`Ready`, the batch of effects that the Raft core returns to its caller.

The order in which to perform them is documented in `neuro.raft`.
"""

from __future__ import annotations

from neuro.raft.errors import Code
from neuro.raft.fast_frozen_dataclass import dataclass
from neuro.raft.messages import Message
from neuro.raft.types import (
    Entry,
    HardState,
    LogIndex,
    NodeId,
    RequestId,
    SnapshotMeta,
    Term,
)


@dataclass(frozen=True, slots=True)
class ReadState:
    """Result of a ReadIndex request. If `code` is OK, serve the read once `index` is applied."""

    request: RequestId
    index: LogIndex
    code: Code = Code.OK


@dataclass(frozen=True, slots=True)
class ProposalState:
    """Log position of a proposal, or the error code if it was not appended.

    The proposal is committed if an entry of `term` is applied at `first_index`, and lost if another
    entry is.
    """

    request: RequestId
    code: Code
    term: Term = 0
    first_index: LogIndex = 0
    leader: NodeId = 0


@dataclass(frozen=True, slots=True)
class Leadership:
    """This member's view of the current leader, like `SoftState` in etcd.

    When leadership is lost, the caller must notify the requests that wait on it.
    """

    term: Term
    leader: NodeId
    is_leader: bool


@dataclass(frozen=True, slots=True)
class Ready:
    """Batch of state to persist, messages to send and entries to apply. Numbered consecutively."""

    number: int
    leadership: Leadership | None
    hard_state: HardState | None
    must_sync: bool
    snapshot: SnapshotMeta | None
    entries: tuple[Entry, ...]
    messages: tuple[Message, ...]
    messages_after_persist: tuple[Message, ...]
    committed: tuple[Entry, ...]
    reads: tuple[ReadState, ...]
    proposals: tuple[ProposalState, ...]
