"""Schema of `GET /api/v1/status`, which reports the current state of one node."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict

from neuro.telemetry.kv_stats_schema import Store
from neuro.telemetry.member_health_schema import MemberHealth
from neuro.telemetry.node_stats_schema import Cache, Edge, Origin, Slab

Certificate = TypedDict(
    "Certificate",
    {"names": list[str], "from": str, "expires_at": str, "days_left": float, "expiring_soon": bool},
)
Certificate.__doc__ = "A certificate served to clients. `from` is its file or its issuing CA."


class CertificateFile(TypedDict):
    """A certificate used between nodes or for etcd."""

    file: str
    expires_at: str
    days_left: float
    expiring_soon: Annotated[bool, "Whether the certificate should be replaced now"]
    fix: Annotated[str, "Command that replaces it, if there is one"]


class Https(TypedDict):
    """The certificates served to clients, and their source."""

    source: str
    certificates: list[Certificate]


class Admin(TypedDict):
    """The admin listener."""

    address: str


class Failures(TypedDict):
    """Unhandled exceptions in requests and background tasks."""

    count: Annotated[int, "Since the node started"]
    last: Annotated[str, "Type of the last exception; the log has the details"]
    last_ago_s: float


class RevisionStatus(TypedDict):
    """The revision of the cluster configuration that this node runs."""

    revision: Annotated[int, "0 if the node has not applied a revision yet"]
    is_canary: Annotated[bool, "Whether the node is running a new revision as the canary"]
    error: Annotated[str | None, "Why the node cannot apply the active revision"]


class ZoneNode(TypedDict):
    """A node in the DNS zone."""

    node: int
    name: str
    addresses: list[str]
    region: str | None
    is_server: Annotated[bool, "Whether it is listed as a name server of the zone"]
    state: Annotated[
        str,
        "`live`, `silent` (its lease expired), `unready`, or `unreached` (other nodes "
        "cannot connect to it)",
    ]


class Dns(TypedDict):
    """The DNS zone and this node's name server."""

    zone: str
    is_listening: bool
    error: str | None
    nodes: list[ZoneNode]
    queries: Annotated[dict[str, int], "Query counts: `udp`, `tcp` and `limited` (rate limited)"]


class Alert(TypedDict):
    """A problem that needs an operator's attention."""

    level: Literal["error", "warning"]
    text: str
    command: Annotated[str, "Command that shows details or fixes the problem"]


class Status(TypedDict):
    """The current state of a node."""

    schema_version: int
    id: str
    version: str
    started_at: Annotated[str, "RFC 3339"]
    uptime_s: float
    ready: bool
    reasons: Annotated[list[str], "Why the node is not ready, as in `/readyz`"]
    members: Annotated[list[MemberHealth], "All members of the cluster, including this node"]
    report_pending: NotRequired[
        Annotated[bool, "Whether the cluster has yet to store this node's region and version"]
    ]
    alerts: Annotated[list[Alert], "Current problems of this node and the cluster, errors first"]
    failures: NotRequired[Failures | None]
    edge: Edge
    https: NotRequired[Https | None]
    dns: NotRequired[Annotated[Dns | None, "Null if no DNS zone is configured"]]
    site_count: NotRequired[int]
    certificates: Annotated[list[CertificateFile], "Certificates used within the cluster"]
    admin: Admin
    cache: Cache
    slab: Slab
    origins: list[Origin]
    store: Annotated[Store | None, "Null if the node runs without the KV store"]
    shared: Annotated[Shared | None, "Null on a node without a cluster"]
    revision: NotRequired[
        Annotated[RevisionStatus | None, "Null if the node uses a local configuration"]
    ]


class ControlPlane(TypedDict):
    """The backend that stores the cluster's shared state."""

    kind: Literal["raft", "etcd"]
    endpoint: NotRequired[str]
    error: NotRequired[str]


class LiveNode(TypedDict):
    """A node that serves cached objects to its peers."""

    node: int
    content_address: str
    load: Annotated[int, "In thousandths"]


class Shared(TypedDict):
    """The state of the shared cache: live nodes, object directory and purges."""

    control_plane: ControlPlane
    epoch: int
    nodes: list[LiveNode]
    entries: Annotated[
        int, "Entries in the object directory, for all nodes: large, popular and uploaded objects"
    ]
    entry_bytes: Annotated[int, "Memory used by the object directory"]
    purge_position: Annotated[int, "Sequence number of the last purge applied on this node"]
    purge_last: Annotated[int, "Sequence number of the last known purge"]
    purge_catchup: Annotated[
        bool, "Whether objects from before the restart are withheld until missed purges are applied"
    ]
    purge_revalidating: Annotated[
        bool, "Whether objects are revalidated because `cluster.purge_lag_max` is exceeded"
    ]
    pending: Annotated[int, "Announcements that are not sent yet"]
    counts: dict[str, int]
