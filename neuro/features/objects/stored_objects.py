"""How the object API represents an uploaded object in the cache."""

from __future__ import annotations

import base64
import secrets
import time
from typing import TYPE_CHECKING, Final

from neuro.engine.cache.entry_meta import EntryMeta
from neuro.engine.cache.http_messages import AUTHORIZED_OK
from neuro.engine.http.headers import Headers
from neuro.engine.storage import ObjectHead
from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from neuro.native import Object

VERSION_HEADER: Final = b"NeuroCache-Version"
"""Stored with each object. Unlike the ETag, it differs between two uploads of the same body."""
_TIME_DIGITS: Final = 14
"""A version ID begins with the Unix time in microseconds, in this many hexadecimal digits."""
_RANDOM_BYTES: Final = 5
_NS_PER_US: Final = 1_000
_ETAG_START: Final = b'"sha256-'


class ObjectUnavailable(NeuroCacheError):
    """The cluster cannot read or write an object now. The client gets a 503 with the message."""

    code = "object_unavailable"


def make_version(after: bytes = b"") -> bytes:
    """Return a unique version ID. It sorts by time, and above `after` even if clocks differ."""
    now_us = time.time_ns() // _NS_PER_US
    after_us = int(after[:_TIME_DIGITS] or b"0", 16)
    suffix = secrets.token_hex(_RANDOM_BYTES).encode("ascii")
    return b"%0*x%b" % (_TIME_DIGITS, max(now_us, after_us + 1), suffix)


def read_version(stored: Object) -> bytes | None:
    """Return the version ID of a pinned object."""
    return Headers.from_bytes(stored.headers).get_single(VERSION_HEADER.lower())


def format_etag(sha256: bytes) -> bytes:
    """Return the strong entity tag of a body with this digest."""
    return _ETAG_START + base64.urlsafe_b64encode(sha256).rstrip(b"=") + b'"'


def make_head(headers: Headers, born: int, expires: int) -> ObjectHead:
    """Describe an object that was uploaded at the Unix time `born`."""
    digest = (headers.get_single(b"etag") or b"").removeprefix(_ETAG_START).rstrip(b'"')
    meta = EntryMeta(
        request_time_s=born,
        response_time_s=born,
        freshness_source=b"object-api",
        is_explicit=True,
        content_hash=base64.urlsafe_b64decode(digest + b"=="),
    )
    return ObjectHead(
        status=200,
        headers=headers,
        born=born,
        expires=expires,
        last_modified=born,
        flags=AUTHORIZED_OK,
        meta=meta.to_bytes(),
    )
