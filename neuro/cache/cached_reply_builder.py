"""Replies made from stored responses: 200 as stored, 304, 206, 416, each with Age and Cache-Status.

Owns the head and the choice of bytes. Never checks whether the stored response may be used at all:
the life of a request did that.
"""

from __future__ import annotations

from neuro.cache.http_messages import CacheRequest, StoredResponse
from neuro.cache.request_outcome_types import Reply
from neuro.cache.slices.partial_content import is_part
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.caching.conditional_requests import is_not_modified, not_modified_fields
from neuro.http.content.digest import OF_WHOLE_CONTENT
from neuro.http.content.ranges import Span, Unsatisfiable, select_spans, unsatisfied_content_range
from neuro.http.dates import format_date
from neuro.http.headers import Headers


def build_reply(
    request: CacheRequest, stored: StoredResponse, now_s: int, status: CacheStatus
) -> Reply:
    """Answers a GET or HEAD from a stored response: preconditions first, then the range.

    Source: RFC 9110 section 13.2.2; RFC 9111 sections 4, 4.3.2 and 5.1.
    """
    fields = stored.fields
    if 200 <= stored.status < 300 and is_not_modified(
        request.fields, fields, now_s, stored.meta.response_time_s
    ):
        head = _with_age(not_modified_fields(fields), stored, now_s, status)
        return Reply(304, head, 0, None)
    spans = None
    total = stored.whole_length
    if stored.status in (200, 206) and total is not None:
        spans = select_spans(request.method, request.fields, fields, total, now_s)
    if isinstance(spans, tuple) and total is not None:
        if len(spans) == 1:
            return _partial_reply(stored, spans[0], total, now_s, status)
        return _multipart_reply(stored, spans, total, now_s, status)
    if isinstance(spans, Unsatisfiable) and total is not None:
        head = Headers(
            (
                (b"Date", format_date(now_s)),
                (b"Content-Range", unsatisfied_content_range(total)),
            )
        )
        return Reply(416, _with_age(head, stored, now_s, status), 0, 0)
    length = stored.body_length if is_part(stored) else total
    return Reply(stored.status, _with_age(fields, stored, now_s, status), 0, length)


def _partial_reply(
    stored: StoredResponse, span: Span, total: int, now_s: int, status: CacheStatus
) -> Reply:
    """A 206 with `span` of the representation; the caller knows that the stored body has it."""
    partial = stored.fields.without(*OF_WHOLE_CONTENT)
    partial = partial.replace(b"Content-Range", span.content_range(total))
    offset = span.offset - stored.meta.part_offset
    return Reply(206, _with_age(partial, stored, now_s, status), offset, span.length)


def _multipart_reply(
    stored: StoredResponse, spans: tuple[Span, ...], total: int, now_s: int, status: CacheStatus
) -> Reply:
    """A 206 with several spans; whoever sends it frames them (neuro.http.content.ranges)."""
    start = stored.meta.part_offset
    parts = tuple(
        (span.content_range(total), Span(span.offset - start, span.length)) for span in spans
    )
    fields = stored.fields.without(b"content-range", *OF_WHOLE_CONTENT)
    return Reply(206, _with_age(fields, stored, now_s, status), 0, None, parts)


def build_first_reply(
    request: CacheRequest,
    head: Headers,
    stored: StoredResponse,
    now_s: int,
    status: CacheStatus,
    shown: Span | None = None,
) -> Reply:
    """Answers the request whose response is being stored, from that response's own fields.

    Args:
        head: the fields for the client
        (`Forwarder.response_fields`);
            unlike the stored ones they still hold what is meant for this client only, and what
            caches before this one say of this request (RFC 9211 section 2).
        shown: the part that the origin sent, for a request that asked for a part of its own.
    """
    own = stored.with_fields(head.without(b"content-length"))
    if shown is not None and b"range" in request.fields:
        return _partial_reply(own, shown, stored.whole_length or 0, now_s, status)
    if shown is not None:
        own = own.with_fields(own.fields.without(b"content-range"))
    return build_reply(request, own, now_s, status)


def _with_age(fields: Headers, stored: StoredResponse, now_s: int, status: CacheStatus) -> Headers:
    # Ours is the last member of Cache-Status, nearest to the client (RFC 9211 section 2).
    return fields.without(b"age").extend(
        ((b"Age", b"%d" % stored.age_s(now_s)), (b"Cache-Status", status.to_bytes()))
    )
