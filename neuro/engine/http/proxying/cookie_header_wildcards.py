"""Patterns for the names of cookies and headers. Wraps zig/src/rules/wildcard.zig."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.native import call_caching_rule

if TYPE_CHECKING:
    from collections.abc import Iterable


class NamePatterns:
    """The set of names that match any of the patterns, with case. `*` matches any bytes."""

    __slots__ = ("_patterns",)

    def __init__(self, patterns: Iterable[str]) -> None:
        self._patterns = [pattern.encode("ascii") for pattern in patterns]

    def __contains__(self, name: object) -> bool:
        return bool(self._patterns and call_caching_rule("matches_wildcard", name, self._patterns))
