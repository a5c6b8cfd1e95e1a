"""Parsing and validation of the hypothetical request that `ctl explain` evaluates.

`neuro.features.explain.request_dry_run` produces the explanation.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.engine.cache.purge_rule import PurgeInvalid, parse_selector
from neuro.engine.http.caching import AS_BROWSERS, ENCODING
from neuro.engine.http.headers import Headers, is_token
from neuro.errors import InvalidHeaderError, NeuroCacheError
from neuro.util.key_parts import split_key
from neuro.util.url_encoding import encode_typed_url

if TYPE_CHECKING:
    from collections.abc import Sequence


HEADERS_MAX: Final = 100  # The engine's limit for a real request.
_LOOPBACK: Final = "127.0.0.1"


class ExplainInvalid(NeuroCacheError):
    """An explain request is malformed."""

    code = "explain_invalid"


@dataclass(frozen=True, slots=True)
class ExplainQuery:
    """A hypothetical HTTP request to explain. `authority` is normalized, and `target` is not."""

    authority: bytes
    target: bytes
    method: bytes = b"GET"
    headers: Headers = field(default_factory=Headers)
    client_address: str = _LOOPBACK
    scheme: bytes = b"http"


def parse_explain_query(
    url: str, method: str = "GET", headers: Sequence[tuple[str, str]] = (), client: str = _LOOPBACK
) -> ExplainQuery:
    """Parse the fields of an explain request.

    Accept-Encoding defaults to that of a browser; an empty value omits it, as in curl.

    Raises:
        ExplainInvalid: A field is invalid.
    """
    if not is_token(method.encode("utf-8")):
        raise ExplainInvalid(
            f"invalid `method` {method!r:.80}: expected an HTTP method, such as GET"
        )
    try:
        client_address = str(ipaddress.ip_address(client))
    except ValueError as error:
        raise ExplainInvalid(
            f"invalid `client` {client!r:.80}: expected an IP address, such as 192.0.2.7"
        ) from error
    try:
        key = parse_selector("url", encode_typed_url(url)).text
    except PurgeInvalid as error:
        raise ExplainInvalid(error.message) from error
    parts = split_key(key)
    return ExplainQuery(
        parts.authority,
        parts.target,
        method.encode("ascii"),
        _parse_headers(headers),
        client_address,
        b"https" if url.lower().startswith("https:") else b"http",
    )


def _parse_headers(rows: Sequence[tuple[str, str]]) -> Headers:
    lines = []
    for row in rows:
        name, value = (part.encode("utf-8") for part in row)
        if not is_token(name) or not _is_value(value):
            raise ExplainInvalid(
                f"invalid request header `{row[0][:80]}`: the name or value contains forbidden "
                "characters"
            )
        lines.append((name, value.strip(b" \t")))
    try:
        headers = Headers(lines)
    except InvalidHeaderError as error:
        raise ExplainInvalid(error.message) from error
    if ENCODING not in headers:
        return headers.append(b"Accept-Encoding", AS_BROWSERS)
    return headers if headers.get(ENCODING) else headers.without(ENCODING)


def _is_value(value: bytes) -> bool:
    return all(byte >= 0x20 or byte == 0x09 for byte in value) and 0x7F not in value
