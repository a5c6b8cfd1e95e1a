"""The response to the `status` operation of the key-value API."""

from __future__ import annotations

from typing import TypedDict


class Alarm(TypedDict):
    """An alarm raised by a member: `nospace` or `corrupt`."""

    node: int
    kind: str


class PeerProgress(TypedDict):
    """Replication progress of another member. Only the leader reports it."""

    node: int
    match_index: int
    silent_s: float


class RaftStatus(TypedDict):
    """A member's Raft state and its view of the cluster."""

    cluster_id: str
    node: int
    incarnation: int
    role: str
    term: int
    leader: int
    leader_address: str
    commit_index: int
    applied_index: int
    first_index: int
    last_index: int
    snapshot_index: int
    snapshot_bytes: int
    alarms: list[Alarm]
    state_hash: str
    peers: list[PeerProgress]
    removed: bool
    voteless: bool
    version: int
    group_version: int
    disk_free_bytes: int
    wal_bytes: int
    sync_us_p50: int
    sync_us_p99: int


class MemberStatus(RaftStatus):
    """A member's Raft state and the size of its KV store."""

    revision: int
    compacted_revision: int
    keys: int
    state_bytes: int
    leases: int
    sessions: int
