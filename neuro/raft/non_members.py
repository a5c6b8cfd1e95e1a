"""Whom a member listens to: its group, and others only where it may have missed their joining.

Owns that judgement. Never changes anything. A member that was away can be behind the group's
membership, so a leader or candidate that it has never heard of may be right, and a group whose
members were replaced could not go on without being heard (dissertation section 4.1). But nobody is
made a member without a majority of those before, so whoever belongs to each majority has missed
nothing, least of all a member that is alone; and who hears a leader learns of others from it.
"""

from __future__ import annotations

from typing import Final

from neuro.raft import messages as m
from neuro.raft.configuration import Configuration, IdSet
from neuro.raft.core import Core
from neuro.raft.quorum import majority_count
from neuro.raft.types import NOBODY, HardState, NodeId, Term

TERM_JUMP_MAX: Final = 1 << 33
"""More elections than a group has in its life: a message that is further ahead is a lie."""
TERM_MAX: Final = 1 << 62
"""No group gets there. Terms have 63 bits on the way to disks and peers."""
TERM_EPOCH: Final = 1 << 32
INDEX_JUMP_MAX: Final = 1 << 48
"""More entries than a member can miss."""
_FOR_MEMBERS: Final = (
    *(m.PreVoteReply, m.VoteReply, m.AppendReply, m.HeartbeatReply),
    *(m.Propose, m.ReadRequest),
)


def is_heeded(core: Core, message: m.Message) -> bool:
    """False for what must not have any effect here."""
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
        # It changes nothing, and the answer tells a removed member that it is one.
        return True
    if isinstance(message, _FOR_MEMBERS):
        return False
    settled = core.log.configuration_at(core.log.commit_index)
    if sender in settled.removed and sender not in settled.members():
        return False  # an id never comes back, so no joining of it was missed
    return not core.has_fresh_leader() and not _has_missed_nothing(core)


def _has_missed_nothing(core: Core) -> bool:
    """True when no change of members can be committed without this one."""
    log = core.log
    return _is_needed(log.configuration, core.id) and _is_needed(
        log.configuration_at(log.commit_index), core.id
    )


def _is_needed(configuration: Configuration, node: NodeId) -> bool:
    return any(
        _is_in_each_majority(half, node) for half in (configuration.voters, configuration.outgoing)
    )


def _is_in_each_majority(voters: IdSet, node: NodeId) -> bool:
    return node in voters and len(voters) - 1 < majority_count(len(voters))


def restore_term(hard_state: HardState, last_term: Term) -> HardState:
    """The hard state to start with.

    The log may be ahead of it: the crash came between the two, and nothing was said in that term.
    A term that no election has led to is not gone on from, either.

    Earlier versions believed any term that anybody sent, and then could neither go on nor start.
    The votes of the false term were given to nobody. Those before it are kept by beginning an epoch
    that is above all terms that were in use.
    """
    if hard_state.term >= TERM_MAX:
        return HardState((last_term // TERM_EPOCH + 1) * TERM_EPOCH, NOBODY, hard_state.commit)
    if hard_state.term < last_term:
        return HardState(last_term, NOBODY, hard_state.commit)
    return hard_state
