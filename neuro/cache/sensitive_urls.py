"""Which URLs are nobody else's business: not told to other nodes, not learned, not fetched ahead.

Owns the signs of a secret or of one person in a URL, for all who learn from clients or ask in their
place. They err on the side of silence: a URL that is left out costs a prediction, one that is told
cannot be taken back. Never a network, never a request.
"""

from __future__ import annotations

import fnmatch
import re
from typing import Final
from urllib.parse import unquote_to_bytes

from neuro.cache.key import SITE_PREFIXES, is_otherwise

URL_BYTES_MAX: Final = 512
"""Longer ones carry somebody's state rather than name a page."""
_TOKEN_BYTES_MIN: Final = 20
"""100 random bits in base 32; what is shorter can be guessed."""
_PIECE_BYTES_MIN: Final = 10
"""The last part of a UUID has 12, and no word of a language mixes digits into so many letters."""

_SECRET_NAMES: Final = re.compile(
    rb"(?:^|[-_.\[])(?:"
    rb"access|account|accountid|auth|authorization|bearer|clientid|code|credential|credentials|csrf"
    rb"|customer|customerid|deviceid|email|guid|hash|hmac|jwt|key|mail|member|memberid|nonce|oauth"
    rb"|otp|pass|passwd|password|phone|pin|pwd|secret|session|sessionid|sid|sig|sign|signature"
    rb"|ticket|token|uid|user|userid|username|uuid|visitor|visitorid|xsrf"
    rb")(?:$|[-_.\]])|apikey|clid$|policy|sessid|token$",
    re.IGNORECASE,
)
"""Names of parameters whose values are secrets or persons, alone or as a word of a longer name."""
_MARKS: Final = re.compile(rb";|[^/@]@[^/@]*\.[A-Za-z]{2,}|eyJ[A-Za-z0-9_-]{8}")
"""Path parameters such as `;jsessionid=`, mail addresses, and the start of every JWT."""
_PIECES: Final = re.compile(rb"[A-Za-z0-9+=]{%d,}" % _PIECE_BYTES_MIN)
_BUILT: Final = (b".css", b".js", b".mjs", b".wasm", b".woff", b".woff2", b".ttf")
"""Parts of the site itself, which builds name by their content: the same for everybody."""

HIDDEN: Final = b"REDACTED"
"""The word of OpenTelemetry's conventions for `url.query`."""


def find_secret(url: bytes, excluded: tuple[str, ...] = ()) -> str:
    """Why a primary key must not be told, in a word; empty: it may be.

    Args:
        excluded: The operator's patterns for authority and target, with `*` and `?`.
    """
    if not url.startswith(SITE_PREFIXES):
        return "object"
    if is_otherwise(url):
        return "implicit_vary"  # data, or a part of a page: no visitor has opened it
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


def hide_values(query: bytes) -> bytes:
    """A query as other programs may see it: secrets and persons have no values."""
    return b"&".join(map(_hide_value, query.split(b"&")))


def _hide_value(part: bytes) -> bytes:
    name, _, value = part.partition(b"=")
    is_hidden = _SECRET_NAMES.search(unquote_to_bytes(name)) or _is_secret(unquote_to_bytes(value))
    return name + b"=" + HIDDEN if is_hidden else part


def _is_secret(text: bytes) -> bool:
    """Marked as one, or long and with a piece that mixes letters and digits: drawn, not written."""
    if _MARKS.search(text):
        return True
    if len(text) < _TOKEN_BYTES_MIN or text.endswith(_BUILT):
        return False
    return any(not piece.isalpha() and not piece.isdigit() for piece in _PIECES.findall(text))
