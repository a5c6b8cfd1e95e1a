"""Wildcard patterns for the names of cookies and headers, in which `*` matches any bytes."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable


class NamePatterns:
    """The set of names that match any of the patterns. Matching is case-sensitive."""

    __slots__ = ("_expressions", "_literals")

    def __init__(self, patterns: Iterable[bytes] = ()) -> None:
        unique = frozenset(patterns)
        self._literals = frozenset(pattern for pattern in unique if b"*" not in pattern)
        self._expressions = tuple(map(_compile, unique - self._literals))

    def __bool__(self) -> bool:
        return bool(self._literals or self._expressions)

    def __contains__(self, name: object) -> bool:
        if name in self._literals:
            return True
        return isinstance(name, bytes) and any(each.fullmatch(name) for each in self._expressions)


def is_listed(name: bytes, patterns: Iterable[bytes]) -> bool:
    """Whether `name` matches any of the patterns."""
    return any(_compile(pattern).fullmatch(name) for pattern in patterns)


@lru_cache(maxsize=4_096)
def _compile(pattern: bytes) -> re.Pattern[bytes]:
    first, *rest = map(re.escape, pattern.split(b"*"))
    # Atomic groups prevent backtracking, so a client cannot make a match expensive.
    middle = b"".join(b"(?>.*?%b)" % part for part in rest[:-1])
    return re.compile(first + middle + (b".*" + rest[-1] if rest else b""), re.DOTALL)
