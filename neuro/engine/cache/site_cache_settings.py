"""Per-site cache settings: the choices that RFC 9111 leaves open, and size limits.

The values are filled in from the configuration. The defaults are conservative, so that an
unconfigured cache does not leak private responses.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from neuro.engine.http.caching import DEFAULT_HEURISTIC, DEFAULT_TARGETS, HeuristicRule
from neuro.engine.http.proxying import IMPLICIT_VARY_NAMES

NATIVE_MEMBERS = (
    "default_ttl_s",
    "negative_ttl_s",
    "heuristic",
    "object_bytes_max",
    "stale_when_disconnected_s",
    "respects_request_directives",
    "stores_set_cookie",
    "stores_bad_request",
    "stores_for_validation",
    "rejects_deceptive_types",
    "s_maxage_forbids_stale",
    "selecting_names",
    "handled_vary",
    "implicit_vary_names",
    "targets",
)
"""The members of `Policy` in zig/src/http/caching/types.zig, in order."""


@dataclass(frozen=True, slots=True)
class SharedCachePolicy:
    """The caching options and limits of one site. Times are in seconds and sizes in bytes."""

    # TTL of responses without explicit freshness. With 0, they are revalidated before every reuse.
    default_ttl_s: int = 0
    # TTL of error responses (4xx, 5xx) without explicit freshness. With 0, they are not cached.
    negative_ttl_s: int = 0
    # Heuristic freshness from Last-Modified (RFC 9111 section 4.2.2); None disables it. It never
    # applies to requests with a session cookie, because personalized responses also carry that
    # header.
    heuristic: HeuristicRule | None = DEFAULT_HEURISTIC
    # Whether heuristic TTLs depend on the request rate of each object.
    has_adaptive_ttl: bool = False
    # Larger bodies are streamed, not stored.
    object_bytes_max: int = 100 * 2**20
    # Slice size for larger bodies and for those first requested by range; 0 disables slicing.
    slice_bytes: int = 0
    # Whether to honor Cache-Control in requests. Off by default, or any client could force misses.
    respects_request_directives: bool = False
    # Maximum variants per URL; the oldest is evicted. Limits a flood of distinct header values.
    variants_max: int = 1_024
    # Maximum header names in Vary. A response with more is uncacheable.
    vary_names_max: int = 8
    # Whether responses with Set-Cookie are stored.
    stores_set_cookie: bool = False
    # Whether to store a 400 with explicit freshness, which an unkeyed header may have caused.
    stores_bad_request: bool = False
    # Whether a 304 with a different strong validator revalidates the stored response. RFC 9111
    # section 4.3.4 forbids this, but deployed caches do it.
    revalidates_on_other_etag: bool = False
    # Whether to combine fresh partial responses that lack the strong validator required by RFC 9110
    # section 15.3.7.3.
    combines_without_validator: bool = False
    # Whether to skip storing a response whose Content-Type contradicts the path's extension (web
    # cache deception).
    rejects_deceptive_types: bool = False
    # Whether to store responses with a validator but no TTL, so that revalidation saves a transfer.
    stores_for_validation: bool = True
    # How long to serve stale while the origin is unreachable, unless the response forbids it (RFC
    # 9111 section 4.2.4). With 0, only stale-if-error applies.
    stale_when_disconnected_s: int = 86_400
    # s-maxage implies proxy-revalidate (RFC 9111 section 5.2.2.10). If False,
    # stale-while-revalidate and stale-if-error override it, as in some hosted CDNs.
    s_maxage_forbids_stale: bool = True
    # Request headers that select a variant of every URL regardless of Vary, and the Vary names that
    # they replace. Lowercase.
    selecting_names: tuple[bytes, ...] = ()
    handled_vary: frozenset[bytes] = frozenset()
    # Lowercase request headers that mark XHR, JSON or prefetch requests (implicit Vary).
    implicit_vary_names: frozenset[bytes] = IMPLICIT_VARY_NAMES
    # Hash of the site rules that affect stored responses, compared between nodes; empty if none.
    rules_digest: bytes = b""
    # Targeted cache control headers (RFC 9213). The first one present is used.
    targets: tuple[bytes, ...] = DEFAULT_TARGETS
    # The settings that the caching rules read, as listed in `NATIVE_MEMBERS`.
    native: tuple[object, ...] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "native", tuple(getattr(self, name) for name in NATIVE_MEMBERS))
