"""A request as the cache looks it up, and the head of a stored response."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.abi import calls, records
from neuro.abi.constants import ObjectFlag
from neuro.engine.cache.entry_meta import EntryMeta
from neuro.engine.cache.key import has_implicit_vary
from neuro.engine.http.headers import Headers

if TYPE_CHECKING:
    from neuro.native import Object

NO_DIRECT_HIT: Final = ObjectFlag.NO_DIRECT_HIT
AUTHORIZED_OK: Final = ObjectFlag.AUTHORIZED_OK
PREFETCHED: Final = ObjectFlag.PREFETCHED
VARIANTS: Final = ObjectFlag.VARIANTS
TAGGED: Final = ObjectFlag.TAGGED
SOFT_PURGED: Final = ObjectFlag.SOFT_PURGED
ANY_COOKIE: Final = ObjectFlag.ANY_COOKIE

# Wall seconds fit 32 bits in the slab; the last value means "never".
TIME_MAX_S: Final = 2**32 - 2


@dataclass(frozen=True, slots=True)
class CacheRequest:
    """A request as the cache looks it up.

    Attributes:
        key: The primary cache key.
        fields: The headers by which the origin can select a response.
        unkeyed: The headers that might affect the response. Unless they all select its variant, the
            response is not shared.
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
    def unknown_headers(self) -> frozenset[bytes]:
        """The names in `unkeyed` that the client is responsible for."""
        return self.unkeyed - {b"accept"} if self.is_image else self.unkeyed

    @property
    def native(self) -> records.CacheRequest:
        """The request as the engine's functions take it."""
        message = records.Request(
            uri=self.key,
            headers=self.fields,
            has_session_cookie=self.has_own_cookie,
            has_implicit_vary=has_implicit_vary(self.key),
        )
        return records.CacheRequest(self.method, message, tuple(sorted(self.unkeyed)))

    @classmethod
    def from_native(cls, request: records.CacheRequest, *, is_image: bool = False) -> CacheRequest:
        """Build a request from the form that `native` has."""
        return cls(
            method=request.method,
            key=request.message.uri,
            fields=Headers(request.message.headers),
            unkeyed=frozenset(request.unkeyed),
            has_own_cookie=request.message.has_session_cookie,
            is_image=is_image,
        )

    @property
    def collapse_key(self) -> bytes:
        """The key that requests share if they may wait for the same response."""
        return calls.collapse_key(self.native)


@dataclass(frozen=True, slots=True)
class StoredResponse:
    """A stored response, or a Vary marker (`meta.is_marker`). Times are Unix seconds."""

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
    def from_object(cls, view: Object) -> StoredResponse:
        """Copy the head and the metadata of a slab object.

        Raises:
            EntryMalformed: The metadata is corrupt or of another version.
            InvalidHeaderError: The header lines are corrupt.
        """
        # The stored dates may predate a revalidation (zig/src/http/proxying/date_rebase.zig).
        head = calls.rebase_dates(view.headers, view.body_length or 0, view.born)
        fields, meta = Headers.from_bytes(head), EntryMeta.from_bytes(view.meta)
        return cls(
            key=view.key,
            status=view.status,
            fields=fields,
            body_length=view.body_length,
            born_s=view.born,
            expires_s=view.expires,
            stale_while_revalidate_s=view.stale_while_revalidate_s,
            stale_if_error_s=view.stale_if_error_s,
            # These two flags are bookkeeping of the slab, and do not describe the response.
            flags=view.flags & ~(TAGGED | PREFETCHED),
            meta=meta,
        )

    @property
    def whole_length(self) -> int | None:
        """The length of the representation, even if only a range or slices are stored."""
        return self.meta.complete_length or self.body_length

    def age_s(self, now_s: int) -> int:
        """The current age, 0 or more. Source: RFC 9111 section 4.2.3."""
        return max(0, now_s - self.born_s)

    def ttl_s(self, now_s: int) -> int:
        """Seconds of freshness left; 0 or less means stale. Source: RFC 9111 section 4.2."""
        return self.expires_s - now_s

    def is_fresh(self, now_s: int) -> bool:
        """Whether the response may be reused without validation. Source: RFC 9111 section 4.2."""
        return now_s < self.expires_s
