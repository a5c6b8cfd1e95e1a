"""Raft membership changes: proposals, joint consensus, promoting learners and replacing voters.

A configuration is active on a member from the moment it is appended until it is truncated.

A change may begin only when the previous one is committed and the leader has committed an entry of
its own term. Without the second rule, two successive leaders could each change one server and end
up with disjoint majorities (the 2015 erratum of the dissertation).

Source: dissertation sections 4.1 to 4.3, 4.2.1 (catching up), 4.2.2 (removed leader).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from neuro.raft import election, leader_actions, leadership_transfer
from neuro.raft.configuration import (
    Change,
    ChangeKind,
    Configuration,
    change_configuration,
    leave_joint,
)
from neuro.raft.errors import ChangePending, NotLeader, Transferring
from neuro.raft.member_state import Core, Role
from neuro.raft.progress import Progress
from neuro.raft.types import NO_NODE, EntryKind, LogIndex, NodeId


def propose_change(core: Core, changes: Sequence[Change]) -> LogIndex:
    """Append a configuration entry that applies `changes`, and return its log index.

    A joint configuration is left automatically once it is committed.

    Raises:
        NotLeader: This member is not the leader.
        Transferring: A leadership transfer is in progress.
        ChangePending: Another change is in progress, or nothing was committed in this term yet.
        InvalidChange: The change is invalid.
    """
    if core.role is not Role.LEADER:
        raise NotLeader(leader=core.leader)
    if core.transfer_target != NO_NODE:
        raise Transferring(target=core.transfer_target)
    if is_change_pending(core):
        raise ChangePending(
            "another membership change is in progress, or the new leader has not committed an "
            "entry yet"
        )
    return _append(core, change_configuration(core.log.configuration, changes))


def is_change_pending(core: Core) -> bool:
    """Whether a new membership change must wait.

    It must while the previous change is unfinished, and until the leader has committed an entry in
    its own term.
    """
    log = core.log
    return (
        log.configuration_index > log.commit_index
        or log.configuration.is_joint
        or log.commit_index < core.term_start_index
    )


def on_commit(core: Core) -> None:
    """After a commit, leave a joint configuration, or step down if no longer a voter."""
    log = core.log
    if core.role is not Role.LEADER or log.configuration_index > log.commit_index:
        return
    if log.configuration.is_joint:
        _append(core, leave_joint(log.configuration))
        if log.configuration_index <= log.commit_index:
            return
    elif not log.configuration.is_voter(core.id):
        leadership_transfer.resign(core)


def promote_caught_up(core: Core) -> None:
    """Promote one learner to voter, if it is marked for automatic promotion and has caught up.

    Nothing happens at the limit on the number of voters. A learner that caught up from a snapshot
    alone, with no later entries, is also promoted.
    """
    configuration = core.log.configuration
    promotable = configuration.promotable
    if not promotable or len(configuration.voters) >= core.options.voter_count_max:
        return
    if is_change_pending(core) or core.transfer_target != NO_NODE:
        return
    for node in promotable:
        if _is_caught_up(core, core.progress[node]):
            change = Change(ChangeKind.ADD_VOTER, node)
            _append(core, change_configuration(configuration, (change,)))
            return


def replace_voter(core: Core) -> None:
    """Swap a voter with a healthy learner, if the voter is dead or its region has too many voters.

    Only learners that are marked for automatic promotion qualify, and the voter becomes one of
    them. The swap uses joint consensus, so it is safe even if the voter is only cut off.
    """
    configuration = core.log.configuration
    if not configuration.promotable or is_change_pending(core) or core.transfer_target != NO_NODE:
        return
    learners = [
        node
        for node in configuration.promotable
        # A member that has lost its log acknowledges no round until it may vote again.
        if node not in core.unhealthy
        and core.progress[node].acked_round
        and _is_caught_up(core, core.progress[node])
    ]
    if learners and (swap := _choose_swap(core, learners)):
        changes = (
            Change(ChangeKind.DEMOTE, swap[0], promote=True),
            Change(ChangeKind.ADD_VOTER, swap[1]),
        )
        _append(core, change_configuration(configuration, changes))


def _choose_swap(core: Core, learners: Sequence[NodeId]) -> tuple[NodeId, NodeId] | None:
    """Return a voter other than the leader and the learner to replace it, or None."""
    voters, regions, options = core.log.configuration.voters, core.regions, core.options
    silent_ms = {n: core.now - core.progress[n].heard_ms for n in voters if n != core.id}
    dead = [node for node in silent_ms if silent_ms[node] > options.voter_silent_ms_max]
    counts = Counter(regions[node] for node in voters if node in regions and node not in dead)
    learner = min(learners, key=lambda n: counts[regions[n]] if n in regions else len(voters))
    if dead:
        return dead[0], learner
    located = [node for node in silent_ms if node in regions]
    if not located or learner not in regions:
        return None
    voter = max(located, key=lambda node: counts[regions[node]])
    # With a difference of 1, the next swap would undo this one.
    is_uneven = counts[regions[voter]] > counts[regions[learner]] + 1
    are_all_alive = max(silent_ms.values()) < options.election_timeout_ms_min
    return (voter, learner) if is_uneven and are_all_alive else None


def _is_caught_up(core: Core, progress: Progress) -> bool:
    """Whether the peer replicated the leader's log within one election timeout.

    As a voter, it then delays commits or elections by at most that long. Its lag in entries is no
    measure, because that grows with write rate and latency.

    Source: dissertation section 4.2.1, the rounds of catching up.
    """
    timeout_ms = core.options.election_timeout_ms_min
    is_alive = core.now - progress.heard_ms < timeout_ms
    if not is_alive or not progress.is_streaming or progress.match_index < progress.goal_index:
        return False
    if core.now - progress.goal_set_ms >= timeout_ms:
        progress.goal_index, progress.goal_set_ms = core.log.last_index, core.now
    return progress.match_index >= progress.goal_index


def _append(core: Core, configuration: Configuration) -> LogIndex:
    index = leader_actions.append_as_leader(
        core, EntryKind.CONFIGURATION, (configuration.to_bytes(),)
    )
    election.sync_progress(core)
    return index
