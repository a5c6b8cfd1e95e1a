"""Quorum arithmetic for simple and joint configurations.

Used for votes, match indexes, heartbeat rounds and lease times.

Source: dissertation sections 3.4, 3.6.2 and 4.3.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum

from neuro.raft.configuration import Configuration, IdSet


class Tally(IntEnum):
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


def tally_votes(configuration: Configuration, votes: Mapping[int, bool]) -> Tally:
    """Return `WON` if a quorum granted its vote, `LOST` if that is impossible, else `PENDING`."""
    result = _tally_half(configuration.voters, votes)
    if configuration.outgoing:
        other = _tally_half(configuration.outgoing, votes)
        if Tally.LOST in (result, other):
            return Tally.LOST
        return result if result is other else Tally.PENDING
    return result


def _tally_half(voters: IdSet, votes: Mapping[int, bool]) -> Tally:
    granted = sum(1 for node in voters if votes.get(node) is True)
    refused = sum(1 for node in voters if votes.get(node) is False)
    needed = majority_count(len(voters))
    if granted >= needed:
        return Tally.WON
    if refused > len(voters) - needed:
        return Tally.LOST
    return Tally.PENDING
