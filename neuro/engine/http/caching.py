"""Typed wrappers for the caching rules of RFC 9111 and related specifications.

The rules are implemented, with their sources, in zig/src/http/caching; start at evaluation.zig.
Each section below names its file there. Only `CacheStatus` is implemented here.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from neuro.abi import calls, constants
from neuro.engine.http.dates import parse_date_s
from neuro.engine.http.headers import Headers

# -- Cache directives (cache_control.zig).

DEFAULT_TARGETS: Final = constants.DEFAULT_TARGETS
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


def response_directives(
    fields: Headers, targets: tuple[bytes, ...] = DEFAULT_TARGETS
) -> Directives:
    """Return the directives of the first valid header in `targets`, or else of Cache-Control."""
    found = calls.response_directives(fields, targets)
    named = tuple((each.name.encode("ascii"), each.seconds) for each in found.members)
    return Directives(found.source, found.is_empty, named)


# -- Age and freshness lifetime (freshness.zig).

BY_REQUESTS: Final = "heuristic by requests"
CLOCKS_APART_S: Final = constants.CLOCK_SKEW_S_MAX
"""Clocks that differ by more than this are considered unsynchronized."""


def parse_age_s(fields: Headers) -> int:
    """Return the Age of a response, or 0 if it is absent or invalid."""
    return calls.parse_age(fields)


def single_date_s(fields: Headers, name: bytes, now_s: int) -> int | None:
    """Return a date header in Unix seconds, or None if it is absent, repeated or invalid."""
    value = fields.get_single(name)
    return None if value is None else parse_date_s(value, now_s)


def explicit_lifetime_s(fields: Headers, directives: Directives, now_s: int) -> int | None:
    """Return the lifetime that a response states, if any. `directives` must be its own."""
    targets = () if directives.source in (b"", b"cache-control") else (directives.source,)
    return calls.explicit_lifetime(fields, targets, now_s)


# -- Entity tags and validation (entity_tag.zig, validation.zig).


def stored_etag(fields: Headers) -> bytes | None:
    """Return the entity tag of a response that has exactly one valid ETag."""
    return calls.entity_tag_of(fields)


def not_modified_fields(stored: Headers) -> Headers:
    """Return the headers of a 304 for a stored response."""
    return Headers(calls.not_modified_headers(stored))


# -- Variant selection (vary.zig). Header names must be lowercase.

ENCODING: Final = b"accept-encoding"
AS_BROWSERS: Final = b"gzip, deflate, br, zstd"
"""The Accept-Encoding of most browsers."""

SelectingValues = tuple[bytes | None, ...]


def selecting_values(names: tuple[bytes, ...], request: Headers) -> SelectingValues:
    """Return the request's normalized value for each name, or None if that header is absent."""
    return calls.selecting_values(names, request)


# -- Surrogate keys (tags.zig).

TAG_BYTES_MAX: Final = constants.TAG_BYTES_MAX


def is_tag(text: bytes) -> bool:
    """Whether `text` is a valid surrogate key: visible ASCII without commas, and not too long."""
    return calls.is_tag(text)


def parse_tags(fields: Headers) -> tuple[bytes, ...]:
    """Return the distinct tags in Surrogate-Key and Cache-Tag, in order."""
    return calls.parse_tags(fields)


# -- Cache-Status (RFC 9211), for the responses that Python generates.

CACHE_NAME: Final = b"NeuroCache"


class CacheStatus(NamedTuple):
    """This cache's member of the header, for a response that is neither a hit nor forwarded."""

    detail: bytes | None = None
    """A token (RFC 9651 section 3.3.4)."""

    def to_bytes(self) -> bytes:
        """Serialize the member, for example as `NeuroCache; detail=purged`."""
        return CACHE_NAME if self.detail is None else CACHE_NAME + b"; detail=" + self.detail
