"""Variant selection. Wraps zig/src/http/caching/vary.zig. Header names must be lowercase."""

from __future__ import annotations

from typing import Final, cast

from neuro.engine.http.headers import Headers
from neuro.native import call_caching_rule

ENCODING: Final = b"accept-encoding"
AS_BROWSERS: Final = b"gzip, deflate, br, zstd"
"""The Accept-Encoding of most browsers."""

SelectingValues = tuple[bytes | None, ...]


def selecting_values(names: tuple[bytes, ...], request: Headers) -> SelectingValues:
    """Return the request's normalized value for each name, or None if that header is absent."""
    return cast("SelectingValues", call_caching_rule("selecting_values", names, request))


def is_language_match(
    names: tuple[bytes, ...], stored: SelectingValues, request: Headers, language: bytes | None
) -> bool:
    """Whether a variant is in the request's preferred language, and its other values match."""
    return language is not None and call_caching_rule(
        "matches_by_language", names, stored, request, language
    )


def best_language(request: Headers) -> bytes | None:
    """Return the lowercase language with the highest weight, unless there is a tie."""
    return cast("bytes | None", call_caching_rule("preferred_language", request))
