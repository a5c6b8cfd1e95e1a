"""Classes of methods and status codes. Wraps zig/src/http/methods_and_statuses.zig."""

from __future__ import annotations

from typing import Final, cast

from neuro.http.headers import Headers
from neuro.native import call_caching_rule

# Methods that a stored GET response can satisfy (RFC 9110 section 9.2.3).
CACHEABLE_METHODS: Final = frozenset((b"GET", b"HEAD"))

_CLASSES: Final = {
    status: call_caching_rule("classify_status", status) for status in range(200, 600)
}
# May be stored without explicit freshness (RFC 9110 section 15.1).
HEURISTIC_STATUSES: Final = frozenset(status for status, flags in _CLASSES.items() if flags[0])
# A URL's regular content or its permanent location: not an error, and not a temporary redirect.
CONTENT_STATUSES: Final = frozenset(status for status in HEURISTIC_STATUSES if status < 400)
# Statuses that stale-if-error covers (RFC 5861 section 4).
SERVER_ERROR_STATUSES: Final = frozenset(status for status, flags in _CLASSES.items() if flags[1])


def is_live_stream(headers: Headers) -> bool:
    """Whether a response's Content-Type marks an endless stream, such as server-sent events."""
    return cast("bool", call_caching_rule("is_live_stream", headers))
