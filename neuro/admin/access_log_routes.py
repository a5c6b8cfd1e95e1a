"""Admin endpoint that streams the access log as server-sent events, one JSON object each."""

from __future__ import annotations

import json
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
from neuro.telemetry.access_log_format import AccessLine, format_json
from neuro.telemetry.access_log_tail import PATTERN_LENGTH_MAX, TapInvalid, parse_filter

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from neuro.telemetry.access_log_tail import AccessTap, LineFilter

HEARTBEAT_INTERVAL_S: Final = 10.0
"""Idle time after which an SSE comment is sent, so that a disconnected client is detected."""
_FILTERS: Final = (
    ("site", "Site name"),
    ("host", "Request host"),
    ("status", "Status code such as `404`, or class such as `4xx`"),
    ("cache_status", "Cache status such as `MISS`"),
    ("path", "Pattern for the path and query, with `*` and `?`"),
)


class LogView(Protocol):
    """The node interface that the access log endpoint needs."""

    def find_access_tap(self) -> AccessTap | None:
        """Return the source of live access log entries, or None if it is not available."""
        ...

    def is_host_of(self, site: str, authority: str) -> bool:
        """Whether the site named `site` serves the host `authority`. Thread-safe."""
        ...


def list_log_operations(view: LogView) -> Iterator[Operation]:
    """Yield the admin API operation that streams the access log."""

    async def stream_log(call: Call) -> Response:
        tap = view.find_access_tap()
        if tap is None:
            text = "access log not available: the node is still starting; try again shortly"
            return error_response(409, "access_log_off", text)
        try:
            body = _stream_log(tap, parse_filter(dict(call.request.query_params), view.is_host_of))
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
        parameters=tuple(
            Parameter(name, text, "", maximum=PATTERN_LENGTH_MAX) for name, text in _FILTERS
        ),
        response_type=LogLine,
        media_type=EVENT_STREAM_TYPE,
        errors={409: "The node is still starting"},
    )


async def _stream_log(tap: AccessTap, line_filter: LineFilter) -> AsyncIterator[str]:
    listener = tap.subscribe(line_filter)
    try:
        yield ""
        yield ": follows\n\n"
        async for lines, lost in listener.follow(HEARTBEAT_INTERVAL_S):
            events = [f"event: lost\ndata: {json.dumps({'lost': lost})}\n\n"] if lost else []
            events += [f"data: {_format(line)}\n\n" for line in lines]
            yield "".join(events) or ": silence\n\n"
    finally:
        tap.unsubscribe(listener)


def _format(line: AccessLine) -> str:
    headers = [text.split(":", 1) for text in line.selecting.split("\n") if text]
    return format_json(line, headers=headers)


class LogLine(TypedDict):
    """One access log entry."""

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
