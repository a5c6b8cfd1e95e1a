"""Availability checks and completion tracking for membership changes and leader transfers.

The Raft core accepts any change that is safe for the data, even one that would stall the cluster
until absent members appear. These checks stop such operator mistakes.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from neuro.kvstore.replica.interfaces import OutcomeUnknown, ReplicaTimeout
from neuro.raft import (
    Change,
    ChangeKind,
    Configuration,
    InvalidChange,
    ProgressState,
    Role,
)
from neuro.raft.configuration import change_configuration, leave_joint
from neuro.raft.quorum import majority_count

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from neuro.kvstore.driver.driver_callbacks import MemberHost
    from neuro.raft import LogIndex, NodeId


class NotCaughtUp(InvalidChange):
    """The change depends on members that are down or lagging. It may succeed later."""


def list_caught_up_peers(driver: MemberHost, silent_ms_max: int) -> dict[NodeId, LogIndex]:
    """Map each healthy peer to the highest log index that it has replicated.

    A peer is healthy if it responded within `silent_ms_max` and is receiving pipelined appends, as
    opposed to probes or a snapshot. The result is empty unless this member is the leader.
    """
    return {
        peer.node: peer.match_index
        for peer in driver.node.peers()
        if peer.state is ProgressState.REPLICATE and peer.silent_ms <= silent_ms_max
    }


async def change_members(
    driver: MemberHost, changes: Sequence[Change], timeout_ms: int
) -> Configuration:
    """Validate and propose a membership change, and wait for the resulting configuration."""
    driver.check_running()
    await _admit_changes(driver, changes)
    driver.check_running()
    index = driver.node.propose_change(changes, driver.now_ms)
    driver.wake()
    try:
        async with asyncio.timeout(timeout_ms / 1_000):
            await driver.conditions.add(_make_end_test(driver, index), needs_leadership=True)
    except TimeoutError:
        raise OutcomeUnknown(
            f"the membership change was not committed within {timeout_ms} ms"
        ) from None
    return driver.applier.control.resolve_addresses(driver.node.configuration)


async def transfer_leadership(driver: MemberHost, target: NodeId, timeout_ms: int) -> None:
    """Start a leadership transfer and wait until `target` leads."""
    driver.node.transfer_leadership(target, driver.now_ms)
    driver.wake()
    try:
        async with asyncio.timeout(timeout_ms / 1_000):
            await driver.conditions.add(
                lambda: driver.node.leader == target, needs_leadership=False
            )
    except TimeoutError:
        raise ReplicaTimeout(
            f"node {target} did not become the leader within {timeout_ms} ms", timeout_ms=timeout_ms
        ) from None


async def _admit_changes(driver: MemberHost, changes: Sequence[Change]) -> None:
    """Wait until the changes are safe to propose.

    The members that they depend on must respond and catch up within an election timeout. Otherwise
    one that has just died would count as alive.

    Raises:
        InvalidChange: The changes would stall the cluster or conflict with a member.
    """
    goal, began_ms, options = driver.node.last_index, driver.now_ms, driver.options
    while True:
        waited_ms = driver.now_ms - began_ms
        try:
            # The core's silence time for a peer can be stale by one heartbeat.
            _check_changes(driver, changes, goal, waited_ms - options.heartbeat_ms)
            return
        except NotCaughtUp:
            if waited_ms >= options.election_timeout_ms_min:
                raise
        await asyncio.sleep(options.heartbeat_ms / 1_000)


def _make_end_test(driver: MemberHost, index: LogIndex) -> Callable[[], bool]:
    """Return a predicate for whether the change proposed at `index` has completed."""
    node = driver.node
    begun = node.configuration
    final = leave_joint(begun) if begun.is_joint else begun

    def has_ended() -> bool:
        if node.role is not Role.LEADER:
            # A removed leader steps down at the commit, before it applies the entry.
            return node.configuration == final and not node.is_change_pending
        return driver.applier.applied_index >= index and not node.configuration.is_joint

    return has_ended


def _check_changes(
    driver: MemberHost, changes: Sequence[Change], goal: LogIndex, silent_ms_max: int
) -> None:
    node = driver.node
    if node.role is not Role.LEADER or node.is_change_pending:
        return  # The core rejects it with a specific error.
    before = node.configuration
    after = change_configuration(before, changes)
    for change in changes:
        if change.kind not in (ChangeKind.REMOVE, ChangeKind.DEMOTE):
            _check_new_member(before, after, change)
    peers = list_caught_up_peers(driver, silent_ms_max)
    for change in changes:
        is_promotion = change.kind is ChangeKind.ADD_VOTER and change.node in before.learners
        if is_promotion and peers.get(change.node, -1) < goal:
            raise NotCaughtUp(
                f"node {change.node} has not caught up and cannot be promoted yet: start it with "
                "`--join`, and wait until `ctl status` shows the leader's `applied_index` for it"
            )
    if after.voters == before.voters:
        return
    # A cluster that already lacks votes may still remove members that are down.
    known = list_caught_up_peers(driver, driver.options.election_timeout_ms_min)
    lacking = _count_lacking(before.voters, {node.id, *known})
    for voters in (after.voters, after.outgoing):
        if _count_lacking(voters, {node.id, *peers}) > lacking:
            raise NotCaughtUp(_explain_loss(before, voters, {node.id, *peers}))


def _check_new_member(before: Configuration, after: Configuration, change: Change) -> None:
    node, addresses = change.node, dict(after.addresses)
    known = dict(before.addresses).get(node, "")
    is_member = node in before.members()
    if not is_member and not change.address:
        raise InvalidChange(
            f"node {node} is not a member: add it with `ctl members add {node} RAFT-ADDRESS "
            "CLIENT-ADDRESS`"
        )
    is_addition = change.kind is not ChangeKind.ADD_VOTER or bool(change.address)
    is_moved = bool(known and change.address) and change.address != known
    if is_member and ((is_addition and before.is_voter(node)) or is_moved):
        raise InvalidChange(
            f"node {node} is already a member, at `{known}`: a new member, or one that moves to "
            "another address, needs an ID that was never used"
        )
    taken = set(change.address.split())
    for other, address in addresses.items():
        if other != node and not taken.isdisjoint(address.split()):
            raise InvalidChange(
                f"the address `{address}` is already used by node {other}; to replace it with "
                f"node {node}, remove it first: `ctl members remove {other}`"
            )


def _count_lacking(voters: Collection[NodeId], caught_up: Collection[NodeId]) -> int:
    """Return how many more caught-up voters a quorum of `voters` would need."""
    if not voters:
        return 0
    return max(0, majority_count(len(voters)) - len(set(voters).intersection(caught_up)))


def _explain_loss(
    before: Configuration, voters: Collection[NodeId], caught_up: Collection[NodeId]
) -> str:
    absent = sorted(set(voters).difference(caught_up))
    new = [node for node in absent if not before.is_voter(node)]
    fix = f"first restart or remove these nodes: {', '.join(map(str, absent))}"
    if new:
        fix = f"add node {new[0]} as a learner, which becomes a voter once it has caught up"
    return (
        f"the cluster would lose its quorum: it would need {majority_count(len(voters))} of the "
        f"voters {', '.join(map(str, sorted(voters)))}, but only {len(voters) - len(absent)} "
        f"would be available; {fix}"
    )
