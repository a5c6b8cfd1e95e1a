"""Heuristic detection of URLs that contain secrets or personal identifiers.

Such URLs are not shared with other nodes, learned from or prefetched. The heuristics prefer false
positives: excluding a URL costs one prediction, but a leak cannot be undone. They are in
zig/src/rules/sensitive_urls.zig.
"""

from __future__ import annotations

import fnmatch
from typing import Final

from neuro.abi import calls
from neuro.engine.cache.key import SITE_PREFIXES, has_implicit_vary
from neuro.util.key_parts import split_key

REDACTED: Final = b"REDACTED"
"""Replacement for sensitive values, as in OpenTelemetry's conventions for `url.query`."""


def find_secret(url: bytes, excluded: tuple[str, ...] = ()) -> str:
    """Check whether a primary cache key is too sensitive to share, learn from or prefetch.

    Args:
        excluded: Glob patterns (`*` and `?`) from the operator, matched against host and target.

    Returns:
        A short reason such as `token` or `parameter`, or an empty string if the URL is safe.
    """
    if not url.startswith(SITE_PREFIXES):
        return "object"
    if has_implicit_vary(url):
        return "implicit_vary"  # Data or a page fragment, not a navigation.
    if finding := calls.find_url_secret(url):
        return str(finding)
    return "excluded" if is_excluded(url, excluded) else ""


def is_excluded(url: bytes, patterns: tuple[str, ...]) -> bool:
    """Whether one of the operator's glob patterns matches the host and target of a cache key."""
    parts = split_key(url)
    text = (parts.authority + parts.target).decode("latin-1")
    return any(fnmatch.fnmatchcase(text, pattern) for pattern in patterns)


def redact_query(query: bytes) -> bytes:
    """Redact the values of query parameters that look secret or personal."""
    return b"&".join(map(_redact_parameter, query.split(b"&")))


def _redact_parameter(part: bytes) -> bytes:
    if calls.find_parameter_secret(part):
        return part.partition(b"=")[0] + b"=" + REDACTED
    return part
