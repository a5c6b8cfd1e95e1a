"""Schemas of the documents of a node. Features add to them through `Feature.schema_fields`."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from neuro.server.cache_sharing_status import Shared
from neuro.telemetry.schemas.kv_stats import Store
from neuro.telemetry.schemas.member_health import MemberHealth
from neuro.telemetry.schemas.node_stats import (
    Cache,
    Capacity,
    Edge,
    Origin,
    SizeClass,
    SlabCounters,
)
from neuro.telemetry.schemas.status import (
    Admin,
    Alert,
    BrokenSite,
    CertificateFile,
    Failures,
    SupervisorState,
)


class Slab(SlabCounters, Capacity):
    """The cache storage: a file that is partly or completely held in memory."""

    size_classes: Annotated[list[SizeClass], "Size classes that own at least one page"]


class Totals(TypedDict):
    """The part of a node's status that needs no login. It has no URLs, paths or settings."""

    schema_version: int
    id: str
    version: str
    started_at: Annotated[str, "RFC 3339"]
    uptime_s: float
    ready: bool
    reasons: Annotated[list[str], "Why the node is not ready, as in `/readyz`"]
    cache: Cache


class Status(Totals):
    """The current state of a node."""

    problems: Annotated[list[str], "Why the cluster is not healthy; empty if it is"]
    members: Annotated[list[MemberHealth], "All members of the cluster, including this node"]
    report_pending: NotRequired[
        Annotated[bool, "Whether the cluster has yet to store this node's region and version"]
    ]
    alerts: Annotated[list[Alert], "Current problems of this node and the cluster, errors first"]
    failures: NotRequired[Failures | None]
    access_log_error: NotRequired[Annotated[str | None, "Why the access log is not being written"]]
    history_error: NotRequired[Annotated[str | None, "Why the request history is paused"]]
    supervisor: NotRequired[SupervisorState | None]
    edge: Edge
    site_count: NotRequired[int]
    broken_sites: NotRequired[Annotated[list[BrokenSite], "At most 100, those that are down first"]]
    reload_error: NotRequired[Annotated[str | None, "Why the last reload was rejected"]]
    needs_restart: NotRequired[
        Annotated[list[str], "Reloaded keys that apply only after a restart"]
    ]
    certificates: Annotated[list[CertificateFile], "Certificates used within the cluster"]
    admin: Admin
    slab: Slab
    origins: list[Origin]
    store: Annotated[Store | None, "Null if the node runs without the KV store"]
    shared: Annotated[Shared | None, "Null on a node without a cluster"]


class LiveEvent(TypedDict):
    """The event that the dashboard receives every second."""

    now: Annotated[float, "Unix time"]
    alerts: list[Alert]
    status: Status
    objects_from_peers: Annotated[int, "Objects received from other nodes since the node started"]
    is_demo: Annotated[bool, "Whether the node belongs to `neurocache test start --demo`"]
