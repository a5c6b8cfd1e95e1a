"""Public API of the Raft core, like `RawNode` in etcd-io/raft.

The caller repeats the cycle step/tick/propose -> ready -> advance, and performs all I/O in the
order documented in `neuro.raft`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from neuro.native import LogStore
from neuro.raft import (
    dispatch,
    election,
    leadership_transfer,
    membership,
    message_validation,
    non_member_message_filter,
    proposals,
    replication,
)
from neuro.raft import read_index as reading
from neuro.raft.configuration import Change, Configuration
from neuro.raft.log import RaftLog
from neuro.raft.member_state import Core, PendingWrite, RandomSource, Role
from neuro.raft.messages import Message
from neuro.raft.options import Options
from neuro.raft.progress import PeerStatus, ProgressState
from neuro.raft.ready import Leadership, Ready
from neuro.raft.types import NO_NODE, HardState, LogIndex, NodeId, RequestId, SnapshotMeta, Term
from neuro.util.invariants import check

_LEADER_TICK_STEPS: Final = (
    election.check_quorum,
    leadership_transfer.resign_if_disk_stalled,
    leadership_transfer.on_tick,
    replication.on_tick,
    election.schedule_quorum_check,
    membership.promote_caught_up,
    membership.replace_voter,
)
"""Steps that a leader runs on each tick, for as long as it remains leader."""
EMPTY_BASE: Final = SnapshotMeta(0, 0, Configuration())
"""Initial log base of a member that joins an existing cluster."""


def bootstrap_snapshot(configuration: Configuration) -> SnapshotMeta:
    """Return the log base for the initial members of a new cluster: an empty snapshot at index 1.

    This gives the initial configuration a log position, so that later members receive it.
    """
    return SnapshotMeta(1, 1, configuration)


class Node:
    """One Raft member, driven by its caller. Times are monotonic integer milliseconds.

    `base` is the position after which the log starts, with the configuration at that position.
    Initial members start from `bootstrap_snapshot`. A member that joins later starts from
    `EMPTY_BASE` and is sent a snapshot.
    """

    def __init__(
        self,
        node_id: NodeId,
        base: SnapshotMeta,
        random: RandomSource,
        now: int,
        *,
        options: Options | None = None,
        store: LogStore | None = None,
        hard_state: HardState | None = None,
        snapshot: SnapshotMeta | None = None,
    ) -> None:
        """Create a member, or restore one from its durable state.

        Args:
            random: Seeded generator; the only source of randomness.
            store: Durable entries after `base`. The node takes ownership.
            hard_state: Last persisted term, vote and commit index.
            snapshot: Latest durable snapshot. The state machine must be in exactly that state.
        """
        check(node_id > 0, "node ids are positive")
        store = store or LogStore((), base.index, base.term)
        if snapshot is None and base.index:
            snapshot = base
        if snapshot is not None and store.term_at(snapshot.index) != snapshot.term:
            # The node crashed after installing the snapshot but before replacing the log.
            check(store.base_index < snapshot.index, "the snapshot reaches the log")
            store.reset(snapshot.index, snapshot.term)
            base = snapshot
        hard_state = hard_state or HardState()
        applied = snapshot.index if snapshot else 0
        log = RaftLog(store, base.configuration, max(hard_state.commit, applied), applied)
        hard_state = non_member_message_filter.restore_term(hard_state, log.last_term)
        self._core = Core(node_id, options or Options(), log, hard_state, snapshot, random, now)
        self._number = 0
        self._advanced = 0
        self._is_dirty = False
        self._leadership = Leadership(hard_state.term, NO_NODE, False)

    @property
    def id(self) -> NodeId:
        """This member's node ID."""
        return self._core.id

    @property
    def term(self) -> Term:
        """The current Raft term, which may not be durable yet."""
        return self._core.term

    @property
    def role(self) -> Role:
        """The current role: follower, pre-candidate, candidate or leader."""
        return self._core.role

    @property
    def leader(self) -> NodeId:
        """ID of the current term's leader, or 0 if unknown."""
        return self._core.leader

    @property
    def commit_index(self) -> LogIndex:
        """Highest log index known to be committed."""
        return self._core.log.commit_index

    @property
    def applied_index(self) -> LogIndex:
        """Highest log index handed to the caller for applying."""
        return self._core.log.applied_index

    @property
    def first_index(self) -> LogIndex:
        """Index of the first log entry that has not been compacted."""
        return self._core.log.first_index

    @property
    def last_index(self) -> LogIndex:
        """Index of the last log entry, whether or not it is durable."""
        return self._core.log.last_index

    @property
    def configuration(self) -> Configuration:
        """The active membership configuration, which may be uncommitted."""
        return self._core.log.configuration

    @property
    def is_change_pending(self) -> bool:
        """Whether a new membership change must wait.

        It must while the previous change is unfinished, and until the leader has committed an entry
        in its own term.
        """
        return membership.is_change_pending(self._core)

    def peers(self) -> tuple[PeerStatus, ...]:
        """Return each peer's replication status, sorted by ID. Empty unless this is the leader."""
        core = self._core
        if core.role is not Role.LEADER:
            return ()
        return tuple(
            PeerStatus(peer, progress.state, progress.match_index, core.now - progress.heard_ms)
            for peer, progress in sorted(core.progress.items())
        )

    @property
    def is_removed(self) -> bool:
        """Whether a peer has reported that this member was removed from the cluster."""
        return self._core.is_removed

    @property
    def is_installing(self) -> bool:
        """Whether a snapshot from the leader has been accepted but is not yet durable."""
        return self._core.is_installing

    def step(self, message: Message, now: int) -> str:
        """Process a message from a peer, unless `find_violation` rejects it.

        Returns:
            Why the message was dropped, for the log. Empty if it was valid.
        """
        self._set_time(now)
        violation = self.find_violation(message)
        if not violation:
            dispatch.dispatch(self._core, message)
        return violation

    def find_violation(self, message: Message) -> str:
        """Return how a peer's message violates the Raft protocol, or "" if it is valid."""
        return message_validation.find_violation(self._core, message)

    def accepts(self, message: Message) -> bool:
        """Whether `step` would process the message, given its sender, term and index.

        A message is ignored if its term or snapshot index is further ahead than any real cluster
        could get. Messages from non-members are ignored too, except for pre-votes and for a leader
        or candidate whose joining this member may have missed. See `non_members.is_accepted`.
        """
        return non_member_message_filter.is_accepted(self._core, message)

    def tick(self, now: int) -> None:
        """Run election, heartbeat and request timers. Call at or before `next_deadline_ms`."""
        self._set_time(now)
        core = self._core
        reading.expire_forwarded(core)
        proposals.expire_forwarded(core)
        if core.role is not Role.LEADER:
            election.on_tick(core)
            return
        for rule in _LEADER_TICK_STEPS:
            if core.role is Role.LEADER:
                rule(core)

    def next_deadline_ms(self) -> int:
        """Return the monotonic time at which `tick` must next be called."""
        core = self._core
        if core.role is Role.LEADER:
            if core.commit_due_ms is not None:
                return min(core.heartbeat_due_ms, core.commit_due_ms)
            return core.heartbeat_due_ms
        due_ms = core.election_deadline_ms
        if core.forwarded_reads:
            due_ms = min(due_ms, next(iter(core.forwarded_reads.values())))
        if core.forwarded_proposals:
            due_ms = min(due_ms, next(iter(core.forwarded_proposals.values())))
        return due_ms

    def propose(self, payloads: Sequence[bytes], now: int) -> RequestId:
        """Propose a batch of commands, and return the ID under which a Ready reports the result.

        See `proposals.propose` for errors.
        """
        self._set_time(now)
        return proposals.propose(self._core, payloads)

    def propose_change(self, changes: Sequence[Change], now: int) -> LogIndex:
        """Propose a membership change, and return the log index of its entry.

        See `membership.propose_change` for errors.
        """
        self._set_time(now)
        return membership.propose_change(self._core, changes)

    def read_index(self, now: int) -> RequestId:
        """Start a linearizable read, and return the ID under which a Ready reports its read index.

        See `read_index.request_read` for errors.
        """
        self._set_time(now)
        return reading.request_read(self._core)

    def transfer_leadership(self, target: NodeId, now: int) -> None:
        """Begin transferring leadership to `target`. See `leadership_transfer.start_transfer`."""
        self._set_time(now)
        leadership_transfer.start_transfer(self._core, target)

    def campaign(self, now: int) -> None:
        """Start an election now instead of waiting for the timeout. Does nothing on the leader."""
        self._set_time(now)
        if self._core.role is not Role.LEADER:
            self._core.election_deadline_ms = self._core.now
            election.on_tick(self._core)

    def allow_first_election(self) -> None:
        """Grant votes at once, instead of protecting a leader from before the start.

        Call this only if all initial members are known to be at the bootstrap position, so that
        there has been no such leader. It does nothing once this member has seen an election.
        """
        core = self._core
        if core.leader == NO_NODE and core.term <= 1:
            core.leader_heard_ms = core.now - core.options.election_timeout_ms_min

    def block_campaigns(self, *, is_blocked: bool) -> None:
        """Prevent this member from starting elections, even as sole voter, or allow it again."""
        self._core.is_campaign_blocked = is_blocked

    def report_members(self, regions: Mapping[NodeId, str], unhealthy: Iterable[NodeId]) -> None:
        """Report the known regions of the members, and which members must not replace a voter."""
        self._core.regions = {node: region for node, region in regions.items() if region}
        self._core.unhealthy = frozenset(unhealthy)

    def resign(self, now: int) -> None:
        """Step down if this is the leader, for example because its snapshot is unreadable."""
        self._set_time(now)
        if self._core.role is Role.LEADER:
            leadership_transfer.resign(self._core)

    def report_unreachable(self, peer: NodeId, now: int) -> None:
        """Report that messages to `peer` were lost, so replication falls back to probing."""
        self._set_time(now)
        progress = self._core.progress.get(peer)
        if progress is not None and progress.state is ProgressState.REPLICATE:
            progress.become_probe()

    def report_snapshots_sending(self, peers: Iterable[NodeId], now: int) -> None:
        """Report that snapshot transfers to `peers` are progressing, resetting their timeouts."""
        for peer in peers:
            progress = self._core.progress.get(peer)
            if progress is not None:
                progress.snapshot_sent_ms = now

    def report_snapshot_delivered(self, peer: NodeId, now: int) -> None:
        """Report that a snapshot reached `peer`, so the leader starts polling for its durability.

        Polling is needed because the acknowledgment may be lost, as may the snapshot if `peer`
        crashes.
        """
        self._set_time(now)
        progress = self._core.progress.get(peer)
        if progress is not None and progress.state is ProgressState.SNAPSHOT:
            progress.is_snapshot_delivered = True

    def report_snapshot_failed(self, peer: NodeId, now: int) -> None:
        """Report that a snapshot could not be sent to `peer`, so replication returns to probing."""
        self._set_time(now)
        progress = self._core.progress.get(peer)
        if progress is not None and progress.state is ProgressState.SNAPSHOT:
            progress.snapshot_index = 0
            progress.become_probe()
            progress.is_probe_sent = True

    def make_snapshot_meta(self, index: LogIndex) -> SnapshotMeta:
        """Return the metadata for a snapshot of the state machine at the applied `index`.

        The caller persists the snapshot, then calls `set_snapshot`, and later `compact`.
        """
        log = self._core.log
        check(not self.is_installing, "a snapshot is being installed")
        check(index <= log.applied_index, "only what was applied is in a snapshot")
        return SnapshotMeta(index, log.store.term_at(index) or 0, log.configuration_at(index))

    def set_snapshot(self, snapshot: SnapshotMeta) -> None:
        """Register a durable snapshot as the one to send to lagging peers, if it is newer."""
        held = self._core.snapshot
        if held is None or held.index < snapshot.index:
            self._core.snapshot = snapshot

    def compact(self, index: LogIndex) -> SnapshotMeta:
        """Discard log entries up to `index`, and return the new log base to restart from."""
        snapshot = self._core.snapshot
        check(snapshot is not None and index <= snapshot.index, "a snapshot covers it")
        log = self._core.log
        log.compact(index)
        base = log.store.base_index
        return SnapshotMeta(base, log.store.term_at(base) or 0, log.configuration_at(base))

    def count_last_applied(self, bytes_max: int) -> int:
        """Return how many of the log's most recently applied entries fit in `bytes_max`."""
        log = self._core.log
        return log.store.count_ending_at(log.applied_index, bytes_max)

    def suggest_compaction(self, entry_count_kept: int, catch_up_bytes_max: int) -> LogIndex:
        """Return the index up to which to compact the log, keeping entries for lagging peers.

        Args:
            entry_count_kept: Applied entries to always keep.
            catch_up_bytes_max: Most bytes to keep for a lagging peer. One that is further behind
                gets a snapshot instead.
        """
        return replication.choose_compaction_index(self._core, entry_count_kept, catch_up_bytes_max)

    def ready(self) -> Ready | None:
        """Return the effects accumulated since the last Ready, or None if there are none.

        May be called again before the previous Ready is advanced.
        """
        core = self._core
        if not self._is_dirty and not core.log.has_output():
            return None
        self._is_dirty = False
        if core.role is Role.LEADER:
            replication.flush(core)
        if core.is_round_due or core.reads_to_forward:
            reading.flush(core)
        return self._collect() if self._has_effects() else None

    def advance(self, number: int, now: int) -> None:
        """Report that the disk writes of each `Ready` numbered up to `number` are durable."""
        check(self._advanced <= number <= self._number, "Readies are advanced in order")
        self._advanced = number
        core = self._core
        if not core.writes or core.writes[0].number > number:
            # These Readies wrote nothing, so nothing new is durable.
            return
        self._set_time(now)
        core.log.end_write(number)
        while core.writes and core.writes[0].number <= number:
            write = core.writes.popleft()
            core.durable_term, core.durable_vote = write.term, write.vote
        if core.role is Role.CANDIDATE:
            election.count_durable_vote(core)
        elif core.role is Role.LEADER:
            replication.maybe_commit(core)

    def _set_time(self, now: int) -> None:
        core = self._core
        if now > core.now:
            core.now = now
        self._is_dirty = True

    def _has_effects(self) -> bool:
        core = self._core
        taken, known = core.taken_hard_state, self._leadership
        return bool(
            core.messages
            or core.messages_after_persist
            or core.reads
            or core.proposals
            or core.log.has_output()
            or core.term != taken.term
            or core.vote != taken.vote
            or core.log.commit_index != taken.commit
            or core.leader != known.leader
            or (core.role is Role.LEADER) != known.is_leader
        )

    def _collect(self) -> Ready:
        core = self._core
        log = core.log
        taken, hard_state = core.taken_hard_state, None
        must_sync = core.term != taken.term or core.vote != taken.vote
        if must_sync or log.commit_index != taken.commit:
            hard_state = core.taken_hard_state = core.hard_state()
        snapshot, log.snapshot = log.snapshot, None
        entries = log.next_unstable_entries()
        known, leadership = self._leadership, None
        is_leader = core.role is Role.LEADER
        if (core.term, core.leader, is_leader) != (known.term, known.leader, known.is_leader):
            leadership = self._leadership = Leadership(core.term, core.leader, is_leader)
        self._number += 1
        ready = Ready(
            self._number,
            leadership,
            hard_state,
            must_sync or bool(entries) or snapshot is not None,
            snapshot,
            entries,
            _drain(core.messages) if core.messages else (),
            _drain(core.messages_after_persist) if core.messages_after_persist else (),
            log.next_committed_entries(core.options.apply_bytes_max),
            _drain(core.reads) if core.reads else (),
            _drain(core.proposals) if core.proposals else (),
        )
        if ready.must_sync:
            log.begin_write(ready.number)
            core.writes.append(PendingWrite(ready.number, core.term, core.vote, core.now))
        return ready


def _drain[ItemT](outbox: list[ItemT]) -> tuple[ItemT, ...]:
    """Empty an outbox and return its items."""
    items = tuple(outbox)
    outbox.clear()
    return items
