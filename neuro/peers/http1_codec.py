"""Heads at the door for other nodes, in their plain form, each read or written in one step.

Owns that form: lines end with CRLF, nothing is folded, no blank stands before a colon, the length
of the body is one number or not told. Two readers of it cannot disagree. Never guesses: whatever
has another form is None here, and the caller refuses it.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from neuro.errors import InvalidHeaderError
from neuro.http.headers import Headers

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.http.headers import Header

END: Final = b"\r\n\r\n"

_REQUEST_LINE: Final = re.compile(rb"([A-Z]{1,16}) ([\x21-\x7e]+) HTTP/1\.1\r\n")
BODILESS: Final = frozenset((204, 304))
_LENGTH_LINE: Final = b"Content-Length: %d\r\n"
_FRAMING: Final = frozenset((b"content-length", b"transfer-encoding", b"connection"))
_LENGTH: Final = re.compile(rb"[0-9]{1,15}")
"""Any body there is."""


def read_request(data: bytes, end: int) -> tuple[bytes, bytes, Headers] | None:
    """Method, target and fields of a request whose head ends with the blank line at `end`."""
    line = _REQUEST_LINE.match(data)
    fields = None if line is None else _read_fields(data[line.end() : end + 2])
    return None if line is None or fields is None else (line[1], line[2], fields)


def write_response(status: int, lines: Sequence[Header], length: int | None) -> bytes:
    """The head of a response with valid lines; a body of unknown length (None) is chunked."""
    kept = [b"%b: %b\r\n" % line for line in lines if line[0].lower() not in _FRAMING]
    if status not in BODILESS:
        is_chunked = length is None
        kept.append(b"Transfer-Encoding: chunked\r\n" if is_chunked else _LENGTH_LINE % length)
    return b"HTTP/1.1 %d \r\n%b\r\n" % (status, b"".join(kept))


def write_informational(status: int) -> bytes:
    """A whole 1xx response."""
    return b"HTTP/1.1 %d \r\n\r\n" % status


def _read_fields(block: bytes) -> Headers | None:
    try:
        fields = Headers.from_bytes(block)
    except InvalidHeaderError:
        return None
    if b"transfer-encoding" in fields:
        return None
    if b"content-length" in fields:
        length = fields.get_single(b"content-length")
        if length is None or _LENGTH.fullmatch(length) is None:
            return None
    return fields
