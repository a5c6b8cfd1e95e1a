"""Keeps a member out of elections while it may have lost its persistent state.

A member that starts with an empty directory cannot distinguish a new cluster from a lost disk.
After a disk loss it could vote twice in one term, or elect a candidate that lacks entries it had
acknowledged. So it neither votes nor campaigns until one of these holds:

- Every other initial member has campaigned from the bootstrap position, so the cluster is new.
- It has applied an entry of the current term, so it holds all it acknowledged before this leader's
  election. It never votes in that term or an earlier one, where it may have voted already.

A member that starts from an older copy of its directory looks like one that was only down. It
detects the loss when a heartbeat commits an entry that it has acknowledged but does not have. It
then rejects that leader, which forces an election, and the second rule applies to the later term.
docs/concepts/cluster-consistency.md states what is guaranteed before the detection.

Source: dissertation section 11.7.2, and figure 3.1 on what must persist.
"""

from __future__ import annotations

from dataclasses import replace

from neuro.kvstore.log.member_identity_file import Identity
from neuro.raft import Configuration, Message, Node, NodeId, Term, bootstrap_snapshot
from neuro.raft.message_validation import MISSING_COMMIT
from neuro.raft.messages import (
    LEADER_MESSAGES,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    TimeoutNow,
    VoteReply,
)

_ELECTION = (PreVoteReply, RequestVote, TimeoutNow, VoteReply)


class VoteGate:
    """Filter that hides election messages from a member that has an empty or older disk."""

    def __init__(self, identity: Identity, initial_members: Configuration | None) -> None:
        self.is_voteless = identity.is_voteless
        self.vote_floor: Term = identity.vote_floor
        """The member never votes in this term or an earlier one."""
        self._node_id = identity.node
        self.is_outdated = identity.is_voteless and identity.vote_floor > 0
        """Whether the member is recovering from an older copy of its directory."""
        if self.is_outdated:
            initial_members = None
        self._unheard: set[NodeId] = (
            set(initial_members.voters) - {identity.node} if initial_members else set()
        )
        self._bootstrap_position = bootstrap_snapshot(initial_members) if initial_members else None
        self.is_decided = False
        """Whether the member may vote once this decision is durable."""
        self.saw_new_member = False
        """Whether an initial member was just seen for the first time and may not know this one."""

    @property
    def unheard(self) -> tuple[NodeId, ...]:
        """IDs of a new cluster's initial members from which no pre-vote has arrived yet.

        This member waits for all of them before it votes. Empty when joining a running cluster.
        """
        return tuple(sorted(self._unheard))

    @property
    def is_joining(self) -> bool:
        """Whether the member joins a running cluster and must not campaign yet.

        It may replay a configuration in which it was the only voter. It would then elect itself
        without any message, which `admits` could not prevent.
        """
        return self.is_voteless and self._bootstrap_position is None

    def detect_loss(self, message: Message, node: Node) -> bool:
        """Stop voting and campaigning if a message shows that acknowledged entries are missing.

        Returns:
            Whether that has just happened. The caller must then persist it, with `vote_floor`.
        """
        if self.is_voteless or not _commits_missing_entry(message, node):
            return False
        self.is_voteless = self.is_outdated = True
        self.is_decided, self.vote_floor = False, message.term
        self._bootstrap_position = None
        self._unheard.clear()
        node.block_campaigns(is_blocked=True)
        return True

    def admits(self, message: Message, node: Node) -> bool:
        """Whether a message may be passed to the Raft core.

        While this member may have lost its disk, election messages are withheld, and so are
        heartbeats that commit entries it lacks. Afterward, only vote requests for terms up to
        `vote_floor` are.
        """
        if not self.is_voteless:
            return not isinstance(message, RequestVote) or message.term > self.vote_floor
        if isinstance(message, LEADER_MESSAGES) and self._is_leader_rejected(message, node):
            return False
        if isinstance(message, (PreVote, RequestVote)) and self._is_only_other_voter(message, node):
            return message.term > self.vote_floor
        if isinstance(message, PreVote):
            self._record_initial_member(message)
            return False
        if isinstance(message, PreVoteReply) and message.removed and not message.granted:
            # This reply elects no one, and it explains why no leader will contact this member.
            return True
        return not isinstance(message, _ELECTION)

    def respond(self, message: Message, node: Node, now_ms: int) -> tuple[Message, ...]:
        """Handle a message that `admits` withheld from the Raft core, and return any replies.

        A heartbeat that commits entries which this member lacks gets a rejection. The first
        pre-vote from another initial member starts a campaign, so that the sender learns of this
        member without waiting for a timeout.
        """
        if isinstance(message, Heartbeat):
            return (make_lost_log_rejection(message, node),) if message.term >= node.term else ()
        if isinstance(message, PreVote) and self.saw_new_member:
            self.saw_new_member = False
            node.campaign(now_ms)
        return ()

    def record_applied(self, term: Term, current_term: Term) -> None:
        """Record that an entry of `term` was applied, which may let this member vote again.

        If that is the current term, the member has recovered all that it may have lost with its
        disk, and may vote in later terms.
        """
        if self.is_voteless and not self.is_decided and term == current_term > self.vote_floor:
            self.vote_floor = current_term
            self.is_decided = True

    def open(self) -> None:
        """Enable voting, after the decision has been made durable."""
        self.is_voteless = self.is_outdated = False

    def _is_leader_rejected(self, message: Message, node: Node) -> bool:
        """Whether the sender counts on entries that this member has lost."""
        is_before_loss = not self.is_decided and node.term <= message.term <= self.vote_floor
        return is_before_loss or _commits_missing_entry(message, node)

    def _is_only_other_voter(self, message: Message, node: Node) -> bool:
        """Whether the sender is in every quorum, so it has all commits, and needs this vote."""
        voters = {*node.configuration.voters, *node.configuration.outgoing}
        return self.is_outdated and voters == {node.id, message.sender}

    def _record_initial_member(self, message: PreVote) -> None:
        bootstrap_position = self._bootstrap_position
        if bootstrap_position is None or self.is_decided:
            return
        if (message.last_index, message.last_term) == (
            bootstrap_position.index,
            bootstrap_position.term,
        ):
            self.saw_new_member = message.sender in self._unheard
            self._unheard.discard(message.sender)
            self.is_decided = not self._unheard


def _commits_missing_entry(message: Message, node: Node) -> bool:
    return (
        isinstance(message, Heartbeat)
        and node.find_violation(message) == MISSING_COMMIT
        and node.accepts(message)
    )


def make_lost_log_rejection(heartbeat: Heartbeat, node: Node) -> AppendReply:
    """Build the append rejection that tells a leader that this member has lost log entries.

    It may be sent without waiting for a disk write.
    """
    return AppendReply(
        node.id,
        heartbeat.sender,
        heartbeat.term,
        match_index=0,
        round=heartbeat.round,
        rejected=True,
        rejected_index=heartbeat.commit,
        hint_index=min(node.last_index, max(0, heartbeat.commit - 1)),
    )


def clear_heartbeat_round(message: Message) -> Message:
    """Return a successful append or heartbeat reply with its heartbeat round number set to 0.

    A leader counts echoed round numbers as proof that it still leads. A member that lost its disk
    may have voted for a newer leader, so it must not give that proof. Other messages are returned
    unchanged.
    """
    is_rejection = isinstance(message, AppendReply) and message.rejected
    if isinstance(message, (AppendReply, HeartbeatReply)) and not is_rejection:
        return replace(message, round=0)
    return message
