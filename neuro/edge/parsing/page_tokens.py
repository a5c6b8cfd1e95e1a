"""The worker's task that finds what may be a CSRF token in a page."""

from __future__ import annotations

import re
import zlib
from typing import Final, NamedTuple

from selectolax.lexbor import LexborHTMLParser

from neuro.edge.parsing.content_decoding import decode_start

PAGE_BYTES_MAX: Final = 1 << 20
"""Bytes of a page that are searched. Forms are often at its end."""
_LONG: Final = r"[\w+/=:.|%-]{12}"
"""The start of a value that is too long to guess."""
_NAME: Final = r"(?:[cx]srf|authenticity_token|_authenticator|verificationtoken|form_?token|sectok)"
_LONG_VALUE: Final = re.compile(_LONG)
_FIELD_NAME: Final = re.compile(rf"{_NAME}|^_?token$", re.IGNORECASE)
_ASSIGNMENT: Final = re.compile(
    rf"""{_NAME}(?:[_.-]?token)?["']?\s?[:=]\s?["']?(?=[\w+/=:|%-]{{0,40}}\d){_LONG}""",
    re.IGNORECASE,
)
"""A token in a script or a URL. The digit tells it from the name of a variable."""


class PageTokens(NamedTuple):
    """The possible tokens of a page."""

    has_named_token: bool
    """Whether a form, a script or a link has a value under a usual name for a CSRF token."""
    hidden_values_hash: int
    """A hash of the hidden form fields that could hold a token under another name."""


def find_tokens(data: bytes, coding: bytes | None) -> PageTokens:
    """Search the start of a page."""
    html = decode_start(data, coding, PAGE_BYTES_MAX).decode(errors="replace")
    tree = LexborHTMLParser(html)
    hidden = _list_long_values(tree, 'input[type="hidden" i]', "value")
    fields = hidden + _list_long_values(tree, "meta[name]", "content")
    has_named_field = any(_FIELD_NAME.search(name) for name, _ in fields)
    return PageTokens(
        has_named_token=has_named_field or _ASSIGNMENT.search(html) is not None,
        hidden_values_hash=zlib.crc32(repr(hidden).encode()),
    )


def _list_long_values(
    tree: LexborHTMLParser, selector: str, attribute: str
) -> list[tuple[str, str]]:
    fields = []
    for element in tree.css(selector):
        name = element.attributes.get("name") or ""
        value = element.attributes.get(attribute) or ""
        # Rails names its form field in `csrf-param`, and Spring its header in `_csrf_header`.
        if _LONG_VALUE.match(value) and not name.endswith(("param", "header", "parameter")):
            fields.append((name, value))
    return fields
