"""The leader's replication progress for each peer, like the `tracker` package in etcd.

States:
    PROBE: One append at a time, until the position where the logs match is found.
    REPLICATE: Appends are pipelined, up to the inflight window.
    SNAPSHOT: No entries are sent until the snapshot is acknowledged, fails or times out.

Invariants: `next_index > match_index`, and the match index never decreases within a term.

Source: dissertation sections 3.5, 10.2.1 (pipelining).
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from neuro.raft.types import LogIndex, NodeId
from neuro.util.invariants import check


class ProgressState(IntEnum):
    """Replication mode for a peer: probing, pipelining, or sending a snapshot."""

    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """Leader's view of one peer's replication. `silent_ms` is the time since last contact."""

    node: NodeId
    state: ProgressState
    match_index: LogIndex
    silent_ms: int


_INITIAL_WINDOW_COUNT: Final = 4
"""Initial inflight window. Keeps a healthy peer busy, and grows to 64 in four round trips."""


class Inflight:
    """Sliding window of unacknowledged appends to one peer, limited in count and bytes.

    The window grows with each acknowledgment and is reset by a rejection. Everything sent after a
    gap is rejected, and every reordering of appends causes a gap.
    """

    __slots__ = ("_bytes", "_bytes_max", "_count_max", "_sent", "_window_count")

    def __init__(self, count_max: int, bytes_max: int) -> None:
        self._sent: deque[tuple[LogIndex, int]] = deque()
        self._bytes = 0
        self._count_max = count_max
        self._window_count = min(_INITIAL_WINDOW_COUNT, count_max)
        self._bytes_max = bytes_max

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def size_bytes(self) -> int:
        """Total size of the unacknowledged appends."""
        return self._bytes

    @property
    def is_full(self) -> bool:
        """Whether the window allows no further append. One append may exceed the byte limit."""
        return len(self._sent) >= self._window_count or self._bytes >= self._bytes_max

    def add(self, last: LogIndex, size_bytes: int) -> None:
        """Record a sent append whose last entry has index `last`."""
        check(not self.is_full, "the window is not full")
        check(not self._sent or last > self._sent[-1][0], "appends go out in order")
        self._sent.append((last, size_bytes))
        self._bytes += size_bytes

    def free_to(self, index: LogIndex) -> None:
        """Release the appends acknowledged up to `index`, and grow the window."""
        while self._sent and self._sent[0][0] <= index:
            self._bytes -= self._sent.popleft()[1]
            if self._window_count < self._count_max:
                self._window_count += 1

    def clear(self) -> None:
        """Drop all tracked appends, and reset the window to its initial size."""
        self._sent.clear()
        self._bytes = 0
        self._window_count = min(_INITIAL_WINDOW_COUNT, self._count_max)


class Progress:
    """Leader's replication state for one peer: match index, next index and flow control."""

    __slots__ = (
        "acked_round",
        "goal_index",
        "goal_set_ms",
        "heard_ms",
        "inflight",
        "is_probe_sent",
        "is_snapshot_delivered",
        "lost_log_ms",
        "match_index",
        "match_round",
        "needs_empty_append",
        "next_index",
        "prompt_index",
        "sent_commit",
        "snapshot_index",
        "snapshot_sent_ms",
        "state",
    )

    def __init__(self, next_index: LogIndex, inflight: Inflight, now: int) -> None:
        self.state = ProgressState.PROBE
        self.match_index: LogIndex = 0
        self.next_index: LogIndex = next_index
        self.inflight = inflight
        self.heard_ms = now
        self.acked_round = 0
        self.is_probe_sent = False
        self.needs_empty_append = False
        self.sent_commit: LogIndex = 0
        self.prompt_index: LogIndex = 0
        """Index that a client of this peer waits for. Its commit is sent to the peer without delay.
        """
        self.snapshot_index: LogIndex = 0
        self.snapshot_sent_ms = 0
        self.is_snapshot_delivered = False
        self.match_round = 0
        """Heartbeat round in which the match index last advanced."""
        self.goal_index: LogIndex = next_index - 1
        """Leader's last index at `goal_set_ms`. A learner that reaches it in time is promoted."""
        self.goal_set_ms = now
        self.lost_log_ms: int | None = None
        """When an election was last forced because this peer lost its log."""

    def become_probe(self) -> None:
        """Switch to one append at a time, starting after the match index or the sent snapshot."""
        floor = self.match_index
        if self.state is ProgressState.SNAPSHOT:
            floor = max(floor, self.snapshot_index)
        self.state = ProgressState.PROBE
        self.next_index = floor + 1
        self.snapshot_index = 0
        self.is_probe_sent = False
        self.inflight.clear()

    def become_replicate(self) -> None:
        """Switch to pipelined replication, starting after the match index."""
        self.state = ProgressState.REPLICATE
        self.next_index = self.match_index + 1
        self.snapshot_index = 0
        self.is_probe_sent = False
        self.inflight.clear()

    def become_snapshot(self, index: LogIndex, now: int) -> None:
        """Pause replication while a snapshot up to `index` is sent to the peer."""
        self.state = ProgressState.SNAPSHOT
        self.snapshot_index = index
        self.snapshot_sent_ms = now
        self.is_snapshot_delivered = False
        self.is_probe_sent = False
        self.inflight.clear()

    def record_sent(self, last: LogIndex, size_bytes: int) -> None:
        """Record that entries up to `last` were sent, advancing the next index if pipelining."""
        if self.state is ProgressState.REPLICATE:
            self.inflight.add(last, size_bytes)
            self.next_index = last + 1
        check(self.next_index > self.match_index, "next index is above match index")

    def has_lost_log(self, round_: int, hint: LogIndex) -> bool:
        """Whether an append rejection proves that the peer lost entries it had acknowledged.

        It does if the append was sent after the match index was learned, and `hint` is below that
        index.

        Args:
            round_: Sequence number of the leader's latest heartbeat when it sent the append.
            hint: Last index at which the peer's log may match, according to the peer.
        """
        return round_ > self.match_round and hint < self.match_index

    def acknowledge(self, match: LogIndex) -> bool:
        """Record that the peer has persisted entries up to `match`. Return whether that is
        progress.

        A late or duplicate acknowledgment never lowers the match index.
        """
        has_advanced = match > self.match_index
        if has_advanced:
            self.match_index = match
        self.next_index = max(self.next_index, match + 1)
        self.inflight.free_to(match)
        return has_advanced

    def reject(self, rejected: LogIndex, hint: LogIndex) -> bool:
        """Back off the next index after a rejected append. Return False if the rejection is stale.

        Args:
            rejected: The `prev_index` of the rejected append.
            hint: Last index at which the logs may still match.
        """
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match_index or hint < self.match_index:
                # The peer has acknowledged more since it sent this rejection.
                return False
            self.become_probe()
            return True
        if self.state is ProgressState.SNAPSHOT:
            if not self.is_snapshot_delivered or rejected != self.snapshot_index:
                return False
            # The peer received the snapshot but lost it before it was durable.
            self.snapshot_index = 0
            self.become_probe()
            return True
        if rejected != self.next_index - 1:
            return False
        self.next_index = max(min(rejected, hint + 1), self.match_index + 1)
        self.is_probe_sent = False
        return True

    @property
    def is_streaming(self) -> bool:
        """Whether appends to the peer are pipelined (state `REPLICATE`)."""
        return self.state is ProgressState.REPLICATE

    @property
    def is_paused(self) -> bool:
        """Whether flow control currently forbids sending entries to the peer."""
        if self.state is ProgressState.PROBE:
            return self.is_probe_sent
        if self.state is ProgressState.REPLICATE:
            return self.inflight.is_full
        return True
