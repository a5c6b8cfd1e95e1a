"""Collects a report from the members of a cluster, for an endpoint that combines them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from neuro.cluster.coordination.member_calls import Procedure, Reply, Request
    from neuro.edge.api.routing import FeatureServices
    from neuro.telemetry.schemas.request_history import HistoryGap

COLLECT_TIMEOUT_S: Final = scale_deadline(2)
"""Shorter than the timeout of `doctor`."""


async def collect_reports(
    services: FeatureServices, procedure: Procedure[Request, Reply], request: Request, node: int = 0
) -> tuple[list[Reply], list[HistoryGap]]:
    """Return the replies, and the members without one. `node` 0 selects all members."""
    nodes = [node] if node else services.list_nodes()
    replies = await services.calls.call_each(nodes, procedure, request, COLLECT_TIMEOUT_S)
    gaps: list[HistoryGap] = [{"node": n, "error": error} for n, error in replies.errors.items()]
    return list(replies.results.values()), gaps
