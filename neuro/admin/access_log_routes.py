"""Admin endpoint that streams the access log as server-sent events, one JSON object each."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final, Literal, NotRequired, Protocol, TypedDict

from starlette.responses import Response, StreamingResponse

from neuro.admin.api.endpoint_declaration import (
    EVENT_STREAM_TYPE,
    Access,
    Call,
    Operation,
    Parameter,
)
from neuro.admin.authorization import error_response
from neuro.config.sections.node import NODE_ID_MAX
from neuro.telemetry.access_log_tail import PATTERN_LENGTH_MAX, TapInvalid

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Mapping

_FILTERS: Final = (
    ("site", "Site name"),
    ("host", "Request host"),
    ("status", "Status code such as `404`, or class such as `4xx`"),
    ("cache_status", "Cache status such as `MISS`"),
    ("path", "Pattern for the path and query, with `*` and `?`"),
    ("client", "Client IP address, or network such as `192.0.2.0/24`"),
)


class LogView(Protocol):
    """The node interface that the access log endpoint needs."""

    def follow_log(self, filters: Mapping[str, str], node: int) -> AsyncIterator[str] | None:
        """Return the event stream of a member's access log, or None if this node is starting.

        Node 0 is this node. The stream's first item is empty, or it raises `TapInvalid`.
        """
        ...

    def follow_cluster_log(self, filters: Mapping[str, str]) -> AsyncIterator[str] | None:
        """Like `follow_log`, but merge the streams of all members."""
        ...


def list_log_operations(view: LogView) -> Iterator[Operation]:
    """Yield the admin API operation that streams the access log."""

    async def stream_log(call: Call) -> Response:
        filters = dict(call.request.query_params)
        filters.pop("node", None)
        filters.pop("cluster", None)
        if not call.values["cluster"]:
            body = view.follow_log(filters, call.values["node"])
        elif call.values["node"]:
            return error_response(400, TapInvalid.code, "give either `node` or `cluster`, not both")
        else:
            body = view.follow_cluster_log(filters)
        if body is None:
            text = "access log not available: the node is still starting; try again shortly"
            return error_response(409, "access_log_off", text)
        try:
            # Run the generator up to its first yield, so that an error can still set the HTTP
            # status.
            await anext(body)
        except TapInvalid as error:
            return error_response(400, error.code, error.message)
        return StreamingResponse(body, media_type=EVENT_STREAM_TYPE)

    yield Operation(
        path="/api/v1/log",
        text="Stream the access log as server-sent events, to at most 8 clients. An `event: "
        "lost` reports how many entries were dropped because the client read too slowly",
        run=stream_log,
        access=Access.READ,
        code=TapInvalid.code,
        parameters=(
            *(Parameter(name, text, "", maximum=PATTERN_LENGTH_MAX) for name, text in _FILTERS),
            Parameter(
                "node",
                "ID of the member whose log to stream; 0 is this node",
                0,
                maximum=NODE_ID_MAX,
            ),
            Parameter(
                "cluster",
                "Merge the logs of all members. An `event: excluded` has the `node` and `error` of "
                "a member whose log is unavailable",
                default=False,
            ),
        ),
        response_type=LogLine,
        media_type=EVENT_STREAM_TYPE,
        errors={409: "The node is still starting"},
    )


class LogLine(TypedDict):
    """One access log entry."""

    node: NotRequired[Annotated[int, "The member that served the request; only with `cluster`"]]
    ts: Annotated[str, "Time at which the request arrived, RFC 3339"]
    client: str | None
    scheme: NotRequired[Literal["http", "https"]]
    host: str
    method: str
    target: str
    protocol: str
    status: int
    bytes: Annotated[int, "Response body size"]
    duration_s: float
    aborted: NotRequired[
        Annotated[bool, "Whether the client disconnected before the response was complete"]
    ]
    cache: Annotated[str, "Cache status, such as `HIT` or `MISS`"]
    reason: str
    referer: str
    user_agent: str
    headers: Annotated[
        list[tuple[str, str]],
        "Request headers that commonly select a variant. For credentials and cookies, only "
        "their presence is shown",
    ]
