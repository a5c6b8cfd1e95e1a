"""Admin endpoints that summarize the request history of all members."""

from typing import Annotated, Literal

from fastapi import Query

from neuro.edge.api.parameters import Node, Site
from neuro.edge.api.routing import Access, Json, Router
from neuro.server.admin.dependencies import Services
from neuro.server.reports.request_summary import (
    collect_history,
    summarize_latency,
    summarize_requests,
)
from neuro.telemetry.request_history_store import (
    HOUR_S,
    MINUTE_S,
    Kind,
    Selection,
    list_period_starts,
)
from neuro.telemetry.schemas.request_history import Latency, RequestSummary
from neuro.telemetry.schemas.stats import History

router = Router()

Span = Annotated[Literal["5m", "hour", "day", "month", "year"], Query(description="Time range")]


@router.route("GET", "/api/v1/requests", Access.READ)
async def list_past_requests(
    services: Services,
    kind: Annotated[Kind, Query(description="Responses to select")] = "5xx",
    span: Span = "day",
    hour: Annotated[
        int, Query(ge=0, le=1 << 32, description="Unix start time of one hour, instead of `span`")
    ] = 0,
    client: Annotated[str, Query(max_length=64, description="Client address as stored")] = "",
    site: Site = "",
    node: Node = 0,
) -> Json[RequestSummary]:
    """Rank the clients, URLs and miss reasons of past requests."""
    times = (hour, hour + HOUR_S) if hour else _find_bounds(span, services.clock.wall_s())
    return Json(await summarize_requests(services, Selection(kind, *times, site, client), node))


@router.route("GET", "/api/v1/latency", Access.READ)
async def get_latency(
    services: Services, span: Span = "day", site: Site = "", node: Node = 0
) -> Json[Latency]:
    """Return the response time percentiles of past requests."""
    selection = Selection("durations", *_find_bounds(span, services.clock.wall_s()), site)
    return Json(await summarize_latency(services, selection, node))


@router.route("GET", "/api/v1/history", Access.READ)
async def get_history(
    services: Services,
    since: Annotated[
        int, Query(ge=0, le=1 << 32, description="Unix time; only later points are returned")
    ] = 0,
) -> Json[History]:
    """Get each member's request rates and latencies of the last hour, with a point every 5 s."""
    return Json(await collect_history(services, since))


def _find_bounds(span: str, now_s: int) -> tuple[int, int]:
    """Return the same range as `/api/v1/analytics`, with a margin for other nodes' clocks."""
    return list_period_starts(span, now_s)[0], now_s + MINUTE_S
