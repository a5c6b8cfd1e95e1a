"""Statistics of this node's KV store member: the `store` field of `GET /api/v1/status`.

The OpenAPI schema and the Prometheus metrics are derived from these classes; see
`neuro.telemetry.stat_declarations`. Class docstrings appear in the admin API reference.
"""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from neuro.kvstore.client_protocol.member_status import Alarm
from neuro.telemetry.stat_declarations import (
    Counter,
    Gauge,
    Histogram,
    Nested,
    encode_state,
)

ROLES = ("follower", "pre_candidate", "candidate", "leader")
ALARMS = ("nospace", "corrupt")


class Member(TypedDict):
    """A Raft member as seen by this node. Only the leader knows the replication progress of other
    members."""

    node: int
    kind: Literal["voter", "learner"]
    leader: bool
    raft_address: str
    client_address: str
    version: Annotated[int, "Highest protocol version that the member supports; 0 if not reported"]
    progress: str | None
    match_index: int | None
    lag: Annotated[
        int | None,
        "Log entries behind the leader",
        Gauge(
            "store_peer_lag_entries",
            "Log entries that the peer is missing; reported by the leader only",
        ),
    ]
    silent_s: Annotated[
        float | None,
        "Time since the last message from the member",
        Gauge(
            "store_peer_silent_seconds",
            "Time since the last message from the peer; reported by the leader only",
        ),
    ]
    link: str | None
    queue_messages: Annotated[
        int, Gauge("store_peer_queue_messages", "Raft messages queued for the peer")
    ]
    queue_bytes: Annotated[int, Gauge("store_peer_queue_bytes", "Bytes queued for the peer")]


class StoreSnapshot(TypedDict):
    """The latest snapshot."""

    index: Annotated[int, Gauge("store_snapshot_index", "Log index of the latest snapshot")]
    bytes: Annotated[int, Gauge("store_snapshot_bytes", "Size of the latest snapshot")]
    age_s: Annotated[
        float | None,
        Gauge("store_snapshot_age_seconds", "Time since the latest snapshot was taken"),
    ]


class StoreDisk(TypedDict):
    """Disk usage and fsync latency of the write-ahead log."""

    free_bytes: Annotated[
        int, Gauge("store_disk_free_bytes", "Free space on the disk of the write-ahead log")
    ]
    wal_bytes: Annotated[int, Gauge("store_wal_bytes", "Size of the write-ahead log")]
    segments: Annotated[int, Gauge("store_wal_segments", "Segment files of the write-ahead log")]
    syncs: int
    sync_p50_s: float
    sync_p99_s: float


class StoreQueues(TypedDict):
    """Pending work of the KV store."""

    commands: Annotated[
        int, Gauge("store_commands_pending", "KV commands waiting for their result")
    ]
    command_bytes: Annotated[
        int,
        Gauge("store_commands_pending_bytes", "Size of the KV commands waiting for their result"),
    ]
    uncommitted: Annotated[
        int, Gauge("store_entries_uncommitted", "Log entries that are not committed yet")
    ]
    unapplied: Annotated[
        int, Gauge("store_entries_unapplied", "Committed log entries that are not applied yet")
    ]
    clients: Annotated[
        int,
        "Open client connections",
        Gauge("store_client_connections", "Open connections to the KV client port"),
    ]


_TRANSFERS = Counter("store_snapshot_transfers", "Snapshots sent to peers", by="result")


class StoreCounts(TypedDict):
    """KV store counters since the node started."""

    commands: Annotated[
        int, Counter("store_commands", "KV commands received from clients of this member")
    ]
    reads: Annotated[int, Counter("store_reads", "Linearizable reads requested from this member")]
    leader_changes: Annotated[
        int, Counter("store_leader_changes", "Leader changes seen by this member")
    ]
    restores: Annotated[int, Counter("store_restores", "Snapshots installed from the leader")]
    messages_sent: Annotated[int, Counter("store_messages_sent", "Raft messages sent to peers")]
    messages_lost: Annotated[
        int,
        Counter(
            "store_messages_lost",
            "Raft messages dropped because a peer's queue was full or its connection failed",
        ),
    ]
    channels_refused: Annotated[
        int, Counter("store_channels_rejected", "Raft connections from peers that were rejected")
    ]
    snapshots_delivered: Annotated[int, _TRANSFERS.series("delivered")]
    snapshots_failed: Annotated[int, _TRANSFERS.series("failed")]


class TermChange(TypedDict):
    """A leader change."""

    at: Annotated[float, "Unix time"]
    term: int
    leader: Annotated[int, "Node ID; 0 if there was no leader"]


def _encode_alarms(store: Store) -> dict[tuple[int, str], bool]:
    """Return every alarm of every member, so that inactive alarms are reported as 0."""
    raised = {(alarm["node"], alarm["kind"]) for alarm in store["alarms"]}
    possible = ((member["node"], kind) for member in store["members"] for kind in ALARMS)
    return {alarm: alarm in raised for alarm in possible}


def _list_peers(store: Store) -> list[Member]:
    return [member for member in store["members"] if member["node"] != store["node"]]


class Store(TypedDict):
    """The state of this node's member of the KV store."""

    cluster_id: str
    node: int
    incarnation: int
    ready: Annotated[bool, Gauge("store_ready", "1 if this member is serving KV clients")]
    reasons: Annotated[
        list[str],
        Gauge(
            "store_ended",
            "1 if the Raft member has failed and the node needs a restart",
            read=lambda store: "store_ended" in store["reasons"],
        ),
    ]
    version: Annotated[
        int, "Protocol version that the cluster uses; rises once all members support a newer one"
    ]
    role: Annotated[
        str,
        Gauge(
            "store_role",
            "1 for the current Raft role of this member, 0 for the other roles",
            by="role",
            read=lambda store: encode_state(store["role"], ROLES),
        ),
    ]
    votes: Annotated[bool, Gauge("store_votes", "1 if this member may vote in elections")]
    term: Annotated[int, Gauge("store_term", "Current Raft term")]
    leader: Annotated[
        int,
        "Node ID; 0 if no leader is known",
        Gauge("store_leader", "Node ID of the Raft leader; 0 if none is known"),
    ]
    leader_address: str
    first_index: Annotated[
        int, Gauge("store_first_index", "Index of the first entry that has not been compacted")
    ]
    last_index: Annotated[int, Gauge("store_last_index", "Index of the last entry in the Raft log")]
    commit_index: Annotated[int, Gauge("store_commit_index", "Raft commit index")]
    applied_index: Annotated[
        int, Gauge("store_applied_index", "Index of the last entry applied to the state machine")
    ]
    state_hash: str
    revision: Annotated[int, Gauge("store_revision", "Current revision of the KV store")]
    keys: Annotated[int, Gauge("store_keys", "Keys in the KV store")]
    bytes: Annotated[
        int, Gauge("store_bytes", "Accounted size of the keys and values in the KV store")
    ]
    leases: Annotated[int, Gauge("store_leases", "Active leases in the KV store")]
    sessions: Annotated[int, Gauge("store_sessions", "Client sessions of the KV store")]
    alarms: Annotated[
        list[Alarm],
        Gauge(
            "store_alarm",
            "1 while the member has this alarm",
            by=("peer", "kind"),
            read=_encode_alarms,
        ),
    ]
    snapshot: Annotated[StoreSnapshot, Nested(StoreSnapshot)]
    disk: Annotated[StoreDisk, Nested(StoreDisk)]
    queues: Annotated[StoreQueues, Nested(StoreQueues)]
    counts: Annotated[StoreCounts, Nested(StoreCounts)]
    terms: Annotated[list[TermChange], "Up to 100 leader changes seen by this member"]
    members: Annotated[list[Member], Nested(Member, by="peer", key="node", read=_list_peers)]


class StoreStats(Store):
    """The state of a member, with the fsync histogram that only the metrics show."""

    sync_duration_sum_us: int
    sync_duration: Annotated[
        tuple[int, ...],
        Histogram("store_sync_duration_seconds", "Duration of an fsync of the write-ahead log"),
    ]
