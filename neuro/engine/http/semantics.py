"""Classes of methods and status codes. Wraps zig/src/http/classification.zig."""

from __future__ import annotations

from typing import Final

from neuro.abi import calls

# Methods that a stored GET response can satisfy (RFC 9110 section 9.2.3).
CACHEABLE_METHODS: Final = frozenset((b"GET", b"HEAD"))

# May be stored without explicit freshness (RFC 9110 section 15.1).
HEURISTIC_STATUSES: Final = frozenset(
    status for status in range(200, 600) if calls.classify_status(status).is_heuristic
)
# A URL's regular content or its permanent location: not an error, and not a temporary redirect.
CONTENT_STATUSES: Final = frozenset(status for status in HEURISTIC_STATUSES if status < 400)
