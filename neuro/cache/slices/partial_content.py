"""Parts of a representation: a stored 206, what it may answer, and how it becomes complete.

Owns the arithmetic of spans and the conditions of joining. One stored part is one span; a new part
that touches or overlaps it is joined with it, anything else replaces it. Never copies bytes: a
JoinPlan says which bytes of the stored body go before and after the ones that arrive.

Source: RFC 9111 sections 3.3 and 3.4; RFC 9110 sections 14 and 15.3.7.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from neuro.http.caching.conditional_requests import merge_fields, stored_etag
from neuro.http.caching.freshness import single_date_s
from neuro.http.content.digest import OF_WHOLE_CONTENT
from neuro.http.content.ranges import Span, Unsatisfiable, parse_content_range, select_spans
from neuro.http.headers import Header, Headers

if TYPE_CHECKING:
    from neuro.cache.http_messages import CacheRequest, OriginResponse, StoredResponse
    from neuro.cache.site_cache_settings import SharedCachePolicy


@dataclass(frozen=True, slots=True)
class JoinPlan:
    """How the body of a part to be stored comes about.

    `before` and `after` are spans of the stored body, in bytes of that body, copied around what
    arrives; `shown` is what the request that fetched it gets, in bytes of the representation.
    """

    before: Span
    after: Span
    shown: Span


_NONE = Span(0, 0)


def part_span(stored: StoredResponse) -> Span:
    """The span of the representation that a stored 206 holds."""
    return Span(stored.meta.part_offset, stored.body_length or 0)


def is_part(stored: StoredResponse) -> bool:
    """Whether a stored response is a part of a representation."""
    return stored.status == 206


def covers(request: CacheRequest, stored: StoredResponse, now_s: int) -> bool:
    """Whether a stored part is all that an answer to this request needs.

    Source: RFC 9111 section 3.3: "wholly within the incomplete response".
    """
    total = stored.meta.complete_length
    spans = select_spans(request.method, request.fields, stored.fields, total, now_s)
    if isinstance(spans, Unsatisfiable):
        return True
    if spans is None:
        return False
    held = part_span(stored)
    return all(held.offset <= span.offset and span.end <= held.end for span in spans)


def strong_validator(fields: Headers, now_s: int) -> bytes | None:
    """The strong validator of a response as it goes into If-Range; None: it has none.

    Source: RFC 9110 sections 8.8.1, 8.8.2.2 and 13.1.5.
    """
    etag = stored_etag(fields)
    if etag is not None:
        return None if etag.startswith(b"W/") else etag
    modified_s = single_date_s(fields, b"last-modified", now_s)
    date_s = single_date_s(fields, b"date", now_s)
    if modified_s is None or date_s is None or date_s <= modified_s:
        return None
    return fields.get(b"last-modified")


def completion_lines(
    stored: StoredResponse, now_s: int, policy: SharedCachePolicy
) -> list[Header] | None:
    """Range and If-Range that ask for all that a stored part lacks; None: ask for the whole.

    Only a part at one end can be completed by one range.
    Source: RFC 9111 section 3.3; RFC 9110 section 14.2.
    """
    held, total = part_span(stored), stored.meta.complete_length
    if held.offset == 0:
        wanted = b"bytes=%d-" % held.end
    elif held.end == total:
        wanted = b"bytes=0-%d" % (held.offset - 1)
    else:
        return None
    validator = strong_validator(stored.fields, now_s)
    if validator is not None:
        return [(b"Range", wanted), (b"If-Range", validator)]
    return [(b"Range", wanted)] if policy.combines_without_validator else None


def read_part(response: OriginResponse) -> tuple[Span, int] | None:
    """Span and complete length of a 206 that may be stored; None: multipart, unknown, at odds.

    Source: RFC 9110 sections 14.4 and 15.3.7.1.
    """
    value = response.fields.get_single(b"content-range")
    parsed = None if value is None else parse_content_range(value)
    if parsed is None or parsed[1] is None or response.body_length != parsed[0].length:
        return None
    return parsed[0], parsed[1]


def may_join(
    stored: StoredResponse, response: Headers, total: int, now_s: int, policy: SharedCachePolicy
) -> bool:
    """Whether a new part and the stored one are parts of the same representation.

    Source: RFC 9110 section 15.3.7.3 (the same strong validator); RFC 9111 section 3.4.
    """
    if not is_part(stored) or stored.meta.complete_length != total:
        return False
    known = strong_validator(stored.fields, now_s)
    told = strong_validator(response, now_s)
    if known is None and told is None and policy.combines_without_validator:
        names = (b"etag", b"last-modified")
        return stored.is_fresh(now_s) and all(
            stored.fields.get_all(name) == response.get_all(name) for name in names
        )
    return known is not None and known == told


def plan_join(stored: StoredResponse | None, part: Span) -> tuple[Span, JoinPlan]:
    """The span that results from a new part beside the stored one, and how to make it.

    Where both have a byte, the newer one is kept.
    """
    if stored is None:
        return part, JoinPlan(_NONE, _NONE, part)
    held = part_span(stored)
    if held.end < part.offset or part.end < held.offset:
        return part, JoinPlan(_NONE, _NONE, part)  # a gap between them: the newer one stays
    before = Span(0, max(0, part.offset - held.offset))
    after_start = min(held.length, max(0, part.end - held.offset))
    after = Span(after_start, held.length - after_start)
    start = part.offset - before.length
    return Span(start, before.length + part.length + after.length), JoinPlan(before, after, part)


@dataclass(frozen=True, slots=True)
class Part:
    """What is to be stored when a 206 has arrived: status 200 once nothing is missing."""

    span: Span
    total: int
    status: int
    fields: Headers
    join: JoinPlan


def take_part(
    stored: StoredResponse | None,
    response: OriginResponse,
    fields: Headers,
    now_s: int,
    policy: SharedCachePolicy,
) -> Part | str | None:
    """The part to be stored, joined with a stored one where it may be; or why not.

    The newer fields replace the stored ones. Source: RFC 9111 sections 3.3 and 3.4.
    """
    if response.status != 206:
        return None
    read = read_part(response)
    if read is None:
        return "range-malformed"
    span, total = read
    known = stored
    if known is not None and not may_join(known, response.fields, total, now_s, policy):
        if not is_part(known):
            return "range-redundant"
        known = None
    result, join = plan_join(known, span)
    if result.length > policy.object_bytes_max:  # together they are too much: the newer one stays
        known = None
        result, join = plan_join(None, span)
    if known is not None and result != span:
        fields = merge_fields(known.fields, fields, policy.targets)
    is_complete = result == Span(0, total)
    fields = fields.without(b"content-range", *OF_WHOLE_CONTENT)
    return Part(result, total, 200 if is_complete else 206, fields, join)


def completes(
    stored: StoredResponse | None, response: OriginResponse, now_s: int, policy: SharedCachePolicy
) -> bool:
    """Whether a 206 is exactly what a stored part lacks, so that both make the whole."""
    part = read_part(response)
    if part is None or stored is None:
        return False
    if not may_join(stored, response.fields, part[1], now_s, policy):
        return False
    span, _ = plan_join(stored, part[0])
    return span == Span(0, part[1])
