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
