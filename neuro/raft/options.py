"""Timeouts and limits of the Raft core. They are fixed while a node runs.

Source: dissertation section 9.3 (election timeouts), 10.2 (pipelining and batching).
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from neuro.util.invariants import check


@dataclass(frozen=True, slots=True)
class Options:
    """Timeouts and limits of one Raft member. All members should use the same timeouts."""

    heartbeat_ms: int = 100
    """Heartbeat interval. Several must fit in the minimum election timeout."""
    election_timeout_ms_min: int = 1_000
    election_timeout_ms_max: int = 2_000
    """Upper end of the randomized timeout. The range makes split votes rare (dissertation figure
    9.1).
    """
    pre_vote: bool = True
    commit_delay_ms: int = 0
    """How long a new commit index waits to be piggybacked on an append. It is sent immediately to a
    peer whose client is waiting for it.
    """
    append_bytes_max: int = 1 << 20
    """Size limit of one append message. A larger entry is sent on its own."""
    inflight_count_max: int = 64
    inflight_bytes_max: int = 16 << 20
    """Unacknowledged bytes per follower. Fills a long fat network without flooding a slow peer."""
    uncommitted_bytes_max: int = 64 << 20
    """Limit on the leader's uncommitted entries, above which proposals are rejected."""
    apply_bytes_max: int = 4 << 20
    """Limit on the committed entries in one Ready. The rest follow in the next."""
    entry_bytes_max: int = 8 << 20
    reads_pending_max: int = 100_000
    forwards_pending_max: int = 10_000
    voter_count_max: int = 7
    """Number of voters at which learners are no longer promoted. More voters only slow down writes:
    seven already tolerate three failures.
    """
    voter_silent_ms_max: int = 10_000
    """Time without a message after which a learner replaces a voter. A restart takes less."""
    snapshot_timeout_ms: int = 30_000
    """Time after which a snapshot that is neither in transfer nor acknowledged is retried."""
    disk_stall_ms_max: int = 4_000
    """Duration of a disk write after which a leader steps down."""

    def __post_init__(self) -> None:
        check(0 < self.heartbeat_ms < self.election_timeout_ms_min, "heartbeat below timeout")
        check(self.election_timeout_ms_min < self.election_timeout_ms_max, "timeouts spread")
        check(0 <= self.commit_delay_ms <= self.heartbeat_ms, "heartbeats tell of commits anyway")
        check(self.append_bytes_max > 0, "appends carry something")
        check(self.inflight_count_max > 0, "something may be in flight")
        check(self.inflight_bytes_max > 0, "something may be in flight")
        check(self.voter_count_max > 0, "voter limit is positive")
        check(self.entry_bytes_max <= self.uncommitted_bytes_max, "one entry fits the tail")

    def scale_timeouts(self, factor: int) -> Options:
        """Return these options with each timeout multiplied by `factor`, and the same intervals."""
        return replace(
            self,
            election_timeout_ms_min=factor * self.election_timeout_ms_min,
            election_timeout_ms_max=factor * self.election_timeout_ms_max,
            voter_silent_ms_max=factor * self.voter_silent_ms_max,
            snapshot_timeout_ms=factor * self.snapshot_timeout_ms,
            disk_stall_ms_max=factor * self.disk_stall_ms_max,
        )
