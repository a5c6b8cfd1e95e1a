"""Raft proposals: appended by the leader, or forwarded to it at most once.

Nothing is retried here. A forwarded proposal without a reply has an unknown outcome, and only the
client's session can repeat it safely.

Source: dissertation sections 6.2 (routing requests to the leader) and 6.3.
"""

from __future__ import annotations

from collections.abc import Sequence

from neuro.native import ENTRY_OVERHEAD_BYTES
from neuro.raft import leader_actions
from neuro.raft.errors import Busy, Code, NotLeader, PayloadTooLarge, RaftError, Transferring
from neuro.raft.member_state import Core, Role
from neuro.raft.messages import Propose, ProposeReply
from neuro.raft.ready import ProposalState
from neuro.raft.types import NO_NODE, EntryKind, LogIndex, RequestId


def propose(core: Core, payloads: Sequence[bytes]) -> RequestId:
    """Append commands to the log, or forward them to the leader.

    Returns:
        The request ID under which a later Ready reports their log position.

    Raises:
        NotLeader: No leader is known.
        Busy, Transferring, PayloadTooLarge: Nothing was appended or forwarded.
    """
    if core.role is Role.LEADER:
        first = _append(core, payloads)
        request = core.new_request()
        core.proposals.append(ProposalState(request, Code.OK, core.term, first, core.id))
        return request
    if core.leader == NO_NODE:
        raise NotLeader("no leader is known", leader=NO_NODE)
    _count_bytes(core, payloads)
    if len(core.forwarded_proposals) >= core.options.forwards_pending_max:
        raise Busy(bound="forwards_pending_max", limit=core.options.forwards_pending_max)
    request = core.new_request()
    core.forwarded_proposals[request] = core.now + core.options.election_timeout_ms_max
    core.send(Propose(core.id, core.leader, core.term, request, tuple(payloads)))
    return request


def on_propose(core: Core, message: Propose) -> None:
    """Append a proposal forwarded by a follower, and reply with its position or an error.

    It is never forwarded again, which could loop while nodes disagree about the leader.
    """
    code, first = Code.OK, 0
    if core.role is not Role.LEADER:
        code = Code.NOT_LEADER
    else:
        try:
            first = _append(core, message.payloads)
        except RaftError as error:
            code = error.wire
        else:
            core.record_waiting_client(message.sender, core.log.last_index)
    core.send(
        ProposeReply(
            core.id, message.sender, core.term, message.request, code, core.term, first, core.leader
        )
    )


def on_propose_reply(core: Core, message: ProposeReply) -> None:
    """Report the leader's reply to a forwarded proposal, unless the request has timed out."""
    if core.forwarded_proposals.pop(message.request, None) is None:
        return
    core.proposals.append(
        ProposalState(
            message.request, message.code, message.entry_term, message.first_index, message.leader
        )
    )


def expire_forwarded(core: Core) -> None:
    """Report forwarded proposals that have timed out as `UNKNOWN_OUTCOME`, oldest first."""
    while core.forwarded_proposals:
        request, deadline_ms = next(iter(core.forwarded_proposals.items()))
        if deadline_ms > core.now:
            return
        del core.forwarded_proposals[request]
        core.proposals.append(ProposalState(request, Code.UNKNOWN_OUTCOME))


def _append(core: Core, payloads: Sequence[bytes]) -> LogIndex:
    if core.transfer_target != NO_NODE:
        raise Transferring(target=core.transfer_target)
    new_bytes = _count_bytes(core, payloads) + ENTRY_OVERHEAD_BYTES * len(payloads)
    tail_bytes = core.log.uncommitted_size_bytes()
    limit = core.options.uncommitted_bytes_max
    if tail_bytes and tail_bytes + new_bytes > limit:
        raise Busy(bound="uncommitted_bytes_max", limit=limit)
    return leader_actions.append_as_leader(core, EntryKind.COMMAND, payloads)


def _count_bytes(core: Core, payloads: Sequence[bytes]) -> int:
    """Return the total payload size. Raise `PayloadTooLarge` if one exceeds the entry limit."""
    limit, total = core.options.entry_bytes_max, 0
    for payload in payloads:
        size_bytes = len(payload)
        if size_bytes > limit:
            raise PayloadTooLarge(size_bytes=size_bytes, bytes_max=limit)
        total += size_bytes
    return total
