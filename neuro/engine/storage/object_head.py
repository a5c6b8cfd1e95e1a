"""Serialization of a cached object's head: status, headers and freshness metadata.

The engine sends the stored header block to clients unchanged, so every header is validated here,
whatever its source.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from neuro.engine.http.caching import not_modified_fields, stored_etag
from neuro.engine.http.headers import Header, Headers
from neuro.errors import InvalidArgument
from neuro.native import NO_DIRECT_HIT

SECONDS_MAX = 2**32 - 1
"""Largest time or duration in the slab (32 bits). As a time, it means "never"."""

# Framing headers and headers generated per response would be sent twice if they were stored.
_NEVER_STORED = frozenset(
    (b"age", b"cache-status", b"connection", b"content-length", b"transfer-encoding")
)


class RenderedHead(NamedTuple):
    """Serialized headers for full and 304 responses. `etag_length` is 0 without a valid ETag."""

    headers: bytes
    headers_304: bytes
    etag_offset: int
    etag_length: int


@dataclass(frozen=True, slots=True)
class ObjectHead:
    """Status, headers and freshness metadata of a cached object. Times are Unix seconds.

    The headers exclude framing, Age, Cache-Status and Connection. `meta` is opaque to this package.
    """

    status: int
    headers: Iterable[Header]
    born: int
    expires: int
    stale_while_revalidate_s: int = 0
    stale_if_error_s: int = 0
    last_modified: int = 0
    flags: int = 0
    meta: bytes = b""

    def render(self) -> RenderedHead:
        """Validate the head and serialize its headers for the slab.

        Raises:
            InvalidHeaderError: A name is not a token, or a value contains control characters.
            InvalidArgument: A header must not be stored, or a number is out of range.

        Source: RFC 9110 sections 5.5 and 15.4.5.
        """
        self._check_numbers()
        headers = Headers.checked(self.headers)
        # If the age is too large for `born`, Age is stored and Python serves the object.
        is_ancient = self.born == 0 and self.flags & NO_DIRECT_HIT
        for name in filter(_NEVER_STORED.__contains__, headers.names()):
            if not (is_ancient and name == b"age"):
                raise InvalidArgument(
                    f"header `{name.decode()}` cannot be stored", argument="headers"
                )
        offset, length = _locate_etag(headers)
        return RenderedHead(
            headers=headers.to_bytes(),
            headers_304=not_modified_fields(headers).to_bytes(),
            etag_offset=offset,
            etag_length=length,
        )

    def _check_numbers(self) -> None:
        if not 200 <= self.status <= 599:
            raise InvalidArgument(
                f"cannot store status {self.status}: expected 200 to 599", argument="status"
            )
        windows = (self.stale_while_revalidate_s, self.stale_if_error_s)
        numbers = (self.born, self.expires, self.last_modified, *windows)
        if min(numbers) >= 0 and max(numbers) <= SECONDS_MAX:
            return
        for name in (
            "born",
            "expires",
            "stale_while_revalidate_s",
            "stale_if_error_s",
            "last_modified",
        ):
            value = getattr(self, name)
            if not 0 <= value <= SECONDS_MAX:
                raise InvalidArgument(
                    f"invalid {name} {value}: expected 0 to {SECONDS_MAX}", argument=name
                )


def _locate_etag(headers: Headers) -> tuple[int, int]:
    etag = stored_etag(headers) if b"etag" in headers else None
    if etag is None:
        return 0, 0
    offset = 0
    for name, value in headers:
        if name.lower() == b"etag":
            return offset + len(name) + 2, len(etag)
        offset += len(name) + len(value) + 4  # ": " and CRLF
    return 0, 0
