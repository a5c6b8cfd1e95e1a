"""Applies header rules to origin requests, and to responses before they are stored.

The engine selects the rules (`neuro.rules.rule_table`), and applies those for delivery itself.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Final, cast

from neuro.config.sites.rules import RESERVED_HEADERS
from neuro.config.sites.wildcard_values import CLIENT_ADDRESS_VARIABLE
from neuro.http.proxying.cookie_header_wildcards import NamePatterns
from neuro.rules.compiler import LIFETIME_HEADERS

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

    from neuro.config.sites.rules import RequestHeaderRule, ResponseHeaderRule
    from neuro.http.headers import Headers
    from neuro.rules.compiler import Row

_LIFETIME_HEADERS: Final = frozenset(name.encode("ascii") for name in LIFETIME_HEADERS)
# What a client says to this cache, whatever the origin is told.
_FOR_THIS_CACHE: Final = frozenset(
    (
        *(b"cache-control", b"if-match", b"if-modified-since", b"if-none-match", b"if-range"),
        *(b"if-unmodified-since", b"pragma", b"range"),
    )
)
_RESERVED: Final = frozenset(name.encode("ascii") for name in RESERVED_HEADERS)
# Without these, a partial, compressed or negotiated body would pass as the plain response.
_REMOVED_ONLY_BY_NAME: Final = frozenset((b"content-encoding", b"content-range", b"vary"))
_ADDRESS: Final = CLIENT_ADDRESS_VARIABLE.encode("ascii")


class HeaderEdit:
    """The changes that one header rule makes."""

    def __init__(self, rule: RequestHeaderRule | ResponseHeaderRule) -> None:
        self.lines = [(name.encode("ascii"), value.encode("ascii")) for name, value in rule.set]
        self.set_names = frozenset(name.lower() for name, _ in self.lines)
        self.address_names = [name for name, value in self.lines if value == _ADDRESS]
        self.remove_patterns = [name.lower().encode("ascii") for name in rule.remove]
        self._removed = NamePatterns(self.remove_patterns)
        self.cookies = NamePatterns(name.encode() for name in getattr(rule, "remove_cookies", ()))

    def removes(self, name: bytes) -> bool:
        """Whether the header with this lowercase name is removed. No pattern removes `Host`,
        framing or the other reserved headers."""
        if name in _REMOVED_ONLY_BY_NAME:
            return name in self.remove_patterns
        return name in self._removed and name not in _RESERVED

    def remove_cookies(self, headers: Headers) -> Headers:
        """Return request headers without the cookies that the rule removes."""
        if not self.cookies:
            return headers
        parts = [part.strip() for line in headers.get_all(b"cookie") for part in line.split(b";")]
        kept = [part for part in parts if part and part.partition(b"=")[0] not in self.cookies]
        return headers.replace(b"Cookie", b"; ".join(kept)) if kept else headers.without(b"cookie")


get_edit = functools.lru_cache(maxsize=4_096)(HeaderEdit)


def list_edits(rows: Iterable[Row]) -> list[HeaderEdit]:
    """Return the edits of `rows`, except those that the engine applies at delivery."""
    return [
        get_edit(cast("RequestHeaderRule", row.conditions))
        for row in rows
        if not row.is_for_delivery
    ]


def apply_edits(rows: Iterable[Row], headers: Headers, client_address: str = "") -> Headers:
    """Return `headers` after the header rules in `rows`."""
    for edit in list_edits(rows):
        headers = edit.remove_cookies(
            headers.without_set(set(filter(edit.removes, headers.names())))
        )
        for name, value in edit.lines:
            headers = headers.replace(name, client_address.encode() if value == _ADDRESS else value)
    return headers


def hide_edited(
    rows: Iterable[Row], headers: Headers, client_address: str, kept: Container[bytes]
) -> Headers:
    """Return request headers without what the rules remove or replace, which selects no variant.

    A header that gets the client's address differs between clients, so it stays with that value.

    Args:
        kept: Lowercase names that the cache needs nevertheless.
    """
    for edit in list_edits(rows):
        edited = {*edit.set_names, *filter(edit.removes, headers.names())} - _FOR_THIS_CACHE
        headers = headers.without_set({name for name in edited if name not in kept})
        headers = edit.remove_cookies(headers)
        for name in edit.address_names:
            headers = headers.replace(name, client_address.encode("ascii"))
    return headers


def has_changed_lifetime(original: Headers, edited: Headers) -> bool:
    """Whether header rules have changed how long a response is fresh."""
    return original.only(_LIFETIME_HEADERS) != edited.only(_LIFETIME_HEADERS)
