"""The status document: one node, what it holds, and whom it asks."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired, TypedDict


class Edge(TypedDict):
    """Clients' connections and requests since the start."""

    address: Annotated[str, "where clients connect"]
    connections_open: int
    connections_accepted: int
    connections_refused: int
    tunnels_open: Annotated[int, "WebSocket connections"]
    requests: Annotated[int, "valid requests"]
    requests_in_flight: Annotated[int, "those that wait in Python now"]
    hits_native: Annotated[int, "answered from the slab without Python, 206 and 304 included"]
    slow_path: Annotated[int, "given to Python"]
    shed: Annotated[int, "answered with 503 because a bound was reached"]
    bytes_received: int
    bytes_sent: int


class Cache(TypedDict):
    """What is stored, and how often it was of use."""

    objects: int
    bytes: Annotated[int, "of their bodies"]
    evictions: Annotated[int, "objects that made room for others"]
    hits: Annotated[int, "lookups whose body came from the slab without waiting for an origin"]
    lookups: Annotated[int, "finished answers to requests that the cache could have answered"]
    hit_ratio: Annotated[float | None, "null before the first lookup"]
    outcomes: Annotated[dict[str, int], "finished answers by what the cache did"]


class SizeClass(TypedDict):
    """Objects of about one size, which share pages."""

    slot_bytes: int
    page_count: int
    slots_total: int
    slots_live: int
    bytes_requested: Annotated[int, "of objects in its slots, without what is left of each slot"]
    evictions: int


class Restoring(TypedDict):
    """What has been found so far of the objects of the last run."""

    objects: int
    bytes: int


class Warning(TypedDict):  # noqa: A001 - the name of the type in the OpenAPI document
    """A warning about memory or disk."""

    code: Annotated[str, "as among the warnings of /readyz"]
    text: str
    fix: str


class Slab(TypedDict):
    """The room for objects: a file, of which all or a part is in memory."""

    arena_bytes: Annotated[int, "the file's size"]
    memory_bytes_max: Annotated[int, "of it that may be in memory"]
    memory_bytes: Annotated[int, "that are"]
    head_bytes: Annotated[int, "of those: heads and small bodies, which stay there"]
    disk_read_mean_s: Annotated[float | None, "of the last minute's reads; null where few were"]
    restoring: Annotated[Restoring | None, "null once the scan after a start has ended"]
    warnings: list[Warning]
    pages_total: Annotated[int, "of 1 MiB each"]
    pages_free: int
    policy: Annotated[dict[str, Any], "of eviction, and its settings in force"]
    size_classes: Annotated[list[SizeClass], "those that own pages"]


class Origin(TypedDict):
    """A server that is asked for what is not stored."""

    url: str
    health: Annotated[
        Literal["ok", "degraded", "failing", "idle"], "judged by exchanges of the last half minute"
    ]
    state: Annotated[str, "up, or why nothing is sent"]
    weight: int
    requests: int
    errors: Annotated[int, "of the connection"]
    errors_5xx: int
    connections_open: int
    connections_idle: int
    first_byte_mean_s: float | None


Certificate = TypedDict(
    "Certificate",
    {"names": list[str], "from": str, "expires_at": str, "days_left": float, "expiring_soon": bool},
)
Certificate.__doc__ = "One that clients are shown; `from` is a file or an authority."


class CertificateFile(TypedDict):
    """Certificates by which nodes know each other, or are known to etcd."""

    file: str
    expires_at: str
    days_left: float
    expiring_soon: Annotated[bool, "somebody has to renew it now"]
    fix: Annotated[str, "the command for that, where there is one"]


class Https(TypedDict):
    """Where certificates come from."""

    source: str
    certificates: list[Certificate]


class Admin(TypedDict):
    """This port."""

    address: str


class Failures(TypedDict):
    """Work that ended in an exception which nobody foresaw, in the background or for a client."""

    count: Annotated[int, "since the start"]
    last: Annotated[str, "the kind of exception; the node's log has the rest"]
    last_ago_s: float


class RevisionStatus(TypedDict):
    """Which configuration for all this node runs."""

    revision: Annotated[int, "0: none of the group's yet"]
    is_canary: bool
    error: Annotated[str | None, "why it cannot run the one in force"]


class ZoneNode(TypedDict):
    """A node as the zone has it."""

    node: int
    name: str
    addresses: list[str]
    region: str | None
    is_server: Annotated[bool, "it is named as a name server of the zone"]
    state: Annotated[str, "`live`; `silent`: no lease; `unready`; `unreached` by its neighbours"]


class Dns(TypedDict):
    """The zone, and this node's name server."""

    zone: str
    is_listening: bool
    error: str | None
    nodes: list[ZoneNode]
    queries: Annotated[dict[str, int], "by `udp`, by `tcp`, and `limited`"]


class Status(TypedDict):
    """A node, now. New members may come at any time; `schema_version` changes when one goes."""

    schema_version: int
    id: str
    version: str
    started_at: str
    uptime_s: float
    ready: bool
    reasons: Annotated[list[str], "why not, as /readyz says"]
    failures: NotRequired[Failures | None]
    edge: Edge
    https: NotRequired[Https | None]
    dns: NotRequired[Annotated[Dns | None, "null without a zone"]]
    site_count: NotRequired[int]
    certificates: Annotated[list[CertificateFile], "of the group"]
    admin: Admin
    cache: Cache
    slab: Slab
    origins: list[Origin]
    store: Annotated[Store | None, "null without the store"]
    shared: Annotated[Shared | None, "null without a group"]
    revision: NotRequired[Annotated[RevisionStatus | None, "null with a configuration of its own"]]


# -- The member of the replicated store in this node, and what nodes share.


class Member(TypedDict):
    """Of the store, as this one knows it; how far others are only their leader knows."""

    node: int
    kind: Literal["voter", "learner", "witness"]
    leader: bool
    raft_address: str
    client_address: str
    version: Annotated[int, "what its build knows, a group uses what all know; 0: it has not said"]
    progress: str | None
    match_index: int | None
    lag: Annotated[int | None, "entries behind the leader"]
    silent_s: float | None
    link: str | None
    queue_messages: int
    queue_bytes: int


class Alarm(TypedDict):
    """A member that cannot go on as it should."""

    node: int
    kind: str


class StoreSnapshot(TypedDict):
    """The last one that was taken."""

    index: int
    bytes: int
    age_s: float | None


class StoreDisk(TypedDict):
    """Where the log lies."""

    free_bytes: int
    wal_bytes: int
    segments: int
    syncs: int
    sync_p50_s: float
    sync_p99_s: float


class StoreQueues(TypedDict):
    """What waits."""

    commands: int
    command_bytes: int
    uncommitted: int
    unapplied: int
    clients: Annotated[int, "connections"]


class StoreCounts(TypedDict):
    """Since the start."""

    commands: int
    reads: int
    leader_changes: int
    restores: int
    messages_sent: int
    messages_lost: int
    channels_refused: int
    snapshots_delivered: int
    snapshots_failed: int


class TermChange(TypedDict):
    """Another leader, or none."""

    at: Annotated[float, "seconds since 1970"]
    term: int
    leader: Annotated[int, "0: none"]


class Store(TypedDict):
    """One member, seen by itself."""

    cluster_id: str
    node: int
    incarnation: int
    ready: bool
    reasons: list[str]
    version: Annotated[int, "what the group uses; it rises once every member knows more"]
    role: str
    votes: bool
    term: int
    leader: Annotated[int, "0: none is known"]
    leader_address: str
    first_index: int
    last_index: int
    commit_index: int
    applied_index: int
    state_hash: str
    revision: int
    keys: int
    bytes: int
    leases: int
    sessions: int
    alarms: list[Alarm]
    snapshot: StoreSnapshot
    disk: StoreDisk
    queues: StoreQueues
    counts: StoreCounts
    terms: Annotated[list[TermChange], "changes of the leader that this member saw, up to 100"]
    members: list[Member]


class ControlPlane(TypedDict):
    """Who keeps the log that nodes share."""

    kind: Literal["raft", "etcd"]
    endpoint: NotRequired[str]
    error: NotRequired[str]


class LiveNode(TypedDict):
    """A node that gives objects to others."""

    node: int
    content_address: str
    load: Annotated[int, "permille"]


class Shared(TypedDict):
    """What the nodes of a group know of each other's objects."""

    control_plane: ControlPlane
    epoch: int
    nodes: list[LiveNode]
    entries: Annotated[int, "objects known, of all nodes"]
    entry_bytes: int
    purge_position: int
    purge_last: int
    purge_catchup: Annotated[bool, "older objects wait for purges of the group"]
    pending: int
    counts: dict[str, int]
