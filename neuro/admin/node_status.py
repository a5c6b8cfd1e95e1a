"""Admin endpoints for health checks, metrics, node status and configuration reloads."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from starlette.responses import JSONResponse, PlainTextResponse, Response

from neuro.admin.api.operation import Access, Call, Operation, Parameter
from neuro.admin.authorization import fault
from neuro.admin.schemas.stats import Readiness, Reload
from neuro.admin.schemas.status import Status
from neuro.telemetry.metrics import CONTENT_TYPE

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


class HealthView(Protocol):
    """The node interface for health checks, metrics, status and configuration."""

    def find_unready_reasons(self) -> Sequence[str]:
        """Return the reasons why the node should not receive traffic; empty if it is ready."""
        ...

    def find_warnings(self) -> Sequence[str]:
        """Return the codes of cluster problems that do not affect this node's readiness."""
        ...

    def find_store_reasons(self) -> Sequence[str] | None:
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


def list_health_operations(view: HealthView) -> Iterator[Operation]:
    """Yield the unauthenticated operations for liveness, readiness and Prometheus metrics."""

    async def tell_health(_: Call) -> Response:
        return PlainTextResponse("ok\n")

    async def tell_readiness(_: Call) -> Response:
        return _tell_readiness(view.find_unready_reasons(), view.find_warnings())

    async def tell_store_readiness(_: Call) -> Response:
        found = view.find_store_reasons()
        if found is None:
            return fault(404, "no_store", "the KV store is disabled on this node")
        return _tell_readiness(found)

    async def give_metrics(_: Call) -> Response:
        return Response(view.render_metrics(), headers={"content-type": CONTENT_TYPE})

    yield Operation(
        path="/healthz",
        text="Liveness check: the process is running and its event loop is responsive",
        run=tell_health,
        media_type="text/plain",
    )
    yield Operation(
        path="/readyz",
        text="Readiness check: whether the node should receive traffic",
        run=tell_readiness,
        form=Readiness,
        others={503: Readiness},
    )
    yield Operation(
        path="/readyz/store",
        text="Readiness check of this node's member of the KV store",
        run=tell_store_readiness,
        form=Readiness,
        others={503: Readiness},
        refusals={404: "The KV store is disabled"},
    )
    yield Operation(
        path="/metrics",
        text="Get the Prometheus metrics",
        run=give_metrics,
        media_type="text/plain",
    )


def list_node_operations(view: HealthView) -> Iterator[Operation]:
    """Yield the admin API operations for node status and for reading and reloading its config."""

    async def show_status(_: Call) -> Response:
        return JSONResponse(view.describe())

    async def show_config(_: Call) -> Response:
        return JSONResponse(view.describe_config())

    async def reload(call: Call) -> Response:
        report = await view.reload(by=call.actor, is_dry_run=call.values["dry_run"])
        return JSONResponse(report, status_code=422 if report["errors"] else 200)

    yield Operation(
        path="/api/v1/status", text="Get the status of the node", run=show_status, form=Status
    )
    yield Operation(
        path="/api/v1/config",
        text="Get the active configuration as a map from key to value. Values of "
        "`request_headers` are omitted because they may be secret",
        run=show_config,
        form=dict[str, str],
    )
    yield Operation(
        path="/api/v1/config/reload",
        method="POST",
        text="Reload the configuration file",
        run=reload,
        access=Access.HERE,
        what="configuration reloads",
        code="reload_invalid",
        parameters=(
            Parameter("dry_run", "Report the changes without applying them", default=False),
        ),
        form=Reload,
        others={422: Reload},
    )


def _tell_readiness(reasons: Sequence[str], warnings: Sequence[str] = ()) -> Response:
    body = {"ready": not reasons, "reasons": list(reasons)}
    if warnings:
        body["warnings"] = list(warnings)
    return JSONResponse(body, status_code=503 if reasons else 200)
