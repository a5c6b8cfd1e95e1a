"""Mutable state of one Raft member: role, term, vote, peer progress and outboxes.

The algorithm is implemented as functions over this state, in `election`, `replication`,
`read_index`, `leadership_transfer`, `proposals` and `membership`.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import IntEnum
from typing import Protocol

from neuro.raft.log import RaftLog
from neuro.raft.messages import Message
from neuro.raft.options import Options
from neuro.raft.progress import Progress
from neuro.raft.ready import ProposalState, ReadState
from neuro.raft.types import NO_NODE, HardState, LogIndex, NodeId, RequestId, SnapshotMeta, Term


class RandomSource(Protocol):
    """Seeded generator such as `random.Random(seed)`; the core's only source of randomness."""

    def getrandbits(self, bit_count: int, /) -> int:
        """Return an integer with `bit_count` random bits."""

    def randrange(self, stop: int, /) -> int:
        """Return a random integer from 0 to `stop` - 1."""


class Role(IntEnum):
    """Raft role of a member. Learners are followers that cannot campaign."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


@dataclass(slots=True)
class PendingRead:
    """Batch of linearizable reads that waits for a quorum to acknowledge a heartbeat round."""

    origin: NodeId
    requests: tuple[RequestId, ...]
    index: LogIndex
    round: int


@dataclass(slots=True)
class PendingWrite:
    """A disk write that the caller was given in Ready `number` and has not confirmed yet.

    `term` and `vote` are the values that become durable with it.
    """

    number: int
    term: Term
    vote: NodeId
    started_ms: int


class Core:
    """Complete in-memory Raft state of one member."""

    def __init__(
        self,
        node_id: NodeId,
        options: Options,
        log: RaftLog,
        hard_state: HardState,
        snapshot: SnapshotMeta | None,
        random: RandomSource,
        now: int,
    ) -> None:
        self.id = node_id
        self.options = options
        self.log = log
        self.random = random
        self.now = now
        self.term: Term = hard_state.term
        self.vote: NodeId = hard_state.vote
        self.role = Role.FOLLOWER
        self.leader: NodeId = NO_NODE
        self.snapshot = snapshot
        self.is_removed = False
        self.is_campaign_blocked = False
        self.regions: dict[NodeId, str] = {}
        self.unhealthy: frozenset[NodeId] = frozenset()
        # A restarted member acts as if it had just heard from a leader, because that leader may
        # still be working (dissertation section 4.2.3).
        self.leader_heard_ms = now
        self.acknowledged: tuple[Term, LogIndex, int] = (0, 0, 0)
        """Term, match index and round of the last successful append reply."""
        self.election_deadline_ms = 0
        self.election_timeout_ms = 0
        self.votes: dict[NodeId, bool] = {}
        # Leader state, cleared on step-down.
        self.progress: dict[NodeId, Progress] = {}
        self.heartbeat_due_ms = 0
        self.commit_due_ms: int | None = None
        """When to send peers a commit index that no append has carried yet; None if all have it."""
        self.became_leader_ms = 0
        self.round = 0
        self.is_round_due = False
        self.term_start_index: LogIndex = 0
        self.transfer_target: NodeId = NO_NODE
        self.transfer_deadline_ms = 0
        self.reads_waiting: list[PendingRead] = []
        self.reads_pending: deque[PendingRead] = deque()
        self.read_count = 0
        # Requests forwarded to the leader, with the deadline for its reply.
        self.forwarded_reads: dict[RequestId, int] = {}
        self.forwarded_proposals: dict[RequestId, int] = {}
        self.reads_to_forward: list[RequestId] = []
        self.next_request: RequestId = random.getrandbits(31) << 32
        # Effects since the last Ready.
        self.messages: list[Message] = []
        self.messages_after_persist: list[Message] = []
        self.reads: list[ReadState] = []
        self.proposals: list[ProposalState] = []
        self.writes: deque[PendingWrite] = deque()
        self.taken_hard_state = hard_state
        self.durable_term: Term = hard_state.term
        self.durable_vote: NodeId = hard_state.vote
        self.reset_election_deadline()

    def reset_election_deadline(self) -> None:
        """Restart the election timer with a new randomized timeout.

        Source: dissertation section 3.4.
        """
        low, high = self.options.election_timeout_ms_min, self.options.election_timeout_ms_max
        self.election_timeout_ms = low + self.random.randrange(high - low)
        self.election_deadline_ms = self.now + self.election_timeout_ms

    def record_leader_contact(self) -> None:
        """Record contact with the leader, and restart the election timer with the same timeout."""
        self.leader_heard_ms = self.now
        self.election_deadline_ms = self.now + self.election_timeout_ms

    def has_fresh_leader(self) -> bool:
        """Whether this member leads, or heard from a leader within the minimum election timeout.

        Source: dissertation section 4.2.3.
        """
        if self.role is Role.LEADER:
            return True
        return self.now - self.leader_heard_ms < self.options.election_timeout_ms_min

    def may_campaign(self) -> bool:
        """Whether this member may start an election: it can lead and its disk is not stalled.

        A member that an uncommitted configuration removes still campaigns, because its log may be
        the only one that can win.

        Source: dissertation section 4.2.2.
        """
        if self.is_campaign_blocked:
            return False
        log = self.log
        if not log.configuration.is_voter(self.id) and (
            log.configuration_index <= log.commit_index
            or not log.configuration_at(log.commit_index).is_voter(self.id)
        ):
            return False
        if self.is_removed:
            return False
        return not self.is_installing and not self.is_disk_stalled()

    @property
    def is_installing(self) -> bool:
        """Whether a snapshot from the leader has been accepted but is not yet durable."""
        return self.log.stable_index < self.log.store.base_index

    def is_disk_stalled(self) -> bool:
        """Whether the oldest pending disk write has exceeded `disk_stall_ms_max`."""
        if not self.writes:
            return False
        return self.now - self.writes[0].started_ms > self.options.disk_stall_ms_max

    def send(self, message: Message) -> None:
        """Queue a message that may be sent without waiting for a disk write."""
        self.messages.append(message)

    def send_after_persist(self, message: Message) -> None:
        """Queue a message to be sent once all writes up to the next Ready are durable."""
        self.messages_after_persist.append(message)

    def new_request(self) -> RequestId:
        """Allocate a request ID. A random prefix keeps IDs unique across restarts."""
        self.next_request += 1
        return self.next_request

    def record_waiting_client(self, peer: NodeId, index: LogIndex) -> None:
        """Record that a client connected to follower `peer` is waiting for log entry `index`.

        The leader then notifies that follower as soon as the entry commits, instead of piggybacking
        the commit index on the next append.
        """
        progress = self.progress.get(peer)
        if progress is not None:
            progress.prompt_index = max(progress.prompt_index, index)

    def match_indexes(self, own: LogIndex) -> dict[NodeId, LogIndex]:
        """Return the match index of each member, using `own` for this one."""
        matches = {peer: progress.match_index for peer, progress in self.progress.items()}
        matches[self.id] = own
        return matches

    def acked_rounds(self, own: int) -> dict[NodeId, int]:
        """Map each member to the sequence number of the last heartbeat that it acknowledged.

        `own` is the value to use for this member.
        """
        rounds = {peer: progress.acked_round for peer, progress in self.progress.items()}
        rounds[self.id] = own
        return rounds

    def heard_times(self) -> dict[NodeId, int]:
        """Return when each member was last heard from, in ms. This member counts as heard now."""
        times = {peer: progress.heard_ms for peer, progress in self.progress.items()}
        times[self.id] = self.now
        return times

    def hard_state(self) -> HardState:
        """Return the term, vote and commit index to persist with the current entries."""
        return HardState(self.term, self.vote, self.log.commit_index)
