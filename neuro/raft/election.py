"""Raft leader election, with PreVote, CheckQuorum and leader stickiness.

All changes of role, term and vote happen here. A pre-candidate first checks whether it could win,
without incrementing its term, so a member that returns from a partition does not depose the leader.
A member that heard from a leader within the minimum election timeout ignores vote requests, except
during a leadership transfer. A leader that has not heard from a quorum for that long steps down.

Source: dissertation sections 3.4, 3.6.1, 4.2.3, 6.2, 9.6.
"""

from __future__ import annotations

from neuro.raft import leader_actions, quorum, read_index
from neuro.raft.member_state import Core, Role
from neuro.raft.messages import PreVote, PreVoteReply, RequestVote, VoteReply
from neuro.raft.progress import Inflight, Progress
from neuro.raft.quorum import VoteResult
from neuro.raft.types import NO_NODE, EntryKind, NodeId, Term
from neuro.util.invariants import check


def become_follower(core: Core, term: Term, leader: NodeId) -> None:
    """Become a follower of `leader` (0 if unknown) in `term`. A new term clears the vote."""
    check(term >= core.term, "terms never go back")
    if term > core.term:
        core.term = term
        core.vote = NO_NODE
    if core.role is Role.LEADER:
        _leave_leadership(core)
    if leader != core.leader:
        read_index.fail_forwarded(core)
    core.role = Role.FOLLOWER
    core.leader = leader
    core.votes.clear()
    core.reset_election_deadline()


def start_pre_vote(core: Core) -> None:
    """Become a pre-candidate and request pre-votes, without changing the term or vote.

    Source: dissertation section 9.6.
    """
    read_index.fail_forwarded(core)
    core.role = Role.PRE_CANDIDATE
    core.leader = NO_NODE
    core.votes = {core.id: True}
    core.reset_election_deadline()
    _request_pre_votes(core)
    _count_pre_votes(core)


def start_election(core: Core, is_transfer: bool) -> None:
    """Become a candidate in the next term and request votes.

    The member's own vote counts only once it is durable.

    Source: dissertation section 3.4; `is_transfer` 3.10.
    """
    read_index.fail_forwarded(core)
    core.term += 1
    core.vote = core.id
    core.role = Role.CANDIDATE
    core.leader = NO_NODE
    core.votes = {}
    core.reset_election_deadline()
    log = core.log
    for peer in _other_voters(core):
        core.send_after_persist(
            RequestVote(core.id, peer, core.term, log.last_index, log.last_term, is_transfer)
        )


def count_durable_vote(core: Core) -> None:
    """Count a candidate's vote for itself, if that vote has become durable."""
    if core.role is Role.CANDIDATE and (core.durable_term, core.durable_vote) == (
        core.term,
        core.id,
    ):
        core.votes[core.id] = True
        _count_votes(core)


def on_pre_vote(core: Core, message: PreVote) -> None:
    """Reply to a pre-vote request with whether this member would grant its vote.

    Source: dissertation section 9.6.
    """
    granted = (
        message.term > core.term
        and not core.has_fresh_leader()
        and core.log.is_up_to_date(message.last_index, message.last_term)
    )
    is_removed = is_removal_committed(core, message.sender)
    term = message.term if granted else core.term
    core.send_after_persist(PreVoteReply(core.id, message.sender, term, granted, is_removed))


def is_removal_committed(core: Core, node: NodeId) -> bool:
    """Whether the node's removal from the cluster is committed and complete."""
    log = core.log
    configuration = log.configuration
    return (
        log.configuration_index <= log.commit_index
        and node in configuration.removed
        and node not in configuration.members()
    )


def on_pre_vote_reply(core: Core, message: PreVoteReply) -> None:
    """Count a pre-vote reply, and start the election once a quorum has granted its pre-vote.

    The reply may also report that this member was removed from the cluster, which is recorded.
    """
    # A member that has a leader has requested no pre-vote, so it ignores a removal notice.
    if message.removed and core.leader == NO_NODE:
        core.is_removed = True
    if core.role is not Role.PRE_CANDIDATE:
        return
    if message.granted and message.term != core.term + 1:
        return
    core.votes.setdefault(message.sender, message.granted)
    _count_pre_votes(core)


def on_request_vote(core: Core, message: RequestVote) -> None:
    """Handle a vote request. Grant at most one vote per term, and only to an up-to-date log.

    Source: dissertation sections 3.4 and 3.6.1.
    """
    is_free = core.vote == message.sender or (core.vote == NO_NODE and core.leader == NO_NODE)
    # Check stickiness here as well as in `dispatch`: this member may have learned the term from
    # another node, while it still hears from a working leader.
    may_vote = message.transfer or not core.has_fresh_leader()
    is_up_to_date = core.log.is_up_to_date(message.last_index, message.last_term)
    granted = is_free and may_vote and is_up_to_date
    if granted:
        core.vote = message.sender
        core.reset_election_deadline()
        if message.transfer:
            # Keep other candidates from interrupting the leadership transfer.
            core.leader_heard_ms = core.now
    core.send_after_persist(VoteReply(core.id, message.sender, core.term, granted))


def on_vote_reply(core: Core, message: VoteReply) -> None:
    """Count a vote reply, and become leader or follower if that decides the election."""
    if core.role is not Role.CANDIDATE:
        return
    core.votes.setdefault(message.sender, message.granted)
    _count_votes(core)


def on_tick(core: Core) -> None:
    """Start a campaign if the election timeout has elapsed.

    A member that cannot campaign still sends pre-votes, without counting the replies, because a
    reply may report that it was removed.
    """
    if core.now < core.election_deadline_ms:
        return
    if not core.may_campaign():
        core.leader = NO_NODE
        read_index.fail_forwarded(core)
        core.reset_election_deadline()
        if not core.is_removed:
            _request_pre_votes(core)
    elif core.options.pre_vote:
        start_pre_vote(core)
    else:
        start_election(core, is_transfer=False)


def check_quorum(core: Core) -> None:
    """Step down if a quorum has not been heard from within the minimum election timeout.

    Source: dissertation section 6.2.
    """
    if core.now > _find_quorum_deadline_ms(core):
        become_follower(core, core.term, NO_NODE)


def schedule_quorum_check(core: Core) -> None:
    """Advance the next heartbeat if necessary, so that its interval does not delay a step-down."""
    if core.now <= (deadline_ms := _find_quorum_deadline_ms(core)) < core.heartbeat_due_ms:
        core.heartbeat_due_ms = deadline_ms + 1


def _find_quorum_deadline_ms(core: Core) -> int:
    silent_since = quorum.quorum_value(core.log.configuration, core.heard_times())
    return silent_since + core.options.election_timeout_ms_min


def _request_pre_votes(core: Core) -> None:
    log = core.log
    for peer in _other_voters(core):
        core.send_after_persist(
            PreVote(core.id, peer, core.term + 1, log.last_index, log.last_term)
        )


def _count_pre_votes(core: Core) -> None:
    tally = quorum.tally_votes(core.log.configuration, core.votes)
    if tally is VoteResult.WON:
        start_election(core, is_transfer=False)
    elif tally is VoteResult.LOST:
        become_follower(core, core.term, NO_NODE)


def _count_votes(core: Core) -> None:
    tally = quorum.tally_votes(core.log.configuration, core.votes)
    if tally is VoteResult.WON:
        _become_leader(core)
    elif tally is VoteResult.LOST:
        become_follower(core, core.term, NO_NODE)


def _become_leader(core: Core) -> None:
    """Become leader and append a no-op entry, which allows entries of earlier terms to commit.

    Source: dissertation sections 3.6.2 and 6.4 step 1.
    """
    check(core.role is Role.CANDIDATE, "only a candidate wins")
    core.role = Role.LEADER
    core.leader = core.id
    core.votes.clear()
    core.became_leader_ms = core.now
    core.heartbeat_due_ms = core.now
    core.commit_due_ms = None
    core.transfer_target = NO_NODE
    core.progress.clear()
    sync_progress(core)
    core.term_start_index = core.log.last_index + 1
    leader_actions.append_as_leader(core, EntryKind.NO_OP, (b"",))


def sync_progress(core: Core) -> None:
    """Add and remove the leader's progress trackers to match the active configuration."""
    options = core.options
    known = core.progress
    core.progress = {}
    for peer in core.log.configuration.members():
        if peer == core.id:
            continue
        if peer not in known:
            window = Inflight(options.inflight_count_max, options.inflight_bytes_max)
            known[peer] = Progress(core.log.last_index + 1, window, core.now)
        core.progress[peer] = known[peer]


def _leave_leadership(core: Core) -> None:
    core.progress.clear()
    core.is_round_due = False
    core.transfer_target = NO_NODE
    read_index.fail_pending(core)


def _other_voters(core: Core) -> tuple[NodeId, ...]:
    configuration = core.log.configuration
    voters = {*configuration.voters, *configuration.outgoing} - {core.id}
    return tuple(sorted(voters))
