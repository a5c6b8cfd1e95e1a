"""Serialization of Structured Fields (RFC 9651). zig/src/http/structured_fields.zig parses them."""

from __future__ import annotations

import re
from typing import Final

_TOKEN: Final = re.compile(rb"[A-Za-z*][!#$%&'*+\-.^_`|~0-9A-Za-z:/]*")


def serialize_string(text: str) -> bytes:
    """Serialize an sf-string. Characters outside printable ASCII become "?".

    Source: RFC 9651 section 4.1.6.
    """
    printable = "".join(letter if " " <= letter <= "~" else "?" for letter in text)
    return b'"' + printable.replace("\\", "\\\\").replace('"', '\\"').encode("ascii") + b'"'


def is_structured_token(value: bytes) -> bool:
    """Whether the bytes are a valid sf-token. Source: RFC 9651 section 3.3.4."""
    return _TOKEN.fullmatch(value) is not None
