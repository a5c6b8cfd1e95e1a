"""Heuristic detection of URLs that contain secrets or personal identifiers.

Such URLs are not shared with other nodes, learned from or prefetched. The heuristics prefer false
positives: excluding a URL costs one prediction, but a leak cannot be undone.
"""

from __future__ import annotations

import fnmatch
import re
from typing import Final
from urllib.parse import unquote_to_bytes

from neuro.cache.key import SITE_PREFIXES, has_implicit_vary

URL_BYTES_MAX: Final = 512
"""Longer URLs usually carry per-user state."""
_TOKEN_BYTES_MIN: Final = 20
"""Shortest token: 100 random bits in base 32. Anything shorter can be guessed."""
_RUN_BYTES_MIN: Final = 10
"""Shortest run of mixed letters and digits that looks random. The last part of a UUID has 12."""

_SECRET_NAMES: Final = re.compile(
    rb"(?:^|[-_.\[])(?:"
    rb"access|account|accountid|auth|authorization|bearer|clientid|code|credential|credentials|csrf"
    rb"|customer|customerid|deviceid|email|guid|hash|hmac|jwt|key|mail|member|memberid|nonce|oauth"
    rb"|otp|pass|passwd|password|phone|pin|pwd|secret|session|sessionid|sid|sig|sign|signature"
    rb"|ticket|token|uid|user|userid|username|uuid|visitor|visitorid|xsrf"
    rb")(?:$|[-_.\]])|apikey|clid$|policy|sessid|token$",
    re.IGNORECASE,
)
"""Query parameter names, or words within them, that indicate a secret or personal value."""
_SECRET_PATTERNS: Final = re.compile(rb";|[^/@]@[^/@]*\.[A-Za-z]{2,}|eyJ[A-Za-z0-9_-]{8}")
"""Matches path parameters such as `;jsessionid=`, email addresses, and the start of a JWT."""
_ALPHANUMERIC_RUNS: Final = re.compile(rb"[A-Za-z0-9+=]{%d,}" % _RUN_BYTES_MIN)
_ASSET_EXTENSIONS: Final = (b".css", b".js", b".mjs", b".wasm", b".woff", b".woff2", b".ttf")
"""Extensions of static assets, whose names often contain a content hash that is not a secret."""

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
    if len(url) > URL_BYTES_MAX:
        return "long"
    named = url.partition(b"://")[2]
    text = named.decode("latin-1")
    if any(fnmatch.fnmatchcase(text, pattern) for pattern in excluded):
        return "excluded"
    path, _, query = named.partition(b"?")
    _, *segments = unquote_to_bytes(path).split(b"/")
    if any(_is_secret(segment) for segment in segments):
        return "token"
    for part in query.split(b"&") if query else ():
        name, _, value = part.partition(b"=")
        if _SECRET_NAMES.search(unquote_to_bytes(name)):
            return "parameter"
        if _is_secret(unquote_to_bytes(value)):
            return "token"
    return ""


def redact_query(query: bytes) -> bytes:
    """Redact the values of query parameters that look secret or personal."""
    return b"&".join(map(_redact_parameter, query.split(b"&")))


def _redact_parameter(part: bytes) -> bytes:
    name, _, value = part.partition(b"=")
    is_hidden = _SECRET_NAMES.search(unquote_to_bytes(name)) or _is_secret(unquote_to_bytes(value))
    return name + b"=" + REDACTED if is_hidden else part


def _is_secret(text: bytes) -> bool:
    """Whether `text` has a known secret pattern, or is long and looks randomly generated."""
    if _SECRET_PATTERNS.search(text):
        return True
    if len(text) < _TOKEN_BYTES_MIN or text.endswith(_ASSET_EXTENSIONS):
        return False
    return any(
        not piece.isalpha() and not piece.isdigit() for piece in _ALPHANUMERIC_RUNS.findall(text)
    )
