"""Status and readiness of the local Raft member, for the dashboard and metrics."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from neuro.kvstore.replica.interfaces import split_member_address
from neuro.raft import Role

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.replica.interfaces import Alarm, ReplicaStatus
    from neuro.kvstore.server.server import ClientApi
    from neuro.kvstore.state_machine import CommandResult, KvStateMachine
    from neuro.kvstore.transport import MemberTransport
    from neuro.raft import LogIndex, NodeId, Term
    from neuro.telemetry.schemas.kv_stats import Member, Store, StoreStats, TermChange
    from neuro.telemetry.schemas.member_health import MemberRole
    from neuro.util.clock import Clock

CHANGES_MAX: Final = 100
_MS_PER_S: Final = 1_000


class ReplicationProgress(NamedTuple):
    """A member's progress as its Raft leader sees it."""

    node: int
    has_replied: bool
    """Whether it has acknowledged an entry to this leader. If not, the other values are guesses."""
    silent_ms: int
    lag: int
    """Log entries that it lacks."""


class StoreStatus:
    """Read-only view of a running Raft member and its KV store, for status reporting."""

    def __init__(
        self,
        driver: Driver[CommandResult],
        machine: KvStateMachine,
        transport: MemberTransport,
        api: ClientApi,
        clock: Clock,
    ) -> None:
        self._driver = driver
        self._machine = machine
        self._transport = transport
        self._api = api
        self._clock = clock
        self._terms = LeaderHistory(clock)
        driver.subscribe(self._terms)
        self.has_caught_up = False
        """Whether a linearizable read has succeeded since startup."""

    @property
    def can_vote(self) -> bool:
        """False while a member that started with an empty or older disk stays out of elections."""
        return not self._driver.vote_gate.is_voteless

    def list_alarms(self) -> tuple[Alarm, ...]:
        """Return the active alarms of all members."""
        return self._driver.alarms()

    def list_roles(self) -> dict[int, MemberRole]:
        """Return the role of every member, by ID."""
        node = self._driver.node
        leader = 0 if self._driver.is_over else node.leader
        return {
            member: "leader" if member == leader else _kind_of(member, node.configuration)
            for member in node.configuration.members()
        }

    def list_replication_progress(self) -> list[ReplicationProgress]:
        """Return the progress of the other members if this one is the leader, or else nothing."""
        node = self._driver.node
        if self._driver.is_over or node.leader != node.id:
            return []
        return [
            ReplicationProgress(
                peer.node, peer.match_index > 0, peer.silent_ms, node.last_index - peer.match_index
            )
            for peer in self._driver.node.peers()
        ]

    def find_faults(self) -> Sequence[str]:
        """Return why this node may be missing cluster updates, or an empty list if it is current.

        The only item is `store_removed`, `store_ended`, `store_no_leader` or `store_starting`.
        """
        if self._driver.node.is_removed:
            return ["store_removed"]
        if self._driver.is_over:
            return ["store_ended"]
        if not self._driver.node.leader:
            return ["store_no_leader"]
        return [] if self.has_caught_up else ["store_starting"]

    def find_unready_reasons(self) -> Sequence[str]:
        """Return status codes for why KV clients should use another member; empty if ready."""
        driver = self._driver
        reasons: list[str] = []
        if driver.is_over:
            return ["store_ended"]
        if not driver.node.leader:
            reasons.append("store_no_leader")
        if not self.has_caught_up:
            reasons.append("store_starting")
        if not self.can_vote:
            reasons.append("store_cannot_vote")
        if driver.is_corrupt:
            reasons.append("store_corrupt")
        if driver.node.is_removed:
            reasons.append("store_removed")
        return reasons

    def describe(self) -> Store:
        """Return the `store` section of the status document, with durations in seconds."""
        status = self._driver.status()
        machine = self._machine
        pending = self._driver.pending
        snapshot = status.snapshot
        age_s = None
        if snapshot is not None and snapshot.taken_ms:
            age_s = max(0, self._clock.wall_ms() - snapshot.taken_ms) / 1_000
        reasons = self.find_unready_reasons()
        stats = self._transport.stats
        return {
            "cluster_id": status.cluster_id,
            "node": status.node,
            "incarnation": status.incarnation,
            "ready": not reasons,
            "reasons": list(reasons),
            "version": status.version,
            "role": status.role.name.lower(),
            "votes": not status.is_voteless,
            "term": status.term,
            "leader": status.leader.node,
            "leader_address": split_member_address(status.leader.address)[1],
            "first_index": status.first_index,
            "last_index": status.last_index,
            "commit_index": status.commit_index,
            "applied_index": status.applied_index,
            "state_hash": status.state_hash,
            "revision": machine.revision,
            "keys": machine.key_count,
            "bytes": machine.size_bytes,
            "leases": machine.lease_count,
            "sessions": machine.session_count,
            "alarms": [{"node": alarm.node, "kind": str(alarm.kind)} for alarm in status.alarms],
            "snapshot": {
                "index": snapshot.index if snapshot else 0,
                "bytes": snapshot.size_bytes if snapshot else 0,
                "age_s": age_s,
            },
            "disk": {
                "free_bytes": status.disk.free_bytes,
                "wal_bytes": status.disk.wal_bytes,
                "segments": status.disk.segment_count,
                "syncs": status.disk.sync_count,
                "sync_p50_s": status.disk.sync_us_p50 / 1_000_000,
                "sync_p99_s": status.disk.sync_us_p99 / 1_000_000,
            },
            "queues": {
                "commands": pending.command_count,
                "command_bytes": pending.command_bytes,
                "uncommitted": status.last_index - status.commit_index,
                "unapplied": status.commit_index - status.applied_index,
                "clients": self._api.connection_count,
            },
            "counts": {
                "commands": pending.commands_taken,
                "reads": pending.reads_taken,
                "leader_changes": self._driver.leader_change_count,
                "restores": self._driver.restore_count,
                "messages_sent": stats.messages_sent,
                "messages_lost": stats.messages_lost,
                "channels_refused": stats.channels_rejected,
                "snapshots_delivered": stats.snapshots_delivered,
                "snapshots_failed": stats.snapshots_failed,
            },
            "terms": self._terms.describe(),
            "members": self._describe_members(status),
        }

    def stats(self) -> StoreStats:
        """Return the status document plus the WAL sync histogram, as input for metrics."""
        disk = self._driver.status().disk
        return {
            **self.describe(),
            "sync_duration_sum_us": disk.sync_us_sum,
            "sync_duration": disk.sync_us_counts,
        }

    def _describe_members(self, status: ReplicaStatus) -> list[Member]:
        """Return one row per member. Replication progress is known only on the leader."""
        node = self._driver.node
        configuration = status.configuration
        positions = {position.node: position for position in status.peers}
        links = {link.node: link for link in self._transport.peers()}
        rows: list[Member] = []
        for member in sorted(configuration.members()):
            position = positions.get(member)
            link = links.get(member)
            match = position.match_index if position else None
            if member == node.id:
                match = node.last_index if status.role is Role.LEADER else None
            raft, client = split_member_address(self._driver.address_of(member))
            rows.append(
                {
                    "node": member,
                    "kind": _kind_of(member, configuration),
                    "leader": member == status.leader.node,
                    "raft_address": raft,
                    "client_address": client,
                    "version": status.versions.get(member, 0),
                    "progress": position.state.name.lower() if position else None,
                    "match_index": match,
                    "lag": status.last_index - match if match is not None else None,
                    "silent_s": position.silent_ms / 1_000 if position else None,
                    "link": str(link.state) if link else None,
                    "queue_messages": link.queue_count if link else 0,
                    "queue_bytes": link.queue_bytes if link else 0,
                }
            )
        return rows


def _kind_of(member: int, configuration: Any) -> Literal["voter", "learner"]:
    return "voter" if configuration.is_voter(member) else "learner"


# -- History of recent leader changes, as seen by this member.


class LeaderHistory:
    """A `ReplicaListener` that records recent leader changes. Leader 0 means none."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._changes: deque[tuple[float, int, int]] = deque(maxlen=CHANGES_MAX)

    def on_applied(self, index: LogIndex) -> None:
        """Ignore applied entries."""

    def on_restored(self, index: LogIndex) -> None:
        """Ignore snapshot restores."""

    def on_leadership(self, term: Term, leader: NodeId, is_leader: bool) -> None:  # noqa: ARG002
        """Record a leader change with the current time."""
        self._changes.append((self._clock.wall_ms() / _MS_PER_S, term, leader))

    def describe(self) -> list[TermChange]:
        """Return the recorded leader changes, oldest first, with Unix timestamps."""
        return [{"at": at, "term": term, "leader": leader} for at, term, leader in self._changes]
