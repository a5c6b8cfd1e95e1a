"""Raft message types, as plain values that are independent of the wire codec.

Every message has a sender, a receiver and the sender's term. A pre-vote instead carries the term in
which the sender would campaign.

Source: dissertation figure 3.1; pre-vote 9.6; transfer 3.10; read index 6.4.
"""

from __future__ import annotations

from typing import Final

from neuro.raft.errors import Code
from neuro.raft.fast_frozen_dataclass import dataclass
from neuro.raft.types import Entry, EntryKind, LogIndex, NodeId, RequestId, SnapshotMeta, Term


@dataclass(frozen=True, slots=True)
class Message:
    """Base class of Raft messages: sender, receiver and term."""

    sender: NodeId
    to: NodeId
    term: Term


@dataclass(frozen=True, slots=True)
class PreVote(Message):
    """Request to learn whether the receiver would vote for the sender in `term`.

    It changes no state at the receiver.
    """

    last_index: LogIndex
    last_term: Term


@dataclass(frozen=True, slots=True)
class PreVoteReply(Message):
    """Reply to `PreVote`.

    `term` is the pre-vote's term if granted, and otherwise the voter's own. `removed` means that
    the pre-candidate was removed from the cluster.
    """

    granted: bool
    removed: bool = False


@dataclass(frozen=True, slots=True)
class RequestVote(Message):
    """Candidate's request for a vote. `transfer` marks a leadership transfer."""

    last_index: LogIndex
    last_term: Term
    transfer: bool = False


@dataclass(frozen=True, slots=True)
class VoteReply(Message):
    """Reply to `RequestVote`, sent only after the vote is durable."""

    granted: bool


@dataclass(frozen=True, slots=True)
class Append(Message):
    """AppendEntries request with the entries after `prev_index`.

    The consistency check also runs if `entries` is empty. The reply echoes the heartbeat `round`,
    which proves that the follower recognized this leader in that round.
    """

    prev_index: LogIndex
    prev_term: Term
    entries: tuple[Entry, ...]
    commit: LogIndex
    round: int


@dataclass(frozen=True, slots=True)
class AppendReply(Message):
    """Reply to `Append` or `InstallSnapshot`.

    On success, all entries up to `match_index` are durable on the sender. On rejection,
    `hint_index` and `hint_term` give the last position where the logs may match.
    """

    match_index: LogIndex
    round: int
    rejected: bool = False
    rejected_index: LogIndex = 0
    hint_index: LogIndex = 0
    hint_term: Term = 0


@dataclass(frozen=True, slots=True)
class Heartbeat(Message):
    """Leader's heartbeat. `commit` never exceeds the receiver's match index.

    `commit` is 0 or the index of an entry of `term`. The receiver can thus verify that it still has
    that entry, and not another one from an older copy of its disk.

    `round` is the sequence number of this broadcast of heartbeats, which the reply echoes.
    """

    commit: LogIndex
    round: int


@dataclass(frozen=True, slots=True)
class HeartbeatReply(Message):
    """Follower's reply to a `Heartbeat`, echoing its sequence number in `round`."""

    round: int


@dataclass(frozen=True, slots=True)
class InstallSnapshot(Message):
    """Request to replace the receiver's state with the leader's snapshot.

    The transport carries the data, and steps this message once all of it has arrived.
    """

    snapshot: SnapshotMeta
    round: int


@dataclass(frozen=True, slots=True)
class TimeoutNow(Message):
    """Request that the leadership transfer target campaign immediately, without pre-vote."""


@dataclass(frozen=True, slots=True)
class Propose(Message):
    """Proposal that a follower forwards to the leader. It is never forwarded again."""

    request: RequestId
    payloads: tuple[bytes, ...]
    kind: EntryKind = EntryKind.COMMAND


@dataclass(frozen=True, slots=True)
class ProposeReply(Message):
    """Reply to `Propose`: the log position of the payloads, or an error code."""

    request: RequestId
    code: Code
    entry_term: Term = 0
    first_index: LogIndex = 0
    leader: NodeId = 0


@dataclass(frozen=True, slots=True)
class ReadRequest(Message):
    """Follower's ReadIndex request to the leader, for a batch of linearizable reads."""

    requests: tuple[RequestId, ...]


@dataclass(frozen=True, slots=True)
class ReadReply(Message):
    """Reply to `ReadRequest`: the read index of the batch, or an error code."""

    requests: tuple[RequestId, ...]
    code: Code
    index: LogIndex = 0


LEADER_MESSAGES: Final = (Append, Heartbeat, InstallSnapshot, TimeoutNow)
"""Message types that only the leader of a term sends, and that therefore identify it."""
