"""Raft log replication: appends, acknowledgments, commits, heartbeats and snapshots.

Covers both the leader's and the follower's side. Entries are sent when the next Ready is collected,
not when they are proposed, so many proposals share one append per peer and one write.

Source: dissertation sections 3.5, 3.6.2, 5.3, 10.2.
"""

from __future__ import annotations

from neuro.raft import election, leader_actions, leadership_transfer, membership, quorum, read_index
from neuro.raft.member_state import Core, Role
from neuro.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
)
from neuro.raft.progress import Progress, ProgressState
from neuro.raft.types import NO_NODE, Entry, LogIndex, NodeId
from neuro.util.invariants import check


def flush(core: Core) -> None:
    """Send each peer the entries and commit index that flow control currently allows."""
    log = core.log
    last = log.last_index
    is_commit_due = core.commit_due_ms is not None and core.now >= core.commit_due_ms
    if is_commit_due:
        core.commit_due_ms = None
    commit = log.commit_index
    is_owed = False
    for peer, progress in core.progress.items():
        if (
            progress.state is ProgressState.REPLICATE
            and progress.next_index > last
            and progress.sent_commit >= commit
            and not progress.needs_empty_append
        ):
            continue
        _send_appends(core, peer, progress, last)
        if _needs_empty_append(core, progress, is_commit_due):
            _send_append(core, peer, progress, 0)
        is_owed = is_owed or (progress.is_streaming and progress.sent_commit < commit)
    if not is_owed:
        core.commit_due_ms = None


def on_tick(core: Core) -> None:
    """Send heartbeats if they are due, and retry snapshots that have timed out."""
    if core.now >= core.heartbeat_due_ms:
        leader_actions.start_round(core)
        timeout_ms = core.options.snapshot_timeout_ms
        for progress in core.progress.values():
            is_snapshot = progress.state is ProgressState.SNAPSHOT
            if is_snapshot and core.now - progress.snapshot_sent_ms > timeout_ms:
                progress.snapshot_index = 0
                progress.become_probe()


def choose_compaction_index(core: Core, entry_count_kept: int, catch_up_bytes_max: int) -> LogIndex:
    """Return the index up to which to compact the log, keeping entries for lagging peers.

    A peer that is further behind than these limits allow will need a snapshot.

    Args:
        entry_count_kept: Applied entries to always keep. Up to twice as many are kept for a lagging
            peer, counted from its match index or the snapshot it is being sent.
        catch_up_bytes_max: Bytes to keep for a lagging peer that is not being probed.
    """
    log = core.log
    base = log.store.base_index
    if core.snapshot is None:
        return base
    keep_from = log.applied_index - entry_count_kept
    floor = keep_from - entry_count_kept
    for progress in core.progress.values():
        held = max(progress.match_index, progress.snapshot_index)
        if not base <= held < keep_from:
            continue
        tail_bytes = log.store.size_bytes(held + 1, log.last_index)
        is_near = progress.state is not ProgressState.PROBE and tail_bytes <= catch_up_bytes_max
        if held >= floor or is_near:
            keep_from = held
    return max(base, min(keep_from, core.snapshot.index))


def on_append(core: Core, message: Append) -> None:
    """Handle AppendEntries on a follower: merge the entries, or reject them with a hint.

    An empty append that only carries the commit index gets no reply if that would repeat the last
    one. If the last reply was lost, the leader retries in its next round.

    Source: dissertation figure 3.1, AppendEntries; back-off by term, section 3.5.
    """
    follow_leader(core, message.sender)
    log = core.log
    if message.prev_index < log.commit_index:
        # A stale append: everything up to the commit index already matches the leader.
        _acknowledge(core, message.sender, log.commit_index, message.round)
        return
    if log.matches(message.prev_index, message.prev_term):
        last = log.merge(message.entries) or message.prev_index
        log.commit_to(min(message.commit, last))
        if message.entries or core.acknowledged != (core.term, last, message.round):
            _acknowledge(core, message.sender, last, message.round)
        return
    hint = log.store.last_with_term_at_most(message.prev_index, message.prev_term)
    core.send_after_persist(
        AppendReply(
            core.id,
            message.sender,
            core.term,
            match_index=0,
            round=message.round,
            rejected=True,
            rejected_index=message.prev_index,
            hint_index=hint,
            hint_term=log.store.term_at(hint) or 0,
        )
    )


def on_heartbeat(core: Core, message: Heartbeat) -> None:
    """Handle a heartbeat on a follower: reset the election timer, commit and reply."""
    follow_leader(core, message.sender)
    core.log.commit_to(message.commit)
    reply = HeartbeatReply(core.id, message.sender, core.term, message.round)
    if core.durable_term == core.term:
        # Do not wait for pending writes, or a slow disk would make this follower look dead.
        core.send(reply)
    else:
        core.send_after_persist(reply)


def on_install_snapshot(core: Core, message: InstallSnapshot) -> None:
    """Replace a follower's log with the leader's snapshot, unless the log already covers it.

    Source: dissertation figure 5.3.
    """
    follow_leader(core, message.sender)
    log, snapshot = core.log, message.snapshot
    if snapshot.index <= log.commit_index:
        _acknowledge(core, message.sender, log.commit_index, message.round)
        return
    if log.matches(snapshot.index, snapshot.term):
        log.commit_to(snapshot.index)
    else:
        log.install(snapshot)
        core.snapshot = snapshot
    _acknowledge(core, message.sender, snapshot.index, message.round)


def on_append_reply(core: Core, message: AppendReply) -> None:
    """Update a peer's progress from its append reply, and advance the commit index if possible."""
    progress = core.progress.get(message.sender)
    if core.role is not Role.LEADER or progress is None:
        return
    if message.rejected and progress.has_lost_log(message.round, message.hint_index):
        # The peer's disk was replaced, so it may have forgotten a vote in a later term.
        leadership_transfer.elect_without(core, message.sender)
        return
    # A rejection shows that the peer is alive, but not whom it follows, so it confirms no read.
    _record_contact(core, progress, 0 if message.rejected else message.round)
    if message.rejected:
        hint = core.log.store.last_with_term_at_most(message.hint_index, message.hint_term)
        progress.reject(message.rejected_index, hint)
    else:
        on_match(core, message.sender, progress, message.match_index)
    read_index.confirm(core)


def on_match(core: Core, peer: NodeId, progress: Progress, match: LogIndex) -> None:
    """Record that `peer` has persisted entries up to `match`; commit and promote if possible."""
    check(match <= core.log.last_index, "a follower acknowledges only what it was sent")
    has_advanced = progress.acknowledge(match)
    if has_advanced:
        progress.match_round = core.round
    is_log_enough = match + 1 >= core.log.first_index
    if progress.state is ProgressState.PROBE or (
        progress.state is ProgressState.SNAPSHOT and is_log_enough
    ):
        progress.become_replicate()
    elif progress.state is ProgressState.SNAPSHOT and match >= progress.snapshot_index:
        # The log was compacted past that snapshot meanwhile, so the peer needs a newer one.
        progress.become_probe()
    if has_advanced and match > core.log.commit_index:
        maybe_commit(core)
    if core.role is Role.LEADER:
        leadership_transfer.on_match(core, peer, progress)
        membership.promote_caught_up(core)


def on_heartbeat_reply(core: Core, message: HeartbeatReply) -> None:
    """Handle a heartbeat reply on the leader: mark the peer as active and confirm reads.

    The peer may be probed again. If it is behind, an empty append is scheduled, whose reply shows
    whether earlier appends were lost.
    """
    progress = core.progress.get(message.sender)
    if core.role is not Role.LEADER or progress is None:
        return
    _record_contact(core, progress, message.round)
    progress.is_probe_sent = False
    is_behind = progress.match_index < core.log.last_index
    if progress.is_snapshot_delivered or (progress.is_streaming and is_behind):
        progress.needs_empty_append = True
    read_index.confirm(core)


def follow_leader(core: Core, leader: NodeId) -> None:
    """Follow the sender of a leader's message in this term, and restart the election timer."""
    check(core.role is not Role.LEADER, "one leader a term")
    if core.role is not Role.FOLLOWER or core.leader != leader:
        check(core.leader in (NO_NODE, leader), "one leader a term")
        election.become_follower(core, core.term, leader)
    core.record_leader_contact()


def maybe_commit(core: Core) -> None:
    """Advance the commit index to what a quorum has, if that entry is of the current term.

    Committing entries of earlier terms by counting replicas is unsafe (figure 3.7).

    Source: dissertation section 3.6.2.
    """
    log = core.log
    if log.commit_index == log.store.last_index:
        return
    agreed = quorum.quorum_value(log.configuration, core.match_indexes(log.stable_index))
    if agreed > log.commit_index and log.store.term_at(agreed) == core.term:
        log.commit_to(agreed)
        read_index.release_waiting_reads(core)
        membership.on_commit(core)


def _send_appends(core: Core, peer: NodeId, progress: Progress, last: LogIndex) -> None:
    """Send a peer entries up to `last`, as far as its state and inflight window allow."""
    if progress.state is ProgressState.PROBE:
        if not progress.is_probe_sent:
            _send_append(core, peer, progress, last)
        return
    if progress.state is ProgressState.SNAPSHOT:
        if progress.needs_empty_append:
            _poll_snapshot_ack(core, peer, progress)
        return
    while progress.next_index <= last and not progress.is_paused:
        _send_append(core, peer, progress, last)


def _needs_empty_append(core: Core, progress: Progress, is_commit_due: bool) -> bool:
    """Whether to send the peer an empty append now. May schedule a delayed one instead.

    A new commit index can wait for the next append, which under load follows soon. Sending it
    separately would double the frames and follower wakeups per batch, from two to four.
    """
    if not progress.is_streaming:
        return False
    if progress.needs_empty_append:
        return True
    if progress.sent_commit >= core.log.commit_index:
        return False
    delay_ms = core.options.commit_delay_ms
    if is_commit_due or not delay_ms or progress.sent_commit < progress.prompt_index:
        return True
    if core.commit_due_ms is None:
        core.commit_due_ms = core.now + delay_ms
    return False


def _send_append(core: Core, peer: NodeId, progress: Progress, last: LogIndex) -> None:
    log = core.log
    prev_index = progress.next_index - 1
    prev_term = log.store.term_at(prev_index)
    if prev_term is None:
        _send_snapshot(core, peer, progress)
        return
    entries: tuple[Entry, ...] = ()
    if progress.next_index <= last:
        entries = log.store.entries(progress.next_index, last, core.options.append_bytes_max)
        size_bytes = log.store.size_bytes(entries[0].index, entries[-1].index)
        progress.record_sent(entries[-1].index, size_bytes)
    progress.is_probe_sent = progress.state is ProgressState.PROBE
    progress.needs_empty_append = False
    progress.sent_commit = log.commit_index
    core.send(
        Append(
            core.id, peer, core.term, prev_index, prev_term, entries, log.commit_index, core.round
        )
    )


def _send_snapshot(core: Core, peer: NodeId, progress: Progress) -> None:
    snapshot = core.snapshot
    check(snapshot is not None, "a compacted log has a snapshot")
    if snapshot is None:
        return
    check(snapshot.index >= core.log.store.base_index, "the snapshot reaches the log")
    progress.become_snapshot(snapshot.index, core.now)
    core.send(InstallSnapshot(core.id, peer, core.term, snapshot, core.round))


def _poll_snapshot_ack(core: Core, peer: NodeId, progress: Progress) -> None:
    """Send an empty append after a delivered snapshot. The peer acks it once that is durable."""
    progress.needs_empty_append = False
    index = progress.snapshot_index
    term = core.log.store.term_at(index)
    if term is not None:
        commit = core.log.commit_index
        core.send(Append(core.id, peer, core.term, index, term, (), commit, core.round))


def _acknowledge(core: Core, leader: NodeId, match: LogIndex, round_: int) -> None:
    core.acknowledged = (core.term, match, round_)
    core.send_after_persist(AppendReply(core.id, leader, core.term, match, round_))


def _record_contact(core: Core, progress: Progress, round_: int) -> None:
    progress.heard_ms = core.now
    progress.acked_round = max(progress.acked_round, round_)
