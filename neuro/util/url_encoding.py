"""Converts URLs as people write them to the form that browsers send."""

import re
from typing import Final
from urllib.parse import quote

_SAFE: Final = "!$%&()*+,/:;=?@[]^|"
"""Punctuation that browsers encode in neither path nor query (URL Standard, section 1.3)."""
HTTP_URL: Final = re.compile(r"(https?://)([^/?#]*)([^#]*)", re.IGNORECASE)
_PLAIN_URL: Final = re.compile(r"[\w.:/%-]*", re.ASCII)
_STRAY_SPACE: Final = re.compile(r" (https?://|$)")


def encode_url(url: str) -> str:
    """Return a URL as a browser sends it: an IDNA host, percent-encoding and no fragment.

    An invalid URL is returned unchanged.
    """
    if _PLAIN_URL.fullmatch(url) or (match := HTTP_URL.match(url)) is None:
        return url
    scheme, authority, target = match.groups()
    host, colon, port = authority.partition(":")
    try:
        authority = host.encode("idna").decode("ascii") + colon + port
        path, mark, query = target.partition("?")
        path, query = quote(path, _SAFE + "'"), quote(query, _SAFE + "\\`{}")
        return scheme + authority + path + mark + query
    except UnicodeError:
        return url


def encode_typed_url(url: str) -> str:
    """Encode a URL only if no client could send it as it is, so that every cache key can be named.

    Control characters, a trailing space and a second URL stay, for the caller to reject.
    """
    is_sendable = url.isascii() and " " not in url
    return url if is_sendable or min(url) < " " or _STRAY_SPACE.search(url) else encode_url(url)


def list_url_spellings(url: str) -> list[str]:
    """Return `encode_typed_url`, and the lowercase escapes of curl and WordPress if they differ."""
    if (encoded := encode_typed_url(url)) == url:
        return [url]
    lowercase = re.sub(r"%[89A-F][0-9A-F]", lambda escape: escape[0].lower(), encoded)
    return list(dict.fromkeys((encoded, lowercase)))
