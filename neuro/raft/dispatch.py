"""Applies Raft's term rules to each incoming message, then calls its handler.

Source: dissertation figure 3.1, "Rules for Servers, All Servers"; 4.2.3; 9.6.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from neuro.raft import (
    election,
    leadership_transfer,
    non_member_message_filter,
    proposals,
    read_index,
    replication,
)
from neuro.raft import messages as m
from neuro.raft.member_state import Core
from neuro.raft.types import NO_NODE

_HANDLERS: Final[dict[type[m.Message], Callable[[Core, Any], None]]] = {
    m.Append: replication.on_append,
    m.AppendReply: replication.on_append_reply,
    m.Heartbeat: replication.on_heartbeat,
    m.HeartbeatReply: replication.on_heartbeat_reply,
    m.InstallSnapshot: replication.on_install_snapshot,
    m.PreVote: election.on_pre_vote,
    m.PreVoteReply: election.on_pre_vote_reply,
    m.RequestVote: election.on_request_vote,
    m.VoteReply: election.on_vote_reply,
    m.TimeoutNow: leadership_transfer.on_timeout_now,
    m.Propose: proposals.on_propose,
    m.ProposeReply: proposals.on_propose_reply,
    m.ReadRequest: read_index.on_read_request,
    m.ReadReply: read_index.on_read_reply,
}
_ANY_TERM: Final = (m.Propose, m.ProposeReply, m.ReadRequest, m.ReadReply)
"""Forwarded client requests and their replies. They are valid in any term and never change it."""


def dispatch(core: Core, message: m.Message) -> None:
    """Process a message: check its sender and term, then call the handler for its type."""
    if not non_member_message_filter.is_accepted(core, message):
        if message.term < core.term:
            # The sender may be a deposed leader that still has followers, so send it the term.
            _reject_lower_term(core, message)
        return
    if message.term != core.term and not isinstance(message, _ANY_TERM):
        if message.term < core.term:
            _reject_lower_term(core, message)
            return
        if not _handle_higher_term(core, message):
            return
    _HANDLERS[type(message)](core, message)


def _handle_higher_term(core: Core, message: m.Message) -> bool:
    """Step down to a higher term if the message requires it. Return False to drop the message."""
    if isinstance(message, m.PreVote):
        return True
    if isinstance(message, m.PreVoteReply) and message.granted:
        return True
    if isinstance(message, m.RequestVote) and not message.transfer and core.has_fresh_leader():
        return False
    leader = message.sender if isinstance(message, m.LEADER_MESSAGES) else NO_NODE
    election.become_follower(core, message.term, leader)
    return True


def _reject_lower_term(core: Core, message: m.Message) -> None:
    """Send the current term to a stale candidate or leader, and drop other stale messages.

    Otherwise a candidate with a longer log but a lower term would campaign forever, and a deposed
    leader would not step down until its next quorum check.
    """
    if isinstance(message, m.PreVote):
        is_removed = election.is_removal_committed(core, message.sender)
        core.send_after_persist(
            m.PreVoteReply(core.id, message.sender, core.term, False, is_removed)
        )
    elif isinstance(message, m.RequestVote):
        core.send_after_persist(m.VoteReply(core.id, message.sender, core.term, False))
    elif isinstance(message, m.LEADER_MESSAGES):
        core.send_after_persist(
            m.AppendReply(core.id, message.sender, core.term, 0, 0, rejected=True)
        )
