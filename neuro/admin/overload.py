"""Whether origins suffer, and what became of those who stood in their lines.

Owns the path. It names no URL of a page and no client, so anybody who reaches the port may read it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from starlette.responses import JSONResponse, Response

from neuro.admin.api.operation import Call, Operation
from neuro.overload.schema import Overload

if TYPE_CHECKING:
    from collections.abc import Iterator


class LineView(Protocol):
    """What is asked of a node."""

    def describe_lines(self) -> dict[str, Any]:
        """The line of each origin."""
        ...


def list_line_operations(view: LineView) -> Iterator[Operation]:
    """To look; what a line does is set in the configuration."""

    async def show(_: Call) -> Response:
        return JSONResponse(view.describe_lines())

    yield Operation(
        path="/api/v1/overload",
        text="Get the overload protection state and counters of each origin",
        run=show,
        form=Overload,
    )
