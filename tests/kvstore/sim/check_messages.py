"""Read-only invariant checks of sent messages: promises are durable and recipients are valid."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.raft import Message, Ready
from neuro.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    PreVote,
    PreVoteReply,
    Propose,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from tests.kvstore.sim.global_state import GlobalState, Violation, has_quorum, require

if TYPE_CHECKING:
    from tests.kvstore.sim.shell import Shell

_PROMISES: Final = frozenset(
    (
        VoteReply,
        AppendReply,
        HeartbeatReply,
        RequestVote,
        Append,
        Heartbeat,
        InstallSnapshot,
        TimeoutNow,
    )
)

_REQUESTS = (PreVote, RequestVote, Append, Heartbeat, InstallSnapshot)
_REPLIES = (PreVoteReply, VoteReply, AppendReply)


def record_request(ledger: GlobalState, process: Shell, message: Message) -> None:
    """Record an incoming request of an older term, which must get a reply."""
    node = process.node
    if node is not None and message.term < node._core.term and isinstance(message, _REQUESTS):
        ledger.behind[process.id] = message.sender


def record_replies(ledger: GlobalState, process: Shell, ready: Ready) -> None:
    """Record the replies in a Ready, including those that wait for a disk sync."""
    sender = ledger.behind.get(process.id)
    for message in (*ready.messages, *ready.messages_after_persist):
        if message.to == sender and isinstance(message, _REPLIES):
            del ledger.behind[process.id]
            return


def check_replied(ledger: GlobalState, process: Shell) -> None:
    """Check at the end of an event that every stale request got a reply."""
    sender = ledger.behind.get(process.id)
    require(
        sender is None,
        "stale_term_gets_reply",
        "{} does not tell {} of a newer term",
        process.id,
        sender,
    )


def check_sent(ledger: GlobalState, process: Shell, message: Message) -> None:
    """Check an outgoing message."""
    kind = type(message)
    if kind is Heartbeat or kind is HeartbeatReply:
        pass
    elif isinstance(message, Append):
        _check_append(process, message)
    elif isinstance(message, AppendReply):
        _check_acknowledgement(process, message)
    elif isinstance(message, VoteReply):
        if message.granted:
            _check_vote(ledger, process, message.term, message.to)
            _check_restriction(ledger, process, message)
            _check_stickiness(ledger, process, message)
    elif isinstance(message, RequestVote):
        _check_vote(ledger, process, message.term, process.id)
        _check_pre_vote(ledger, process, message)
        position = (message.last_term, message.last_index)
        ledger.candidates[process.id, message.term] = position
    elif isinstance(message, PreVoteReply):
        if message.granted:
            voters = ledger.pre_votes.setdefault((message.to, message.term), set())
            voters.add(process.id)
            _check_stickiness(ledger, process, message)
    else:
        _check_addressee(process, message)
    if kind in _PROMISES:
        image, term = process.disk.image, message.term
        if image.hard_state.term < term and (not image.entries or image.entries[-1].term < term):
            raise Violation("durable_term", f"{process.id} sends {message} of no durable term")
        if ledger.promised_term.get(process.id, 0) < term:
            ledger.promised_term[process.id] = term


def _check_vote(ledger: GlobalState, process: Shell, term: int, candidate: int) -> None:
    hard_state = process.disk.image.hard_state
    require(
        hard_state.term > term or (hard_state.term, hard_state.vote) == (term, candidate),
        "durable_vote",
        "{} votes for {} in {}, disk has {}",
        process.id,
        candidate,
        term,
        hard_state,
    )
    earlier = ledger.votes.setdefault((process.id, term), candidate)
    require(
        earlier == candidate,
        "single_vote",
        "{} voted for {} and {} in {}",
        process.id,
        earlier,
        candidate,
        term,
    )


def _check_restriction(ledger: GlobalState, process: Shell, message: VoteReply) -> None:
    node = process.node
    assert node is not None
    log = node._core.log
    candidate = ledger.candidates.get((message.to, message.term))
    if candidate is None or log.last_term >= message.term:
        return
    require(
        candidate >= (log.last_term, log.last_index),
        "election_restriction",
        f"{process.id} votes for {message.to} whose log ends at {candidate}",
    )


def _check_stickiness(
    ledger: GlobalState, process: Shell, message: VoteReply | PreVoteReply
) -> None:
    kind = RequestVote if isinstance(message, VoteReply) else PreVote
    key = (process.id, message.to, message.term, kind)
    require(
        not ledger.requested_while_fresh.get(key, False),
        "leader_stickiness",
        f"{process.id} votes for {message.to}, it had just heard a leader",
    )


def _check_pre_vote(ledger: GlobalState, process: Shell, message: RequestVote) -> None:
    node = process.node
    assert node is not None
    if message.transfer or not process.options.pre_vote or node.term != message.term:
        return
    granted = ledger.pre_votes.get((process.id, message.term), set()) | {process.id}
    # New entries may have grown the configuration since, but never during a campaign.
    require(
        has_quorum(node.configuration, granted),
        "pre_vote_won",
        f"{process.id} campaigns in {message.term}, with pre-votes from {sorted(granted)}",
    )


def _check_acknowledgement(process: Shell, message: AppendReply) -> None:
    node = process.node
    assert node is not None
    if message.rejected or message.match_index == 0 or node.term != message.term:
        return
    term = node._core.log.store.term_at(message.match_index)
    require(
        term is None or process.disk.image.holds(message.match_index, term),
        "durable_acknowledgement",
        "{} acknowledges {}, not on its disk",
        process.id,
        message.match_index,
    )


def _check_append(process: Shell, message: Append) -> None:
    if len(message.entries) > 1:
        size = sum([entry.size_bytes for entry in message.entries])
        limit = process.options.append_bytes_max
        require(size <= limit, "append_bounded", "{} > {}", size, limit)
    _check_member(process, message)


def _check_member(process: Shell, message: Message) -> None:
    node = process.node
    assert node is not None
    if message.to not in node.configuration.members():
        raise Violation("sends_to_members", f"{process.id} sends entries to {message.to}")


def _check_addressee(process: Shell, message: Message) -> None:
    node = process.node
    assert node is not None
    if isinstance(message, TimeoutNow):
        require(
            node.configuration.is_voter(message.to),
            "transfer_to_eligible",
            f"{process.id} hands over to {message.to}",
        )
    elif isinstance(message, Propose):
        require(
            message.request in node._core.forwarded_proposals,
            "forwarded_once",
            f"{process.id} passes on request {message.request}",
        )
