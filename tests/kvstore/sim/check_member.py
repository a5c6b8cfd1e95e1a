"""Read-only invariant checks of one member after an event: indexes, terms, leadership, commits."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.raft import NO_NODE, Role
from neuro.raft.log import RaftLog
from neuro.raft.member_state import Core
from neuro.raft.messages import Append, InstallSnapshot
from tests.kvstore.sim.check_log import check_configuration
from tests.kvstore.sim.global_state import GlobalState, MemberView, Violation, has_quorum, require

if TYPE_CHECKING:
    from tests.kvstore.sim.shell import Shell

STABLE_AFTER_MS: Final = 1_500
"""A leader that has led a healed cluster this long, more than the longest election timeout, must
stay.
"""

HEALED_LOSS_COUNT_MAX: Final = 5
"""Stale leaders that meet the new one, and members whose term ran ahead, count here."""


def check_member(ledger: GlobalState, process: Shell) -> None:
    """Check all observable state of one member.

    Most events change none of the compared values, and then the checks are skipped.
    """
    node = process.node
    assert node is not None
    core = node._core
    log = core.log
    view = ledger.views[process.id]
    handled = process.handled
    has_merged = isinstance(handled, Append) and bool(handled.entries)
    if (
        has_merged
        or log.commit_index != view.commit
        or log.applied_index != view.applied_index
        or log.stable_index != view.stable_index
        or log.store.last_index != view.tail_index
        or log.configuration_index != view.configuration_index
        or core.term != view.term
        or core.role is not view.role
        or log.configuration is not view.configuration
    ):
        _check_change(ledger, process, core, view, has_merged=has_merged)
        view.stable_index, view.applied_index = log.stable_index, log.applied_index
        view.configuration_index = log.configuration_index
    elif core.role is Role.LEADER:
        _check_leader(process, core, view)


def _check_change(
    ledger: GlobalState, process: Shell, core: Core, view: MemberView, *, has_merged: bool
) -> None:
    """Check a change of an index watermark, the term, the role or the configuration."""
    log = core.log
    require(core.term >= view.term, "term_monotonic", "a term went back")
    view.term = core.term
    commit = log.commit_index
    if commit != view.commit:
        require(commit > view.commit, "commit_monotonic", "{} went back", process.id)
        _check_commit(ledger, process, view.commit, commit)
        view.commit = commit
    last, stable, applied = log.last_index, log.stable_index, log.applied_index
    if not (applied <= commit <= last and stable <= last and (applied <= stable or not stable)):
        raise Violation("watermark_order", f"{process.id}: {applied} {stable} {commit} {last}")
    if last < view.tail_index and not isinstance(process.handled, (Append, InstallSnapshot)):
        raise Violation("log_shrinks_by_conflict", f"{process.id} forgets its log's tail")
    view.tail_index = last
    if core.role is Role.LEADER:
        if view.led_term != core.term:
            _check_election(ledger, process, view)
        _check_leader(process, core, view)
    elif view.role is Role.LEADER:
        _check_loss(ledger, process, view)
    view.role = core.role
    if view.configuration is not log.configuration:
        check_configuration(ledger, process, log)
        for peer in set(log.configuration.members()).difference(view.configuration.members()):
            # A new member gets the same grace period as all members at the start of a term.
            ledger.heard[process.id, peer] = process.local_now
        view.configuration = log.configuration
    elif log.configuration_index > last or has_merged:
        # It may have replaced the entry that the configuration came from.
        check_configuration(ledger, process, log)


def check_ticked(ledger: GlobalState, process: Shell) -> None:
    """Check after a tick that a leader has a responsive quorum and disk."""
    node = process.node
    if node is None or not process.is_leader:
        return
    now = process.local_now
    options = process.options
    timeout_ms = 3 * options.election_timeout_ms_min
    since = node._core.became_leader_ms
    heard = {
        peer
        for peer in node.configuration.members()
        if peer == process.id
        or now - max(ledger.heard.get((process.id, peer), 0), since) <= timeout_ms
    }
    require(
        has_quorum(node.configuration, heard) or now - since <= timeout_ms,
        "leader_hears_quorum",
        "{} leads term {}, hears only {}",
        process.id,
        node.term,
        heard,
    )
    view = ledger.views[process.id]
    if node._core.transfer_target == NO_NODE:
        view.transfer_since = None
    elif view.transfer_since is None:
        view.transfer_since = now
    else:
        require(
            now - view.transfer_since <= options.election_timeout_ms_min + options.heartbeat_ms,
            "transfer_bounded",
            f"{process.id} has refused proposals for a transfer since {view.transfer_since}",
        )
    stalled_ms = process.stalled_ms()
    require(
        stalled_ms <= options.disk_stall_ms_max,
        "leader_disk_works",
        "{} leads, and has waited for its disk for {} ms",
        process.id,
        stalled_ms,
    )


def _check_election(ledger: GlobalState, process: Shell, view: MemberView) -> None:
    core: Core = process.node._core  # type: ignore[union-attr]
    term = core.term
    first = ledger.leaders.setdefault(term, process.id)
    require(first == process.id, "election_safety", f"{first} and {process.id} in {term}")
    view.led_term = term
    view.match = {}
    view.last_index = core.log.last_index
    ledger.world.counters["leader_elected"] += 1
    ledger.world.note(f"{process.id} leads term {term}")
    view.led_since = ledger.world.now
    view.transfer_since = None
    voters = {node for (node, at), choice in ledger.votes.items() if (at, choice) == (term, first)}
    voters.add(process.id)
    require(
        has_quorum(view.configuration, voters),
        "leader_has_votes",
        f"{process.id} leads {term} with {sorted(voters)} of {view.configuration}",
    )
    for commit_term, (index, entry_term) in ledger.commit_of_term.items():
        if commit_term < term and index > core.log.store.base_index:
            require(
                core.log.store.term_at(index) == entry_term,
                "leader_completeness",
                f"{process.id} leads {term} without {index} of term {entry_term}",
            )


def _check_loss(ledger: GlobalState, process: Shell, view: MemberView) -> None:
    simulation = process.simulation
    node = process.node
    assert node is not None
    if not simulation.is_healed or simulation.is_exercising:
        return
    ledger.healed_loss_count += 1
    require(
        ledger.healed_loss_count <= HEALED_LOSS_COUNT_MAX,
        "leader_stability",
        f"leadership was lost {ledger.healed_loss_count} times without a fault",
    )
    if any(p.lost_entry and p.id in view.match for p in simulation.processes.values()):
        return  # A member with an older disk forces an election.
    led_ms = ledger.world.now - max(view.led_since, simulation.healed_at)
    require(
        led_ms < STABLE_AFTER_MS or not node.configuration.is_voter(process.id),
        "leader_stability",
        f"{process.id} loses leadership after {led_ms} ms without a fault",
    )


def _check_leader(process: Shell, core: Core, view: MemberView) -> None:
    log = core.log
    last = log.store.last_index
    require(last >= view.last_index, "leader_append_only", "a leader's log got shorter")
    view.last_index = last
    require(
        log.configuration.is_voter(process.id) or log.configuration_index > log.commit_index,
        "leader_is_eligible",
        "a leader is not a voter",
    )
    count_max, matches, round_ = core.options.inflight_count_max, view.match, core.round
    for peer, progress in core.progress.items():
        match = progress.match_index
        if match != matches.get(peer):
            before = matches.get(peer, 0)
            if match < before:
                raise Violation("match_monotonic", f"{process.id}: {peer} {before}->{match}")
            matches[peer] = match
        if (
            not match < progress.next_index
            or match > last
            or len(progress.inflight._sent) > count_max
        ):
            raise Violation("progress_sane", f"{process.id}: {peer}, match index {match}")
        if progress.acked_round > round_:
            raise Violation("known_round", f"{process.id}: {peer} is ahead of time")
    if last > log.commit_index + 1:
        limit = core.options.uncommitted_bytes_max + core.options.entry_bytes_max
        require(log.uncommitted_size_bytes() <= limit, "bounded_tail", "{}", process.id)


def _check_commit(ledger: GlobalState, process: Shell, before: int, commit: int) -> None:
    core: Core = process.node._core  # type: ignore[union-attr]
    store = core.log.store
    view = ledger.views[process.id]
    for index in range(max(before, store.base_index) + 1, commit + 1):
        term = store.term_at(index) or 0
        known, _ = ledger.committed.setdefault(index, (term, core.term))
        if known != term:
            text = f"{index} committed with terms {known} and {term}"
            raise Violation("state_machine_safety", text)
    if core.role is not Role.LEADER:
        return
    term = store.term_at(commit) or 0
    require(
        term == core.term or view.led_term != core.term,
        "commit_own_term",
        "{} leads {} and commits {} of term {} by counting",
        process.id,
        core.term,
        commit,
        term,
    )
    ledger.commit_of_term[core.term] = (commit, term)
    _check_quorum(ledger, process, commit, term)
    _note_removed(ledger, core.log)


def _note_removed(ledger: GlobalState, log: RaftLog) -> None:
    if log.configuration_index <= log.commit_index and not log.configuration.is_joint:
        ledger.removed.update(log.configuration.removed)


def _check_quorum(ledger: GlobalState, process: Shell, index: int, term: int) -> None:
    processes = process.simulation.processes
    # Use the configuration from the start of the event: the leader reacts to this commit later.
    configuration = ledger.views[process.id].configuration
    holders = {
        node
        for node in (*configuration.voters, *configuration.outgoing)
        if node in processes and processes[node].disk.image.holds(index, term)
    }
    require(
        has_quorum(configuration, holders),
        "committed_on_quorum",
        "{} of term {} committed, held by {} of {}",
        index,
        term,
        holders,
        configuration,
    )
