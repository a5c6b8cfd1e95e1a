"""Schema of `GET /api/v1/status`, which reports the current state of one node."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired

from typing_extensions import TypedDict

from neuro.telemetry.schemas.kv_stats import Store
from neuro.telemetry.schemas.member_health import MemberHealth
from neuro.telemetry.schemas.node_stats import Cache, Edge, Origin, Slab
from neuro.telemetry.schemas.prediction import PatternStats


class Expiry(TypedDict):
    """The end of a certificate's validity."""

    expires_at: str
    days_left: float
    expiring_soon: Annotated[bool, "Whether the certificate should be replaced now"]


_Source = TypedDict("_Source", {"from": str})


class Certificate(_Source, Expiry):
    """A certificate served to clients. `from` is its file or its issuing CA."""

    names: list[str]
    remarks: list[str]


class CertificateFile(Expiry):
    """A certificate used between nodes or for etcd."""

    file: str
    fix: Annotated[str, "Command that replaces it, if there is one"]


class AcmeOrder(TypedDict):
    """The state of the ACME certificate for one host name."""

    name: str
    has_certificate: bool
    failures: int
    reason: Annotated[str | None, "Why the last attempt failed"]
    next_try_at: str | None


class ServedCertificates(TypedDict):
    """The fields of `Https` that the certificate store reports."""

    source: str
    certificates: list[Certificate]
    error: str | None
    http3_error: Annotated[str | None, "Why the UDP port cannot be opened"]


class Https(ServedCertificates):
    """The certificates served to clients, and their source."""

    acme: Annotated[list[AcmeOrder] | None, "Null if ACME is not used"]
    public_url_error: Annotated[str | None, "Why peers do not redirect to `sharing.public_url`"]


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
    file_error: Annotated[str | None, "Why the node's changed file has not become a revision"]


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

    level: Literal["error", "warning", "notice"]
    text: str
    command: Annotated[str, "Command that shows details or fixes the problem"]
    page: Annotated[str, "Dashboard page with the details, such as `origins`; empty if none"]


class ControlPlane(TypedDict):
    """The backend that stores the cluster's shared state. Only etcd has the optional fields."""

    kind: Literal["raft", "etcd"]
    endpoint: NotRequired[str]
    error: NotRequired[str]
    following: NotRequired[bool]
    writable: NotRequired[bool]
    revision: NotRequired[int]
    log_bytes: NotRequired[int]
    requests: NotRequired[int]
    failures: NotRequired[int]
    restores: NotRequired[int]
    states_stored: NotRequired[int]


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
    purge_position: Annotated[int, "Sequence number of the last replicated purge applied here"]
    purge_last: Annotated[int, "Sequence number of the last known replicated purge"]
    purge_catchup: Annotated[
        bool, "Whether objects from before the restart are withheld until missed purges are applied"
    ]
    purge_revalidating: Annotated[
        bool, "Whether objects are revalidated because `cluster.purge_lag_max` is exceeded"
    ]
    pending: Annotated[int, "Announcements that are not sent yet"]
    counts: dict[str, int]
    patterns: PatternStats


class Crash(TypedDict):
    """A worker process that crashed or froze."""

    at_s: Annotated[float, "Unix time"]
    reason: str
    backtrace: Annotated[list[str], "Empty if the process could not write one, as after SIGKILL"]


class SupervisorState(TypedDict):
    """The crashes and restarts since `neurocache serve` was started."""

    pid: Annotated[int, "Process ID of the supervisor, which a restart does not change"]
    crashes: int
    last_crash: Crash | None
    restart_error: Annotated[str | None, "Why the last restart failed; null if it did not"]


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
    access_log_error: NotRequired[Annotated[str | None, "Why the access log is not being written"]]
    history_error: NotRequired[Annotated[str | None, "Why the request history is paused"]]
    parser_error: NotRequired[Annotated[str | None, "Why pages cannot be parsed for prediction"]]
    supervisor: NotRequired[SupervisorState | None]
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
    revision: NotRequired[Annotated[RevisionStatus | None, "Null without a control plane"]]
