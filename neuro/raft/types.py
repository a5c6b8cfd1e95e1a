"""Basic Raft types: terms, log indexes, entries, hard state and snapshot metadata.

`Term`, `LogIndex`, `NodeId` and `RequestId` are aliases rather than NewTypes, because the core does
arithmetic on them for every message and a NewType costs a call each time.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from neuro.native import ENTRY_OVERHEAD_BYTES
from neuro.raft.configuration import Configuration
from neuro.raft.fast_frozen_dataclass import dataclass

NodeId = int
"""ID of a member. Positive, and never reused after removal. 0 means no node."""
Term = int
"""Election epoch; 0 before the first election."""
LogIndex = int
"""Position in the log; the first entry has index 1, 0 means "before the log"."""
RequestId = int
"""ID of a proposal or read. Unique across restarts."""

NO_NODE: Final[NodeId] = 0


class EntryKind(IntEnum):
    """Type of a log entry. Only `COMMAND` entries reach the state machine."""

    COMMAND = 0
    NO_OP = 1
    CONFIGURATION = 2


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of the Raft log.

    Source: dissertation section 3.5.
    """

    index: LogIndex
    term: Term
    kind: EntryKind
    data: bytes

    @property
    def size_bytes(self) -> int:
        """Size of the entry as counted in limits: its data plus a fixed overhead."""
        return len(self.data) + ENTRY_OVERHEAD_BYTES


@dataclass(frozen=True, slots=True)
class HardState:
    """Raft state that must be durable before any message that depends on it is sent.

    `commit` is only a hint that shortens replay after a restart. It never exceeds the entries
    written with or before it. After a crash, `term` may be lower than the last entry's term.

    Source: dissertation figure 3.1, "Persistent state on all servers".
    """

    term: Term = 0
    vote: NodeId = NO_NODE
    commit: LogIndex = 0


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """Index and term of the last entry in a snapshot, and the configuration at that entry.

    Source: dissertation section 5.1.
    """

    index: LogIndex
    term: Term
    configuration: Configuration
