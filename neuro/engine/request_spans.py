"""OpenTelemetry attributes for the spans of requests, including those that the engine reports."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.engine.abi_constants import PackedReader
from neuro.engine.cache import WORDS
from neuro.engine.cache.sensitive_urls import redact_query
from neuro.telemetry.spans import Span, get_recorder

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.queries import Query
    from neuro.native import RequestEvent
    from neuro.telemetry.spans import Attributes

_SERVER_ERROR: Final = 500
_NS_PER_US: Final = 1_000


def record_span(origin_title: Callable[[int], str], query: Query) -> None:
    """Export a finished span from zig/src/fetch/tracing.zig."""
    if (recorder := get_recorder()) is None:
        return
    reader, request = PackedReader(query.payload), query.request
    started_us, ended_us, number, status = reader.read_integers(4)
    kind, trace, parent, span_id, text = (reader.read_bytes().decode("ascii") for _ in range(5))
    span, at_ns = Span(recorder, kind, trace, parent), ended_us * _NS_PER_US
    span.id, span.started_ns = span_id, started_us * _NS_PER_US
    if kind == "request":
        span.name = request.method.decode("latin-1")
        end_request_span(span, request, status, number, text, at_ns=at_ns)
    elif kind == "store":
        span.end({"neurocache.is_stored": bool(number)}, at_ns=at_ns)
    else:
        span.name, span.is_client = origin_title(number), True
        if status:
            span.attributes["http.response.status_code"] = status
        path = request.target.partition(b"?")[0].decode("latin-1")
        span.end({"url.path": path}, text, at_ns=at_ns)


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
