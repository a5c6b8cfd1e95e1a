"""Filter for Raft messages from non-members, and for terms and indexes too far ahead to be real.

A member that was offline may have missed membership changes. It must therefore accept an unknown
leader or candidate, or a cluster whose members were replaced could not make progress (dissertation
section 4.1). There are two exceptions. A sole voter cannot have missed a change, and a member with
a live leader learns of new members from that leader.
"""

from __future__ import annotations

from typing import Final

from neuro.raft import messages as m
from neuro.raft.member_state import Core
from neuro.raft.types import NO_NODE, HardState, Term

TERM_JUMP_MAX: Final = 1 << 33
"""Largest accepted increase of the term. No cluster holds this many elections."""
TERM_MAX: Final = 1 << 62
"""Upper bound of valid terms, which have 63 bits on disk and on the wire."""
INDEX_JUMP_MAX: Final = 1 << 48
"""Largest accepted jump of the log index. No member can miss this many entries."""
_FOR_MEMBERS: Final = (
    *(m.PreVoteReply, m.VoteReply, m.AppendReply, m.HeartbeatReply),
    *(m.Propose, m.ReadRequest),
)


def is_accepted(core: Core, message: m.Message) -> bool:
    """Whether a Raft message may be processed, given its sender's membership, term and index.

    It is dropped if its term is more than `TERM_JUMP_MAX` ahead, or its snapshot more than
    `INDEX_JUMP_MAX`. Otherwise, messages from members or the current leader, and all pre-votes, are
    accepted. An unknown leader or candidate is accepted only if this member has no live leader and
    could have missed the sender's joining.
    """
    if message.term > core.term + TERM_JUMP_MAX:
        return False
    if isinstance(message, m.InstallSnapshot) and (
        message.snapshot.index > core.log.last_index + INDEX_JUMP_MAX
    ):
        return False
    sender, members = message.sender, core.log.configuration.members()
    if sender in members or sender == core.leader or not members:
        return True
    if isinstance(message, m.PreVote):
        # A pre-vote changes no state, and the reply informs a removed member of its removal.
        return True
    if isinstance(message, _FOR_MEMBERS):
        return False
    committed = core.log.configuration_at(core.log.commit_index)
    if sender in committed.removed and sender not in committed.members():
        return False  # IDs are never reused, so this node cannot have rejoined.
    return not core.has_fresh_leader() and not _is_sole_voter(core)


def _is_sole_voter(core: Core) -> bool:
    """Whether no other member can have begun a membership change.

    Being part of every majority is not enough. A change takes effect before it is committed, so the
    new voter of a change that this member has not received may be the only one that can be elected.
    """
    log = core.log
    configurations = log.configuration, log.configuration_at(log.commit_index)
    return all({*each.voters, *each.outgoing} == {core.id} for each in configurations)


def restore_term(hard_state: HardState, last_term: Term) -> HardState:
    """Return the hard state to start with, repairing a stale term.

    After a crash between the two writes, the log's last term may exceed the stored term. No message
    was sent in that term, so it is adopted without a vote.
    """
    if hard_state.term < last_term:
        return HardState(last_term, NO_NODE, hard_state.commit)
    return hard_state
