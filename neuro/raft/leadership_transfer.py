"""Raft leadership transfer: bring the target up to date, then send it `TimeoutNow`.

The target must still win an election. The transfer is aborted after an election timeout.

Source: dissertation section 3.10.
"""

from __future__ import annotations

from neuro.raft import election, leader_actions
from neuro.raft.errors import InvalidTransfer, NotLeader, Transferring
from neuro.raft.member_state import Core, Role
from neuro.raft.messages import TimeoutNow
from neuro.raft.progress import Progress
from neuro.raft.types import NO_NODE, NodeId

_REELECTION_PAUSE_TIMEOUTS = 5
"""Pause between elections forced by the same lost log, in maximum election timeouts."""


def start_transfer(core: Core, target: NodeId) -> None:
    """Begin transferring leadership to `target`, and reject proposals meanwhile.

    The target is sent `TimeoutNow` once it has the entire log. Repeating the call for the same
    target resends that message but does not extend the deadline.

    Raises:
        NotLeader: This member is not the leader.
        InvalidTransfer: The target is this member, or cannot lead.
        Transferring: A transfer to another target is in progress.
    """
    if core.role is not Role.LEADER:
        raise NotLeader(leader=core.leader)
    configuration = core.log.configuration
    if target == core.id or target not in configuration.voters:
        raise InvalidTransfer(
            f"cannot transfer leadership to node {target}: it is not a voter, or is already the "
            "leader",
            target=target,
        )
    if core.transfer_target not in (NO_NODE, target):
        raise Transferring(target=core.transfer_target)
    if core.transfer_target == NO_NODE:
        # Only the first call sets the deadline, because proposals are rejected until then.
        core.transfer_target = target
        core.transfer_deadline_ms = core.now + core.options.election_timeout_ms_min
    on_match(core, target, core.progress[target])


def on_match(core: Core, peer: NodeId, progress: Progress) -> None:
    """Send `TimeoutNow` to `peer` if it is the transfer target and has caught up."""
    if peer == core.transfer_target and progress.match_index == core.log.last_index:
        core.send(TimeoutNow(core.id, peer, core.term))


def on_tick(core: Core) -> None:
    """Abort a leadership transfer that has timed out, so that proposals are accepted again."""
    if core.transfer_target != NO_NODE and core.now >= core.transfer_deadline_ms:
        core.transfer_target = NO_NODE


def resign_if_disk_stalled(core: Core) -> None:
    """Give up leadership if this leader's disk is stalled, because it can acknowledge nothing."""
    if core.is_disk_stalled():
        resign(core)


def on_timeout_now(core: Core, _message: TimeoutNow) -> None:
    """Start an election immediately, without pre-vote, as the target of a leadership transfer."""
    if core.role is not Role.LEADER and core.may_campaign():
        election.start_election(core, is_transfer=True)


def resign(core: Core) -> None:
    """Step down as leader, after sending `TimeoutNow` to the most up-to-date voter."""
    transferee = _find_transferee(core)
    if transferee != NO_NODE:
        core.send(TimeoutNow(core.id, transferee, core.term))
    election.become_follower(core, core.term, NO_NODE)


def elect_without(core: Core, lost: NodeId) -> None:
    """Force a new election because member `lost` has lost its log.

    That member may have voted in a later term and forgotten it. This leader therefore cannot know
    that it still leads, and must not count the member's new acknowledgments. A leader elected
    afterward without that member's vote may count them, even if it is this node again.

    Leadership goes to another voter if possible. Forced elections are rate limited, because
    proposals wait during them.
    """
    progress = core.progress[lost]
    pause_ms = _REELECTION_PAUSE_TIMEOUTS * core.options.election_timeout_ms_max
    is_early = progress.lost_log_ms is not None and core.now - progress.lost_log_ms < pause_ms
    if is_early or core.transfer_target != NO_NODE:
        return
    progress.lost_log_ms = core.now
    leader_actions.send_heartbeat(core, lost)  # It shows the member that it must not vote.
    transferee = _find_transferee(core, lost)
    if transferee != NO_NODE:
        start_transfer(core, transferee)
    elif core.may_campaign():
        election.become_follower(core, core.term, NO_NODE)
        election.start_election(core, is_transfer=True)


def _find_transferee(core: Core, lost: NodeId = NO_NODE) -> NodeId:
    """Return the most up-to-date, recently active voter that can lead, or 0 if there is none."""
    best = NO_NODE
    best_match = -1
    configuration = core.log.configuration
    for peer, progress in core.progress.items():
        if peer != lost and peer in configuration.voters:
            is_alive = core.now - progress.heard_ms <= core.options.election_timeout_ms_min
            if is_alive and progress.match_index > best_match:
                best, best_match = peer, progress.match_index
    return best
