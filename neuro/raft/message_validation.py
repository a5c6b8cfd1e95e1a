"""Validation of a peer's message against local state, before the message has any effect.

The transport's codec guarantees types and ranges. This module rejects well-formed messages that no
correct member could have sent, so that the core's assertions guard only its own invariants. The
simulator fails if a message of a correct member is rejected.

This is not Byzantine fault tolerance: a false message that is consistent with local state is
accepted, and can stall the cluster or lose recent writes.
"""

from __future__ import annotations

from typing import Final

from neuro.raft import messages as m
from neuro.raft.configuration import MEMBER_COUNT_MAX, Configuration
from neuro.raft.member_state import Core, Role
from neuro.raft.non_member_message_filter import TERM_MAX
from neuro.raft.types import NO_NODE, EntryKind

INDEX_MAX: Final = 1 << 62
"""No log gets this long. Indexes have 63 bits on the wire and on disk."""
NODE_ID_MAX: Final = (1 << 63) - 1
MISSING_COMMIT: Final = "commits an entry that is not in the log"
"""From a correct leader, this means that the receiver has lost entries that it acknowledged."""


def find_violation(core: Core, message: m.Message) -> str:
    """Return why the message must be dropped, or an empty string if it is valid."""
    if message.to != core.id or message.sender == core.id:
        return "not addressed from another node to this node"
    if message.term >= TERM_MAX:
        return "term is out of range"
    if isinstance(message, m.ReadRequest):
        return "" if message.requests else "read request is empty"
    if message.term < core.term:
        # Only the term of a stale message is used.
        return ""
    if isinstance(message, m.LEADER_MESSAGES):
        return _check_leader_message(core, message)
    if isinstance(message, (m.AppendReply, m.HeartbeatReply)):
        return _check_acknowledgment(core, message)
    return ""


def _check_acknowledgment(core: Core, message: m.AppendReply | m.HeartbeatReply) -> str:
    if core.role is not Role.LEADER or message.term != core.term:
        return ""
    if message.round > core.round:
        # It would confirm every future read without a reply from this peer.
        return "acknowledges a heartbeat round that has not started"
    if isinstance(message, m.AppendReply) and message.match_index > core.log.last_index:
        return "acknowledges entries beyond the end of the log"
    return ""


def _check_leader_message(core: Core, message: m.Message) -> str:
    if message.term == core.term and core.leader not in (NO_NODE, message.sender):
        return "another node is the leader of this term"
    if isinstance(message, m.Append):
        return _check_append(message)
    if isinstance(message, m.InstallSnapshot):
        return _check_snapshot(core, message)
    if isinstance(message, m.Heartbeat) and message.commit > core.log.commit_index:
        return "" if core.log.matches(message.commit, message.term) else MISSING_COMMIT
    return ""


def _check_append(message: m.Append) -> str:
    # A `prev_term` above the leader's term matches no entry, so the core rejects it as usual.
    index, term = message.prev_index, min(message.prev_term, message.term)
    for entry in message.entries:
        index += 1
        if entry.index != index or entry.term < term:
            return "entries are out of order"
        term = entry.term
        if entry.kind is EntryKind.CONFIGURATION and not _is_valid_encoding(entry.data):
            return "configuration is invalid"
    return "entry term is higher than the leader's term" if term > message.term else ""


def _check_snapshot(core: Core, message: m.InstallSnapshot) -> str:
    snapshot, log = message.snapshot, core.log
    if snapshot.index >= INDEX_MAX:
        return "snapshot index is out of range"
    if snapshot.term > message.term:
        return "snapshot term is higher than the leader's term"
    if snapshot.index <= log.commit_index:
        return ""
    if snapshot.term < (log.store.term_at(log.commit_index) or 0):
        return "snapshot term is lower than the term of a committed entry"
    return "" if _is_valid(snapshot.configuration) else "configuration is invalid"


def _is_valid_encoding(data: bytes) -> bool:
    try:
        return _is_valid(Configuration.from_bytes(data))
    except ValueError:
        return False


def _is_valid(configuration: Configuration) -> bool:
    """Whether a sequence of membership changes can produce this configuration."""
    voters, outgoing = set(configuration.voters), set(configuration.outgoing)
    demoted = set(configuration.learners_next)
    # A node is in at most one of these four sets, and only once.
    current = (*configuration.voters, *configuration.learners, *configuration.learners_next)
    nodes = (*current, *configuration.removed)
    return (
        len(set(nodes)) == len(nodes)
        and all(0 < node <= NODE_ID_MAX for node in (*nodes, *outgoing))
        and len(outgoing) == len(configuration.outgoing)
        and len(current) <= MEMBER_COUNT_MAX
        and bool(voters)
        and demoted <= outgoing
        and outgoing.isdisjoint(configuration.learners)
        and set(configuration.promotable) <= demoted.union(configuration.learners)
    )
