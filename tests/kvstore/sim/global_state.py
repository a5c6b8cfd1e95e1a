"""Global view of a run, which the invariant checks read.

Records who led in which term, and what was appended, committed, applied and promised.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.raft import Configuration, Entry, Role, SnapshotMeta

if TYPE_CHECKING:
    from tests.kvstore.sim.world import World


class Violation(AssertionError):
    """An invariant is broken: `name` says which."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(f"{name}: {detail}")
        self.name = name


def require(condition: object, name: str, detail: str, *facts: object) -> None:
    """Raise Violation unless the condition is true. The remaining arguments format `detail`.

    Formatting is deferred because checks run millions of times and mostly pass.
    """
    if not condition:
        raise Violation(name, detail.format(*facts) if facts else detail)


class MemberView:
    """The last observed state of one member since its start."""

    def __init__(self, configuration: Configuration) -> None:
        self.commit = 0
        self.term = 0
        self.role = Role.FOLLOWER
        self.last_index = 0
        self.led_term = 0
        self.led_since = 0
        self.tail_index = 0
        self.transfer_since: int | None = None
        self.match: dict[int, int] = {}
        self.configuration = configuration
        self.stable_index = -1
        """None of a log, so that the first event is a change."""
        self.applied_index = self.configuration_index = 0


class GlobalState:
    """Everything that happened, as far as an invariant needs it."""

    def __init__(self, world: World, bootstrap: SnapshotMeta) -> None:
        self.world = world
        self.check_count = 0
        self.leaders: dict[int, int] = {}
        self.entries: dict[tuple[int, int], tuple[int, Entry]] = {}
        self.configurations = {(bootstrap.index, bootstrap.term): bootstrap.configuration}
        self.applied: dict[int, Entry] = {}
        self.state_chain: dict[int, tuple[object, ...]] = {}
        self.refused: set[tuple[int, int]] = set()
        self.votes: dict[tuple[int, int], int] = {}
        self.candidates: dict[tuple[int, int], tuple[int, int]] = {}
        self.pre_votes: dict[tuple[int, int], set[int]] = {}
        self.promised_term: dict[int, int] = {}
        self.behind: dict[int, int] = {}
        """Senders that a member must notify of their stale term while it handles their request."""
        self.committed: dict[int, tuple[int, int]] = {bootstrap.index: (bootstrap.term, 0)}
        self.commit_of_term: dict[int, tuple[int, int]] = {}
        self.acknowledged_index = 0
        self.healed_loss_count = 0
        self.removed: set[int] = set()
        self.heard_leader: dict[int, int] = {}
        self.requested_while_fresh: dict[tuple[int, int, int, type], bool] = {}
        self.heard: dict[tuple[int, int], int] = {}
        self.views: dict[int, MemberView] = {}

    def configuration_at(self, index: int) -> Configuration | None:
        """The configuration that was committed at or before that index."""
        for at, term in sorted(self.configurations, reverse=True):
            if at <= index and self.committed.get(at, (0, 0))[0] == term:
                return self.configurations[at, term]
        return None


def has_quorum(configuration: Configuration, nodes: set[int]) -> bool:
    """True when the nodes are a majority of each half."""
    return all(
        len(nodes.intersection(half)) > len(half) // 2
        for half in (configuration.voters, configuration.outgoing)
        if half
    )
