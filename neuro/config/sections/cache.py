"""Schema of the `[cache]` section: cacheability, default TTLs and eviction."""

from __future__ import annotations

from dataclasses import dataclass

from neuro.config.cache_sizing import OBJECT_BYTES_MAX
from neuro.config.option_declaration import option
from neuro.config.value_types import BOOLEAN, DURATION, INTEGER, SIZE, choice

_MIB = 1 << 20
_HOUR_MS = 3_600_000
_YEAR_MS = 365 * 24 * _HOUR_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheConfig:
    """Cacheability, default TTLs and eviction for all sites."""

    object_bytes_max: int = option(
        SIZE,
        "Maximum size of a body that is cached as one object. Larger responses are cached in "
        "slices if the origin supports range requests and sends a strong validator (see "
        "`site.cache.slice_bytes`), and are otherwise proxied without caching. A larger `PUT` to "
        "the object API gets a 413",
        reason="one object must not evict everything else",
        default_text="25% of `node.cache_size`, at most `64GiB`",
        minimum=1,
        maximum=OBJECT_BYTES_MAX,
        derive=lambda values: min(int(values["node.cache_size"]) // 4, OBJECT_BYTES_MAX),
        is_public=True,
    )
    profile: str = option(
        choice("strict", "permissive"),
        "Strictness of the cacheability checks. `permissive` also caches responses with "
        "`Set-Cookie` and `400` responses with an explicit TTL, and tolerates loose message "
        "framing",
        reason="the responses that `strict` excludes have caused data leaks and cache poisoning "
        "in other caches",
        default="strict",
        is_public=True,
    )
    default_ttl_ms: int = option(
        DURATION,
        "TTL for responses without an explicit TTL from the origin, in whole seconds; 0 disables "
        "it. Heuristic freshness (`cache.heuristic_percent`) takes precedence. Responses to "
        "requests with a session cookie are not stored with this TTL",
        reason="a response is reused only if its headers support that",
        default=0,
        minimum=0,
        maximum=_YEAR_MS,
        is_public=True,
    )
    negative_ttl_ms: int = option(
        DURATION,
        "Negative caching: TTL for error responses (the 4xx and 5xx statuses that are cacheable "
        "by default) without an explicit TTL, in whole seconds; 0 disables it",
        reason="an error should end as soon as its cause is fixed",
        default=0,
        minimum=0,
        maximum=24 * _HOUR_MS,
        is_public=True,
    )
    heuristic_percent: int = option(
        INTEGER,
        "Heuristic freshness: TTL for responses without an explicit TTL, as a percentage of the "
        "time since `Last-Modified`, up to 1 hour; 0 disables it. Responses to requests "
        "with a session cookie are not stored with this TTL",
        reason="RFC 9111 names 10% as typical",
        default=10,
        minimum=0,
        maximum=100,
        is_public=True,
    )
    stale_when_disconnected_ms: int = option(
        DURATION,
        "How long after expiry a stale response is served while the origin is unreachable or "
        "returns 502 or 504, in whole seconds. It does not apply if the response forbids serving "
        "stale. With 0, only `stale-if-error` permits it",
        reason="a stale response is better than an error, and one day is enough to repair an "
        "origin",
        default=24 * _HOUR_MS,
        minimum=0,
        maximum=_YEAR_MS,
        is_public=True,
    )
    check_content_type: bool = option(
        BOOLEAN,
        "Protect against web cache deception: do not cache a response whose `Content-Type` does "
        "not match the file extension of its path, such as HTML at `/account/x.css`. Requests with "
        "a session cookie or credentials are always checked",
        reason="origins that send incorrect content types would not be cached",
        default=False,
        is_public=True,
    )
    request_directives: bool = option(
        BOOLEAN,
        "Honor `Cache-Control` and `Pragma` request headers, even if the origin set an explicit "
        "TTL",
        reason="any client could bypass the cache and load the origin",
        default=False,
        is_public=True,
    )
