"""Admin endpoints for health checks, metrics, node status, configuration reloads and restarts."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Protocol, TypedDict

from starlette.responses import JSONResponse, PlainTextResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation, Parameter
from neuro.admin.authorization import error_response
from neuro.admin.schemas.stats import Readiness, Reload
from neuro.admin.schemas.status import Status
from neuro.errors import RestartFailed
from neuro.telemetry.metrics import CONTENT_TYPE

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


class Restart(TypedDict):
    """A restart that has begun."""

    pid: Annotated[int, "ID of the new process"]


class HealthView(Protocol):
    """The node interface for health checks, metrics, status and configuration."""

    def get_unready_reasons(self) -> Sequence[str]:
        """Return the reasons why the node should not receive traffic; empty if it is ready."""
        ...

    def get_warnings(self) -> Sequence[str]:
        """Return the codes of cluster problems that do not affect this node's readiness."""
        ...

    def get_store_unready_reasons(self) -> Sequence[str] | None:
        """Return the reasons why this node's KV store is not ready, or None if it is disabled."""
        ...

    def describe(self) -> dict[str, Any]:
        """Return the node's status document, served at `/api/v1/status`."""
        ...

    def render_metrics(self) -> bytes:
        """Return the node's metrics in Prometheus text format, served at `/metrics`."""
        ...

    def describe_config(self) -> dict[str, str]:
        """Return the active configuration as a map from dotted key to value."""
        ...

    async def reload(self, *, by: str, is_dry_run: bool) -> dict[str, Any]:
        """Reload the configuration file, and return a report of the changes and errors."""
        ...

    async def restart(self, *, by: str) -> int:
        """Begin a restart, and return the ID of the new process. Raises `RestartFailed`."""
        ...


def list_health_operations(view: HealthView) -> Iterator[Operation]:
    """Yield the unauthenticated operations for liveness, readiness and Prometheus metrics."""

    async def check_health(_: Call) -> Response:
        return PlainTextResponse("ok\n")

    async def check_readiness(_: Call) -> Response:
        return readiness_response(view.get_unready_reasons(), view.get_warnings())

    async def check_store_readiness(_: Call) -> Response:
        found = view.get_store_unready_reasons()
        if found is None:
            return error_response(404, "no_store", "the KV store is disabled on this node")
        return readiness_response(found)

    async def show_metrics(_: Call) -> Response:
        return Response(view.render_metrics(), headers={"content-type": CONTENT_TYPE})

    yield Operation(
        path="/healthz",
        text="Liveness check: the process is running and its event loop is responsive",
        run=check_health,
        media_type="text/plain",
    )
    yield Operation(
        path="/readyz",
        text="Readiness check: whether the node should receive traffic",
        run=check_readiness,
        response_type=Readiness,
        other_responses={503: Readiness},
    )
    yield Operation(
        path="/readyz/store",
        text="Readiness check of this node's member of the KV store",
        run=check_store_readiness,
        response_type=Readiness,
        other_responses={503: Readiness},
        errors={404: "The KV store is disabled"},
    )
    yield Operation(
        path="/metrics",
        text="Get the Prometheus metrics",
        run=show_metrics,
        media_type="text/plain",
    )


def list_node_operations(view: HealthView) -> Iterator[Operation]:
    """Yield the admin API operations for node status, its configuration and restarts."""

    async def show_status(_: Call) -> Response:
        return JSONResponse(view.describe())

    async def show_config(_: Call) -> Response:
        return JSONResponse(view.describe_config())

    async def reload(call: Call) -> Response:
        report = await view.reload(by=call.actor, is_dry_run=call.values["dry_run"])
        return JSONResponse(report, status_code=422 if report["errors"] else 200)

    async def restart(call: Call) -> Response:
        try:
            return JSONResponse({"pid": await view.restart(by=call.actor)})
        except RestartFailed as error:
            return error_response(409, error.code, error.message)

    yield Operation(
        path="/api/v1/status",
        text="Get the status of the node",
        run=show_status,
        response_type=Status,
    )
    yield Operation(
        path="/api/v1/config",
        text="Get the active configuration as a map from key to value. Values of "
        "`request_headers` are omitted because they may be secret",
        run=show_config,
        response_type=dict[str, str],
    )
    yield Operation(
        path="/api/v1/config/reload",
        method="POST",
        text="Reload the configuration file",
        run=reload,
        access=Access.LOCAL,
        what="configuration reloads",
        code="reload_invalid",
        parameters=(
            Parameter("dry_run", "Report the changes without applying them", default=False),
        ),
        response_type=Reload,
        other_responses={422: Reload},
    )
    yield Operation(
        path="/api/v1/restart",
        method="POST",
        text="Replace the node's process without refusing connections, like `neurocache ctl "
        "restart`. Responds when the new process has loaded its configuration",
        run=restart,
        access=Access.OPERATE,
        what="restarts",
        code="restart_invalid",
        response_type=Restart,
        errors={409: "The restart failed, and the running process continues"},
    )


def readiness_response(reasons: Sequence[str], warnings: Sequence[str] = ()) -> Response:
    body = {"ready": not reasons, "reasons": list(reasons)}
    if warnings:
        body["warnings"] = list(warnings)
    return JSONResponse(body, status_code=503 if reasons else 200)
