"""Admin endpoint for the state of overload protection.

The response contains no request URLs or client addresses, so it needs no authorization.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Call, Operation
from neuro.overload.stats_schema import Overload

if TYPE_CHECKING:
    from collections.abc import Iterator


class OverloadView(Protocol):
    """The node interface that the overload protection endpoint needs."""

    def describe_overload(self) -> dict[str, Any]:
        """Return the overload protection state and counters of each origin."""
        ...


def list_overload_operations(view: OverloadView) -> Iterator[Operation]:
    """Yield the read-only admin API operation that reports overload protection state."""

    async def show(_: Call) -> Response:
        return JSONResponse(view.describe_overload())

    yield Operation(
        path="/api/v1/overload",
        text="Get the overload protection state and counters of each origin",
        run=show,
        response_type=Overload,
    )
