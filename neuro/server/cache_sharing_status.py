"""Schema of the `shared` field of `GET /api/v1/status`."""

from __future__ import annotations

from typing import Annotated, TypedDict

from neuro.telemetry.schemas.status import ControlPlane


class LiveNode(TypedDict):
    """A node that serves cached objects to its peers."""

    node: int
    content_address: str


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
