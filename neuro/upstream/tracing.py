"""A question to an origin or another node, as a part of a traced request.

Owns what such a span says, and that whoever is asked learns whose part its work is. Never sends.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.errors import UpstreamError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from neuro.telemetry.spans import Span
    from neuro.upstream.request import UpstreamRequest
    from neuro.upstream.response import UpstreamResponse


async def trace_fetch(
    span: Span,
    request: UpstreamRequest,
    fetch: Callable[[UpstreamRequest], Awaitable[UpstreamResponse]],
) -> UpstreamResponse:
    """What `fetch` gives; the span lasts until the head of the answer is there."""
    span.is_client = True
    failure, facts = "cancelled", {"url.path": request.target.decode("latin-1").partition("?")[0]}
    try:
        response = await fetch(request.with_fields(span.inject(request.fields)))
    except UpstreamError as error:
        failure = error.code
        raise
    else:
        failure = ""
        span.attributes["http.response.status_code"] = response.head.status
        return response
    finally:
        span.end(facts, failure)
