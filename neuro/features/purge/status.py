"""Status types and metrics of purging."""

from __future__ import annotations

from typing import Annotated, TypedDict

from neuro.telemetry.stat_declarations import (
    Gauge,
)


class PurgeNodes(TypedDict):
    """Progress of a purge in the cluster, as lists of node IDs."""

    applied: list[int]
    pending: list[int]
    down: list[int]


class PurgeReport(TypedDict):
    """The result of a purge or of its dry run."""

    sequence: Annotated[
        int | None, "Sequence number in the cluster, or on a node that has never had a peer"
    ]
    nodes: Annotated[PurgeNodes | None, "Null on a node without a cluster"]
    soft: bool
    dry_run: bool
    objects: Annotated[
        int | None,
        "Matching objects on this node, counting each variant; null if counting takes "
        "longer than 0.1 s",
    ]
    bytes: Annotated[int | None, "Size of these objects; null if `objects` is null"]
    sample: Annotated[list[str], "Some of the matching URLs"]


class PurgeStats(TypedDict):
    """This node's progress in applying the cluster's purges."""

    catchup_active: Annotated[
        int,
        Gauge(
            "purge_catchup_active",
            "1 while purges may have been missed, so objects from before the restart are not "
            "served",
        ),
    ]
    lag: Annotated[int, Gauge("purge_lag", "Cluster purges known to this node and not yet applied")]
    revalidating: Annotated[
        int,
        Gauge(
            "purge_revalidating",
            "1 while objects are revalidated because the node may be missing purges",
        ),
    ]
