"""Cache directives of a message. Wraps zig/src/http/caching/cache_control.zig."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from neuro.engine.http.caching.surrogate_headers import SURROGATE_CONTROL
from neuro.engine.http.headers import Headers
from neuro.native import call_caching_rule

DEFAULT_TARGETS: Final = (b"cdn-cache-control", SURROGATE_CONTROL)
"""Targeted headers (RFC 9213), in order of precedence."""
RULE_FIELD: Final = b"neurocache-control"
"""The internal header in which a TTL rule states a lifetime (zig/src/rules/origin/ttl.zig)."""


@dataclass(frozen=True, slots=True)
class Directives:
    """The known directives in effect for a message. Names are lowercase.

    `source` is the header that was read, or empty. `is_empty` also considers unknown directives.
    """

    source: bytes = b""
    is_empty: bool = True
    members: tuple[tuple[bytes, int], ...] = ()

    def __contains__(self, name: bytes) -> bool:
        return self.seconds(name) is not None

    def seconds(self, name: bytes) -> int | None:
        """Return a directive's argument: None if it is absent, 0 if malformed or repeated."""
        return dict(self.members).get(name)


def _to_directives(result: Any) -> Directives:
    source, is_empty, members = result
    named = tuple((name.encode("ascii"), seconds) for name, seconds in members)
    return Directives(source, is_empty, named)


def response_directives(
    fields: Headers, targets: tuple[bytes, ...] = DEFAULT_TARGETS
) -> Directives:
    """Return the directives of the first valid header in `targets`, or else of Cache-Control."""
    return _to_directives(call_caching_rule("response_directives", fields, targets))
