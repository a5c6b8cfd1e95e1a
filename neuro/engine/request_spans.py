"""OpenTelemetry attributes for the spans of requests, including those that the engine reports."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.engine.cache import WORDS
from neuro.engine.cache.sensitive_urls import redact_query
from neuro.telemetry.spans import Span, get_recorder

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.abi.records import FinishedSpan
    from neuro.engine.queries import Query
    from neuro.native import RequestEvent
    from neuro.telemetry.spans import Attributes

_SERVER_ERROR: Final = 500
_NS_PER_US: Final = 1_000


def record_span(origin_title: Callable[[int], str], query: Query[FinishedSpan]) -> None:
    """Export a finished span from zig/src/fetch/tracing.zig."""
    if (recorder := get_recorder()) is None:
        return
    finished, request = query.payload, query.request
    detail, at_ns = finished.detail, finished.ended_us * _NS_PER_US
    span = Span(recorder, detail[0], finished.trace_id.decode(), finished.parent_id.decode())
    span.id, span.started_ns = finished.id.decode(), finished.started_us * _NS_PER_US
    if detail[0] == "request":
        response = detail[1]
        span.name = request.method.decode("latin-1")
        reason = response.reason.decode()
        end_request_span(span, request, response.status, response.outcome, reason, at_ns=at_ns)
    elif detail[0] == "store":
        span.end({"neurocache.is_stored": detail[1]}, at_ns=at_ns)
    else:
        attempt = detail[1]
        span.name, span.is_client = origin_title(attempt.origin), True
        if attempt.status:
            span.attributes["http.response.status_code"] = attempt.status
        path = request.target.partition(b"?")[0].decode("latin-1")
        span.end({"url.path": path}, attempt.error_code.decode(), at_ns=at_ns)


def end_request_span(
    span: Span, request: RequestEvent, status: int, outcome: int, reason: str, *, at_ns: int = 0
) -> None:
    """End a request's span with OpenTelemetry's attributes for HTTP servers."""
    path, _, query = request.target.partition(b"?")
    attributes: Attributes = {
        "http.request.method": span.name,
        "url.scheme": request.scheme.decode("latin-1"),
        "server.address": request.authority.decode("latin-1"),
        "url.path": path.decode("latin-1"),
        "client.address": request.client_address,
        "http.response.status_code": status,
        "neurocache.outcome": WORDS[outcome].decode("ascii"),
        "neurocache.reason": reason,
    }
    if query:
        attributes["url.query"] = redact_query(query).decode("latin-1")
    span.end(attributes, failure=reason if status >= _SERVER_ERROR else "", at_ns=at_ns)
