"""Quorum arithmetic for simple and joint configurations.

Used for votes, match indexes and heartbeat rounds.

Source: dissertation sections 3.4, 3.6.2 and 4.3.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum

from neuro.raft.configuration import Configuration, IdSet


class VoteResult(IntEnum):
    """Result of counting the votes of an election."""

    PENDING = 0
    WON = 1
    LOST = 2


def majority_count(voter_count: int) -> int:
    """Return the size of a majority of `voter_count` voters."""
    return voter_count // 2 + 1


def agreed_value(voters: IdSet, values: dict[int, int]) -> int:
    """Return the largest value that a majority of `voters` has reached. Missing values are 0."""
    if not voters:
        return 0
    reached = [values.get(node, 0) for node in voters]
    reached.sort()
    return reached[-majority_count(len(voters))]


def quorum_value(configuration: Configuration, values: dict[int, int]) -> int:
    """Return the largest value that a quorum has reached, in both halves if joint.

    For example, if `values` maps node IDs to match indexes, this is the committable index.
    """
    agreed = agreed_value(configuration.voters, values)
    if configuration.outgoing:
        agreed = min(agreed, agreed_value(configuration.outgoing, values))
    return agreed


def tally_votes(configuration: Configuration, votes: Mapping[int, bool]) -> VoteResult:
    """Return `WON` if a quorum granted its vote, `LOST` if that is impossible, else `PENDING`."""
    result = _tally_half(configuration.voters, votes)
    if configuration.outgoing:
        other = _tally_half(configuration.outgoing, votes)
        if VoteResult.LOST in (result, other):
            return VoteResult.LOST
        return result if result is other else VoteResult.PENDING
    return result


def _tally_half(voters: IdSet, votes: Mapping[int, bool]) -> VoteResult:
    granted = sum(1 for node in voters if votes.get(node) is True)
    rejected = sum(1 for node in voters if votes.get(node) is False)
    needed = majority_count(len(voters))
    if granted >= needed:
        return VoteResult.WON
    if rejected > len(voters) - needed:
        return VoteResult.LOST
    return VoteResult.PENDING
