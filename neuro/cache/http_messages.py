"""The messages that cache decisions look at: a request, an origin's response, a stored response.

Owns plain frozen values. Never holds bodies: a body is only ever a length here.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final, Protocol, cast

from neuro.cache.entry_meta import EntryMeta
from neuro.cache.key import has_implicit_vary
from neuro.http.caching.vary import ENCODING, selecting_values
from neuro.http.headers import Headers
from neuro.native import call_caching_rule
from neuro.record_decorator import record

# Object flags of the native library; tests/cache compares them with neuro._core.slab.
NEEDS_PYTHON: Final = 1
AUTHORIZED_OK: Final = 2
BODILESS: Final = 4
PREFETCHED: Final = 8
VARIANTS: Final = 16
TAGGED: Final = 64
SOFT_PURGED: Final = 32
ANY_COOKIE: Final = 128

# Wall seconds fit 32 bits in the slab; the last value means "never".
TIME_MAX_S: Final = 2**32 - 2


@record(frozen=True, slots=True)
class CacheRequest:
    """A request as the cache looks it up.

    Attributes:
        key: The primary cache key.
        fields: The headers by which the origin can select a response.
        unkeyed: The headers that might affect the response. Unless they all select its variant, the
            response is not shared (`neuro.cache.cookie_sharing_rules`).
        has_own_cookie: Whether the request has a session cookie or a message signature.
        is_image: Whether the request is for an optimized image. Its Accept then has the normal form
            of zig/src/rules/image_variant.zig, and is in `unkeyed`.
    """

    method: bytes
    key: bytes
    fields: Headers
    has_body: bool = False
    unkeyed: frozenset[bytes] = frozenset()
    has_own_cookie: bool = False
    is_image: bool = False

    @property
    def is_personal(self) -> bool:
        """Whether the request has credentials or a session cookie."""
        return self.has_own_cookie or b"authorization" in self.fields

    @property
    def unknown_headers(self) -> frozenset[bytes]:
        """The names in `unkeyed` that the client is responsible for."""
        return self.unkeyed - {b"accept"} if self.is_image else self.unkeyed

    @property
    def native(self) -> tuple[object, ...]:
        """The members of `CacheRequest` in zig/src/rules/origin/request.zig."""
        return (self.method, self.message, sorted(self.unkeyed))

    @property
    def message(self) -> tuple[object, ...]:
        """The members of `Request` in zig/src/http/caching/types.zig."""
        return (self.key, self.fields, self.has_own_cookie, has_implicit_vary(self.key), 0.0)

    @classmethod
    def from_native(cls, members: Any, *, has_body: bool = False) -> CacheRequest:
        """Build a request from the form that `native` has."""
        method, (key, headers, has_session_cookie, *_), unkeyed = members
        return cls(method, key, headers, has_body, frozenset(unkeyed), has_session_cookie)

    @property
    def flight_key(self) -> bytes:
        """The key that requests share if they may wait for the same response."""
        return cast("bytes", call_caching_rule("collapse_key", self.native))

    def anonymize(self, selecting: tuple[bytes, ...]) -> CacheRequest:
        """Return an anonymous request for the variant that the `selecting` headers select."""
        members = call_caching_rule("anonymize_request", self.native, selecting)
        return replace(self.from_native(members), is_image=self.is_image)

    def for_all(self, selecting: Iterable[bytes]) -> CacheRequest:
        """The question that this node asks for whoever comes, where these names select."""
        odd = self.unkeyed.difference(selecting)
        if not odd:
            return self
        fields = self.fields.without_set(odd)
        return CacheRequest(
            self.method,
            self.key,
            fields,
            self.has_body,
            self.unkeyed - odd,
            self.has_own_cookie,
            self.is_image,
        )

    def for_coding_of(self, meta: EntryMeta) -> CacheRequest:
        """The question about a copy that answers this request: in the coding that the copy has,
        or the origin would confirm, or send parts of, another one."""
        if ENCODING not in meta.vary_names:
            return self
        kept = meta.vary_values[meta.vary_names.index(ENCODING)]
        if kept is None or (kept,) == selecting_values((ENCODING,), self.fields):
            return self
        return replace(self, fields=self.fields.replace(b"Accept-Encoding", kept))


@record(frozen=True, slots=True)
class OriginResponse:
    """The final head of an origin's response, as it came."""

    status: int
    fields: Headers
    body_length: int | None = None


class ObjectView(Protocol):
    """What a slab object must show to be read as a stored response."""

    @property
    def key(self) -> bytes: ...
    @property
    def status(self) -> int: ...
    @property
    def headers(self) -> bytes: ...
    @property
    def meta(self) -> bytes: ...
    @property
    def body_length(self) -> int | None: ...
    @property
    def born(self) -> int: ...
    @property
    def expires(self) -> int: ...
    @property
    def stale_while_revalidate_s(self) -> int: ...
    @property
    def stale_if_error_s(self) -> int: ...
    @property
    def flags(self) -> int: ...


@record(frozen=True, slots=True)
class StoredResponse:
    """A stored response, or a Vary marker (`meta.is_marker`); times in wall seconds.

    Only `born_s` may lie before 1970, where somebody upstream states such an age.
    """

    key: bytes
    status: int
    fields: Headers
    body_length: int | None
    born_s: int
    expires_s: int
    stale_while_revalidate_s: int
    stale_if_error_s: int
    flags: int
    meta: EntryMeta
    needs_revalidation: bool = False
    """Whether a purge may have been missed, so that even a fresh response is revalidated."""

    @classmethod
    def from_object(cls, view: ObjectView) -> StoredResponse:
        """Reads a slab object; copies nothing but its field lines and meta.

        Raises:
            EntryMalformed: the object's meta is not ours or of another version.
            InvalidHeaderError: the field lines are damaged.
        """
        # A revalidation may have left the stored dates behind (zig/src/proxy/date_rebase.zig).
        head = call_caching_rule("rebase_dates", view.headers, view.body_length or 0, view.born)
        fields, meta = Headers.from_bytes(head), EntryMeta.from_bytes(view.meta)
        born_s = view.born
        if born_s == 0 and (age := fields.get(b"age")) is not None:
            born_s = meta.response_time_s - int(
                age
            )  # before 1970: see neuro.cache.response_store_decision
        return cls(
            key=view.key,
            status=view.status,
            fields=fields,
            body_length=view.body_length,
            born_s=born_s,
            expires_s=view.expires,
            stale_while_revalidate_s=view.stale_while_revalidate_s,
            stale_if_error_s=view.stale_if_error_s,
            # The meta says the one; the other is about the next hit, not about the response.
            flags=view.flags & ~(TAGGED | PREFETCHED),
            meta=meta,
        )

    def with_fields(self, fields: Headers) -> StoredResponse:
        """The same response under other field lines."""
        return StoredResponse(
            self.key,
            self.status,
            fields,
            self.body_length,
            self.born_s,
            self.expires_s,
            self.stale_while_revalidate_s,
            self.stale_if_error_s,
            self.flags,
            self.meta,
        )

    @property
    def whole_length(self) -> int | None:
        """The length of the representation, of which a part or slices may be all that is stored."""
        return self.meta.complete_length or self.body_length

    @property
    def freshness(self) -> tuple[object, ...]:
        """The members of `Stored` in zig/src/http/caching/reuse.zig."""
        meta = self.meta
        times = (self.born_s, self.expires_s, self.stale_while_revalidate_s, self.stale_if_error_s)
        return (*times, meta.must_validate, meta.may_serve_stale, meta.freshness_source.encode())

    def age_s(self, now_s: int) -> int:
        """The current age, 0 or more. Source: RFC 9111 section 4.2.3."""
        return max(0, now_s - self.born_s)

    def ttl_s(self, now_s: int) -> int:
        """Seconds of freshness left; 0 or less means stale. Source: RFC 9111 section 4.2."""
        return self.expires_s - now_s

    def is_fresh(self, now_s: int) -> bool:
        """Whether the response may be reused without validation. Source: RFC 9111 section 4.2."""
        return now_s < self.expires_s
