"""Admin endpoints for health checks, metrics, node status, configuration reloads and restarts."""

from typing import Annotated

from fastapi import Query
from fastapi.responses import PlainTextResponse

from neuro.edge.api.routing import Access, Actor, ApiError, Json, Router
from neuro.errors import RestartFailed
from neuro.server.admin import monitoring
from neuro.server.admin.dependencies import Services
from neuro.server.reports.schemas import Status, Totals
from neuro.telemetry.schemas.stats import Readiness, Reload, Restart

router = Router()


@router.route("GET", "/healthz", Access.PUBLIC, errors={503: "An engine thread is stalled"})
async def check_health(services: Services) -> PlainTextResponse:
    """Liveness check: the Python event loop and every engine thread are responsive."""
    return monitoring.check_health(services)


@router.route("GET", "/readyz", Access.PUBLIC, errors={503: Readiness})
async def check_readiness(services: Services) -> Json[Readiness]:
    """Readiness check: whether the node should receive traffic."""
    return monitoring.check_readiness(services)


@router.route(
    "GET", "/readyz/store", Access.PUBLIC, errors={404: "The KV store is disabled", 503: Readiness}
)
async def check_store_readiness(services: Services) -> Json[Readiness]:
    """Readiness check of this node's member of the KV store."""
    return monitoring.check_store_readiness(services)


@router.route("GET", "/metrics", Access.PUBLIC)
async def get_metrics(services: Services) -> PlainTextResponse:
    """Get the Prometheus metrics."""
    return monitoring.get_metrics(services)


@router.route("GET", "/api/v1/totals", Access.PUBLIC)
async def get_totals(services: Services) -> Json[Totals]:
    """Get the part of the status that needs no login: readiness, and the totals of the cache."""
    return monitoring.get_totals(services)


@router.route("GET", "/api/v1/status", Access.READ)
async def get_status(services: Services) -> Json[Status]:
    """Get the status of the node."""
    return monitoring.get_status(services)


@router.route("GET", "/api/v1/config", Access.READ)
async def get_config(services: Services) -> Json[dict[str, str]]:
    """Get the active configuration as a map from key to value.

    Values that are not public are replaced by `(hidden)`.
    """
    return Json(services.reloader.loaded.describe())


@router.route(
    "POST", "/api/v1/config/reload", Access.OPERATE, code="reload_invalid", errors={422: Reload}
)
async def reload(
    services: Services,
    by: Actor,
    dry_run: Annotated[bool, Query(description="Report the changes without applying them")] = False,
) -> Json[Reload]:
    """Reload the configuration file."""
    report = await services.reloader.run(by=by, is_dry_run=dry_run)
    return Json(report.to_document(), 422 if report.errors else 200)


@router.route(
    "POST",
    "/api/v1/restart",
    Access.OPERATE,
    code="restart_invalid",
    errors={409: "The restart failed, and the running process continues"},
)
async def restart(services: Services, by: Actor) -> Json[Restart]:
    """Replace the node's worker without refusing connections, like `neurocache ctl restart`.

    Responds when the new worker has loaded its configuration. If it fails later, the status has
    the reason in `supervisor.restart_error`.
    """
    try:
        return Json({"pid": await services.restart(by)})
    except RestartFailed as error:
        raise ApiError(409, error.message, error.code) from error
