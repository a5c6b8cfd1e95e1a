"""What the engine tells of a miss that it has answered itself, and whether Python would agree.

Owns reading such a report (zig/src/fastpath/miss_report.zig), and judging its request again by the
rules
themselves: what was sent, what was answered and what was stored must be the same to the byte.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.cache import (
    WORDS,
    Freshen,
    Outcome,
    PassThrough,
    Reject,
    Serve,
    StoredResponse,
    StorePlan,
    StreamOnly,
    build_first_reply,
    build_reply,
    plan_request,
)
from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import SOFT_PURGED
from neuro.engine.abi_constants import PackedReader
from neuro.http.caching.conditional_requests import not_modified_fields, stored_etag
from neuro.http.headers import Headers
from neuro.proxy.site_response_sender import passed_status, stored_status
from neuro.upstream.response import HeadAlone, ResponseHead

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.cache import CacheRequest, Fetch, ResponsePlan, Revalidate
    from neuro.native import RequestEvent
    from neuro.proxy.site_handler import SiteHandler

FORWARDS: Final = ("method", "uri-miss", "stale")
"""`Forward` in zig/src/fastpath/miss_context.zig."""
STORED_DIFFERS: Final = "stored response"
"""The result of `find_difference` if the cached object is affected, not only one exchange."""


class Report(NamedTuple):
    """One miss; times in wall seconds."""

    origin: int
    era: int
    weight: int  # how many it stands for; 0: it is no part of the sample
    first_byte_us: int
    origin_status: int
    minor_version: int
    status: int
    outcome: int
    forward: int
    is_stored: int
    may_collapse: int
    request_time_s: int
    response_time_s: int
    is_checked: int  # `evidence` follows
    reason: str
    lines: bytes  # of the response
    evidence: PackedReader

    @classmethod
    def from_bytes(cls, data: bytes) -> Report:
        """The note of its event."""
        note = PackedReader(data)
        numbers = note.read_integers(len(cls._fields) - 3)
        return cls._make((*numbers, note.read_bytes().decode("ascii"), note.read_bytes(), note))


class _Object(NamedTuple):
    """What was in the slab."""

    key: bytes
    headers: bytes
    fields_304: bytes
    meta: bytes
    etag: bytes
    status: int
    body_length: int
    born: int
    expires: int
    stale_while_revalidate_s: int
    stale_if_error_s: int
    last_modified: int
    flags: int

    @classmethod
    def read(cls, note: PackedReader) -> _Object | None:
        key = note.read_bytes()
        return (
            cls._make((key, *(note.read_bytes() for _ in range(4)), *note.read_integers(8)))
            if key
            else None
        )


def find_difference(site: SiteHandler, facts: RequestEvent, report: Report) -> str | None:
    """In what the engine has done otherwise than Python would have; None: in nothing."""
    stale, kept = _Object.read(report.evidence), _Object.read(report.evidence)
    sent, shown = report.evidence.read_bytes(), report.evidence.read_bytes()
    policy = replace(site.policy, find_rate=None)
    request = site.request_origin(facts, Headers(facts.headers), has_body=facts.has_body)
    stored = None if stale is None else StoredResponse.from_object(stale)
    now_s = report.response_time_s
    requested = plan_request(request, stored, now_s, policy, is_uncacheable=not report.may_collapse)
    if isinstance(requested, Serve | Reject):
        return "decision to fetch"
    if sent != _write_request(site, facts, requested):
        return "origin request"
    fields = Headers.from_bytes(report.lines)
    told = fields.get(b"content-length")
    length = kept.body_length if kept is not None else told and int(told)
    head = ResponseHead(report.origin_status, report.minor_version, fields, length or None)
    shaped = site.fetcher.shape(
        facts, request, HeadAlone(head, site.origins.own.url), requested, now_s
    )
    nonce = 0 if kept is None else EntryMeta.from_bytes(kept.meta).nonce
    plan, own = shaped.plan(request, requested, (report.request_time_s, now_s), policy, nonce=nonce)
    if not _is_kept_alike(plan, kept, stale) or getattr(plan, "reason", "") != report.reason:
        return STORED_DIFFERS
    status, lines = _format_response(request, requested, plan, own, report)
    if site.rules.x_cache:
        lines = lines.append(b"X-Cache", WORDS[report.outcome])
    return None if (status, lines.to_bytes()) == (report.status, shown) else "client response"


def _write_request(
    site: SiteHandler, facts: RequestEvent, requested: Fetch | Revalidate | PassThrough
) -> bytes:
    async def body() -> AsyncIterator[bytes]:
        yield b""

    upstream = site.forwarder.request(
        facts,
        requested.method,
        requested.fields,
        body() if facts.has_body else None,
        is_cached=not isinstance(requested, PassThrough),
    )
    member = site.origins.own.find_plain()
    return b"" if member is None else member.adapt(upstream).write_head()


def _is_kept_alike(plan: ResponsePlan, kept: _Object | None, stale: _Object | None) -> bool:
    if kept is None or not isinstance(plan, StorePlan | Freshen):
        return kept is None and isinstance(plan, StreamOnly)
    found = StoredResponse.from_object(kept)
    fields = Headers.from_bytes(kept.headers)
    wanted = plan.as_stored() if isinstance(plan, StorePlan) else plan.stored
    wanted = replace(wanted, body_length=found.body_length, flags=wanted.flags & ~SOFT_PURGED)
    if wanted.fields == fields:  # whoever reads a large one moves a Date from before its birth
        found = replace(found, fields=fields)
    is_untouched = stale is not None and (stale.meta, stale.headers) == (kept.meta, kept.headers)
    if isinstance(plan, Freshen) and is_untouched:
        # Only its times were written; its dates follow from those, give or take what it took.
        dates = (b"date", b"expires")
        wanted = replace(wanted, meta=found.meta, fields=wanted.fields.without(*dates))
        found = replace(found, fields=found.fields.without(*dates))
    beside = (not_modified_fields(fields).to_bytes(), stored_etag(fields) or b"")
    is_dated = not isinstance(plan, StorePlan) or plan.last_modified_s == kept.last_modified
    return found == wanted and beside == (kept.fields_304, kept.etag) and is_dated


def _format_response(
    request: CacheRequest,
    requested: Fetch | Revalidate | PassThrough,
    plan: ResponsePlan,
    fields: Headers,
    report: Report,
) -> tuple[int, Headers]:
    status, now_s = stored_status(requested, report.origin_status), report.response_time_s
    if isinstance(plan, StorePlan) and report.outcome == Outcome.MISS:
        reply = build_first_reply(request, fields, plan.as_stored(), now_s, status)
    elif isinstance(plan, Freshen) and report.outcome == Outcome.REVALIDATED:
        reply = build_reply(request, plan.stored, now_s, status)
    else:
        said = passed_status(requested, report.origin_status, report.reason).to_bytes()
        return report.origin_status, fields.without(b"content-length").append(b"Cache-Status", said)
    return reply.status, reply.fields
