"""The sets of HTTP methods, status codes and media types that caching depends on (RFC 9110)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.http.headers import Headers

# As marked in the IANA HTTP Method Registry.
SAFE_METHODS: Final = frozenset(b"GET HEAD OPTIONS PROPFIND QUERY REPORT SEARCH TRACE".split())
# Methods that a stored GET response can satisfy (RFC 9110 section 9.2.3).
CACHEABLE_METHODS: Final = frozenset((b"GET", b"HEAD"))

# May be stored without explicit freshness (RFC 9110 section 15.1).
HEURISTIC_STATUSES: Final = frozenset((200, 203, 204, 206, 300, 301, 308, 404, 405, 410, 414, 501))
# A URL's regular content or its permanent location: not an error, and not a temporary redirect.
CONTENT_STATUSES: Final = frozenset(status for status in HEURISTIC_STATUSES if status < 400)

# Final status codes whose caching requirements this cache implements (RFC 9111 section 3). This
# excludes 304, which is handled separately, and codes that must never be stored.
UNDERSTOOD_STATUSES: Final = frozenset(
    (
        *(200, 201, 202, 203, 204, 205, 206),
        *(300, 301, 302, 303, 305, 307, 308),
        *(401, 402, 403, 404, 405, 406, 407, 409, 410, 411, 414, 415, 422, 451),
        *(500, 501, 502, 503, 504, 505),
    )
)

# "MUST NOT be stored by a cache": RFC 6585 sections 3 to 6.
FORBIDDEN_STATUSES: Final = frozenset((428, 429, 431, 511))

# Errors caused by request headers or content, which are not in the cache key. Caching them would
# serve one client's error to all others (cache-poisoned denial of service).
BAD_REQUEST_STATUSES: Final = frozenset(
    (400, 406, 408, 411, 412, 413, 415, 416, 417, 421, 425, 426)
)


# Statuses that stale-if-error covers (RFC 5861 section 4).
SERVER_ERROR_STATUSES: Final = frozenset((500, 502, 503, 504))
# Statuses with which a proxy reports that its backend failed (RFC 9110 sections 15.6.3, 15.6.5).
GATEWAY_STATUSES: Final = frozenset((502, 504))
_LIVE_TYPES: Final = (b"text/event-stream", b"multipart/x-mixed-replace")


def is_safe(method: bytes) -> bool:
    """Whether an HTTP method is safe (read-only). Source: RFC 9110 section 9.2.1."""
    return method in SAFE_METHODS


def is_successful(status: int) -> bool:
    """Whether the status is 2xx. Source: RFC 9110 section 15.3."""
    return 200 <= status < 300


def is_non_error(status: int) -> bool:
    """Whether the status is 2xx or 3xx. Source: RFC 9111 section 4.4."""
    return 200 <= status < 400


# -- Live streams. They have no end and a recording is useless to later clients, so they are not
# cached.


def is_live_stream(headers: Headers) -> bool:
    """Whether a response's Content-Type marks an endless stream, such as server-sent events."""
    return (headers.get(b"content-type") or b"").strip().lower().startswith(_LIVE_TYPES)
