"""Slices: large representations kept piece by piece, each fetched when somebody needs it.

Owns the arithmetic of slices, their keys, what is asked of an origin for one, and whether its
answer is that slice. A *manifest* stands where the whole response would: it has its fields, its
freshness and no body. Slices are objects of their own below it. Their keys hold a number that was
made with the manifest, so a new manifest never meets the bytes of an old one; and an answer of an
origin becomes a slice only under the same strong validator and the same length, so versions are
never mixed.

Freshness, validation and purges concern the manifest; a purge finds the slices too, by the primary
key and the tags that they carry. Never copies bytes. The key format and the slice lengths are
defined in zig/src/slab/slice_layout.zig.

Source: RFC 9110 sections 13.1.5 (If-Range), 14.2 and 15.3.7;
docs/development/decisions/0097-slices.md.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from neuro import native
from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import (
    NEEDS_PYTHON,
    TIME_MAX_S,
    CacheRequest,
    OriginResponse,
    StoredResponse,
)
from neuro.cache.request_outcome_types import Fetch, Revalidate, StorePlan
from neuro.cache.site_cache_settings import SharedCachePolicy
from neuro.cache.slices.partial_content import read_part, strong_validator
from neuro.http.content.ranges import Span, first_range, select_spans
from neuro.http.headers import Header, Headers

UNSLICEABLE_KEYS_MAX: Final = 16_384
UNSLICEABLE_TTL_MS: Final = 600_000
"""An origin may learn to answer ranges, and a URL may get a validator."""

_POSITION_MAX: Final = 1 << 60  # no file ends there, and some clients name the largest number
_CONDITIONALS: Final = (
    *(b"if-none-match", b"if-modified-since", b"if-match", b"if-unmodified-since"),
    *(b"range", b"if-range"),
)


@dataclass(frozen=True, slots=True)
class Piece:
    """`length` bytes from `offset` of slice `number`."""

    number: int
    offset: int
    length: int


def is_manifest(stored: StoredResponse) -> bool:
    """Whether a stored response has its body in slices."""
    return stored.meta.slice_bytes > 0


def slice_span(number: int, slice_bytes: int, total: int) -> Span:
    """Where a slice lies; the last one may be shorter."""
    return Span(number * slice_bytes, native.slice_length(number, slice_bytes, total))


def pieces_of(span: Span, slice_bytes: int) -> Iterator[Piece]:
    """The pieces of slices that make up a span, in order; none for an empty one."""
    at = span.offset
    while at < span.end:
        number, offset = divmod(at, slice_bytes)
        length = min(slice_bytes - offset, span.end - at)
        yield Piece(number, offset, length)
        at += length


def slice_key(manifest: StoredResponse, number: int) -> bytes | None:
    """The key of a slice; None where it would be too long. Purges know it by its primary key."""
    return native.slice_key(manifest.key, manifest.meta.slice_nonce, number)


def slice_plan(manifest: StoredResponse, number: int) -> StorePlan | None:
    """How a slice is stored: without fields, never stale, for it is never served by itself."""
    meta = manifest.meta
    key = slice_key(manifest, number)
    if key is None:
        return None
    span = slice_span(number, meta.slice_bytes, meta.complete_length)
    return StorePlan(
        key=key,
        status=206,
        fields=Headers(),
        body_length=span.length,
        born_s=manifest.born_s,
        expires_s=TIME_MAX_S,
        stale_while_revalidate_s=0,
        stale_if_error_s=0,
        last_modified_s=0,
        flags=NEEDS_PYTHON,
        meta=EntryMeta(
            tags=meta.tags, part_offset=span.offset, complete_length=meta.complete_length
        ),
        reason="slice",
        may_share=False,
    )


# -------------------------------------------------------------------------------- asking


def first_number(request: CacheRequest, slice_bytes: int) -> int | None:
    """The slice that an unknown representation is asked for first: where the range begins.

    None: nobody knows where that is, for it is counted from the end, or is not to be understood.
    """
    place = _first_range(request)
    return None if place is None else place[0] // slice_bytes


def _first_range(request: CacheRequest) -> tuple[int, int | None] | None:
    return first_range(request.fields.get(b"range") or b"")


def range_line(number: int, slice_bytes: int, *, is_open: bool) -> Header:
    """Asks for a slice whose representation may be of any length, or for all from there on."""
    start = number * slice_bytes
    return b"Range", b"bytes=%d-%b" % (start, b"" if is_open else b"%d" % (start + slice_bytes - 1))


def _is_open(request: CacheRequest) -> bool:
    """Whether a range has no end, or one that no file reaches."""
    _, last = _first_range(request) or (0, None)
    return last is None or last >= _POSITION_MAX


def as_sliced(plan: Fetch, request: CacheRequest, policy: SharedCachePolicy) -> Fetch:
    """A plan for what is not stored, turned into one that may lead to slices.

    Who wants a range gets it from whole slices, so that others can use them. One without an end is
    asked for without an end: a second answer may come from a server that has another version. Who
    wants all asks for all, and the answer decides. A range counted from the end is asked for as it
    is.
    """
    if b"range" not in request.fields:
        return plan.as_sliceable()
    number = first_number(request, policy.slice_bytes)
    if number is None:
        return plan
    # Whether the client gets a part or the whole is its own condition's affair.
    lines = [(b"If-Range", value) for value in request.fields.get_all(b"if-range")]
    lines.append(range_line(number, policy.slice_bytes, is_open=_is_open(request)))
    return replace(
        plan,
        fields=plan.fields.without(*_CONDITIONALS).extend(lines),
        may_collapse=True,
        may_slice=True,
        slice_number=number,
    )


def as_sliced_again(plan: Revalidate, request: CacheRequest, now_s: int) -> Revalidate:
    """A validation whose answer may lead to slices, should the representation have changed.

    Who wants a part of what is in slices gets no more than slices then, never all of it.
    """
    if b"range" not in request.fields or not is_manifest(plan.stored):
        return replace(plan, may_slice=True)
    return with_slice(plan, wanted_number(request, plan.stored, now_s), is_open=_is_open(request))


def wanted_number(request: CacheRequest, manifest: StoredResponse, now_s: int) -> int:
    """The slice that the answer begins with."""
    total = manifest.meta.complete_length
    spans = select_spans(request.method, request.fields, manifest.fields, total, now_s)
    return spans[0].offset // manifest.meta.slice_bytes if isinstance(spans, tuple) else 0


def with_slice(plan: Revalidate, number: int, *, is_open: bool = False) -> Revalidate:
    """Asks for this slice as well, should the representation have changed."""
    line = range_line(number, plan.stored.meta.slice_bytes, is_open=is_open)
    fields = plan.fields.extend((line,))
    return replace(plan, fields=fields, slice_number=number, may_slice=True)


def slice_fields(request: Headers, manifest: StoredResponse, wanted: Span, now_s: int) -> Headers:
    """The request for bytes of a known representation, to be answered in that version only."""
    lines: list[Header] = [(b"Range", b"bytes=%d-%d" % (wanted.offset, wanted.end - 1))]
    validator = strong_validator(manifest.fields, now_s)
    if validator is not None:
        lines.append((b"If-Range", validator))
    return request.without(*_CONDITIONALS).extend(lines)


# --------------------------------------------------------------------------- answers


class SliceCheck(Enum):
    """What an origin's answer to a question for bytes of a known representation means."""

    IS_SLICE = "is-slice"
    CHANGED = "changed"  # the representation is another one now
    REFUSED = "refused"  # the origin does not answer ranges, or not in a way that can be trusted
    FAILED = "failed"  # it says nothing about the representation


_SAYS_CHANGED: Final = frozenset((200, 404, 410, 412, 416))


def check_slice(
    manifest: StoredResponse, wanted: Span, response: OriginResponse, now_s: int
) -> SliceCheck:
    """Whether the answer holds exactly the wanted bytes of exactly that representation."""
    known = strong_validator(manifest.fields, now_s)
    told = strong_validator(response.fields, now_s)
    is_same = known is not None and known == told
    if response.status == 206:
        part = read_part(response)
        if part is None:
            return SliceCheck.REFUSED
        if not is_same or part[1] != manifest.meta.complete_length:
            return SliceCheck.CHANGED
        return SliceCheck.IS_SLICE if part[0] == wanted else SliceCheck.REFUSED
    if response.status == 200 and is_same:
        return SliceCheck.REFUSED
    return SliceCheck.CHANGED if response.status in _SAYS_CHANGED else SliceCheck.FAILED


@dataclass(frozen=True, slots=True)
class FirstSlices:
    """What the first answer gives: the length of all, and the slices that its body is made of."""

    first: int
    last: int
    total: int


def read_first_slices(
    response: OriginResponse, number: int | None, now_s: int, policy: SharedCachePolicy
) -> FirstSlices | None:
    """The first slices of an unknown representation; None: the response is not one to slice.

    A 206 has to be whole slices from the one on that was asked for. A 200 is kept in slices only
    where it is too large to be stored whole and the origin says that it answers ranges.
    """
    size = policy.slice_bytes
    total = response.body_length
    is_small = total is None or total <= policy.object_bytes_max
    if response.status != 206 and is_small:  # nearly always: the rest need not be asked
        return None
    if strong_validator(response.fields, now_s) is None:
        return None
    if response.status == 206 and number is not None:
        part = read_part(response)
        if part is None or part[0].offset != number * size:
            return None
        is_whole_slices = part[0].end % size == 0 or part[0].end == part[1]
        return FirstSlices(number, (part[0].end - 1) // size, part[1]) if is_whole_slices else None
    if response.status != 200 or number is not None:
        return None  # whoever answers a range with the whole does not answer ranges
    if total is None or is_small:
        return None
    if b"bytes" not in [unit.lower() for unit in response.fields.list_members(b"accept-ranges")]:
        return None
    return FirstSlices(0, (total - 1) // size, total)


def continues(
    stored: StoredResponse | None, fields: Headers, total: int, slice_bytes: int, now_s: int
) -> bool:
    """Whether a new manifest is of the representation whose slices are stored already."""
    if stored is None or stored.meta.slice_bytes != slice_bytes:
        return False
    known = strong_validator(stored.fields, now_s)
    same = known is not None and known == strong_validator(fields, now_s)
    return same and stored.meta.complete_length == total


class UnsliceableKeys:
    """Keys whose representations cannot be kept in slices, for a while; monotonic milliseconds."""

    def __init__(
        self, *, keys_max: int = UNSLICEABLE_KEYS_MAX, ttl_ms: int = UNSLICEABLE_TTL_MS
    ) -> None:
        self._keys: OrderedDict[bytes, int] = OrderedDict()
        self._keys_max = keys_max
        self._ttl_ms = ttl_ms

    def add(self, key: bytes, now_ms: int) -> None:
        """From now on the key is fetched as a whole."""
        self._keys.pop(key, None)
        self._keys[key] = now_ms + self._ttl_ms
        if len(self._keys) > self._keys_max:
            self._keys.popitem(last=False)

    def holds(self, key: bytes, now_ms: int) -> bool:
        """Whether it is."""
        until_ms = self._keys.get(key)
        if until_ms is not None and until_ms <= now_ms:
            del self._keys[key]
            return False
        return until_ms is not None
