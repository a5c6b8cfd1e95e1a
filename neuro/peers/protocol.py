"""What nodes say to each other about content: HTTP/1.1 with fields of its own.

Owns those fields and the form of a stored response on its way to another node. Never sends.

A question is a GET for the client's own target and host, with the client's end-to-end fields. The
answer is one of four kinds: an *entry* is a stored response as it stands in the slab, its head in
msgpack before its body; a *plain* one is an answer like any client's; so is a *pass*, which adds
that it is not stored anywhere, so that the next such request had better go to the origin; a *miss*
says that the node does not have what it was asked for. What came about under other rules for the
site than the asking node has is no answer to it. Times travel as ages, by the clock of the node
that answers, so that two clocks that differ make no response older or younger.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum
from typing import TYPE_CHECKING, Final

import msgpack

from neuro.cache.cookie_sharing_rules import is_for_all
from neuro.cache.entry_meta import EntryMalformed, EntryMeta
from neuro.cache.http_messages import (
    ANY_COOKIE,
    AUTHORIZED_OK,
    BODILESS,
    NEEDS_PYTHON,
    TIME_MAX_S,
    StoredResponse,
)
from neuro.errors import InvalidHeaderError
from neuro.http.headers import Headers
from neuro.peers.selection import PeerRequestKind

if TYPE_CHECKING:
    from neuro.cache.http_messages import ObjectView

OPERATION_HEADER: Final = b"NeuroCache-Question"
REQUESTER_HEADER: Final = b"NeuroCache-Asker"
CLIENT: Final = b"NeuroCache-Client"
SCHEME: Final = b"NeuroCache-Scheme"
OTHERWISE: Final = b"NeuroCache-Otherwise"
"""Of a question for another answer than the page (neuro.http.proxying.implicit_vary)."""
POSITION: Final = b"NeuroCache-Position"
RULES: Final = b"NeuroCache-Rules"
"""In questions and answers: `SharedCachePolicy.rules_digest`, where there is one."""
RESPONSE_KIND_HEADER: Final = b"NeuroCache-Answer"
HASH: Final = b"NeuroCache-Hash"
"""With an entry that is whole and not large: SHA-256 of its body, in hexadecimal digits. Of large
ones the group's log has it."""
OWN_FIELDS: Final = frozenset(
    name.lower()
    for name in (
        OPERATION_HEADER,
        REQUESTER_HEADER,
        CLIENT,
        SCHEME,
        OTHERWISE,
        POSITION,
        RULES,
        RESPONSE_KIND_HEADER,
    )
)

LOG_REQUEST_PREFIX: Final = b"LOG "
"""Start of a request for the access log; see `neuro.peers.access_log_relay`."""

FORM_VERSION: Final = 1
PREFIX_BYTES: Final = 4
"""The length of the head, before it."""
HEAD_BYTES_MAX: Final = 1 << 18
"""Field lines and meta are at most 64 KiB each in the slab."""

CLOCK_TOLERANCE_S: Final = 2
"""A tick of either clock on the way must not make two copies of one response differ."""

_FLAGS: Final = NEEDS_PYTHON | AUTHORIZED_OK | BODILESS
_NEVER: Final = TIME_MAX_S + 1
_ITEM_COUNT: Final = 13
BODY_BYTES_MAX: Final = 1 << 50


class ResponseKind(Enum):
    """Kinds of answers, by the value of `NeuroCache-Answer`."""

    ENTRY = b"entry"
    PLAIN = b"plain"
    PASS = b"pass"
    MISS = b"miss"


class PeerFormError(ValueError):
    """Bytes of a peer that are not what this module writes."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A stored response of another node, its times by this node's clock."""

    stored: StoredResponse
    last_modified_s: int
    behind_s: int = 0
    """How far the other node's clock is behind; its times were moved by that."""


def pack_entry(view: ObjectView, last_modified_s: int, now_s: int) -> bytes:
    """The head of an object, with its length before it.

    Args:
        last_modified_s: as the slab has it, 0 for none.
        now_s: the wall clock of this node.
    """
    head = msgpack.packb(
        [
            FORM_VERSION,
            now_s,
            view.key,
            view.status,
            view.headers,
            view.meta,
            view.body_length,
            view.born,
            view.expires,
            view.stale_while_revalidate_s,
            view.stale_if_error_s,
            last_modified_s,
            view.flags & _FLAGS,
        ],
        use_bin_type=True,
    )
    return len(head).to_bytes(PREFIX_BYTES, "big") + bytes(head)


def unpack_entry(head: bytes, now_s: int) -> Entry:
    """Reads a head, without the length before it.

    Args:
        now_s: the wall clock of this node; all times are moved by what the clocks differ.

    Raises:
        PeerFormError: it is damaged, or of another version.
    """
    try:
        values = msgpack.unpackb(
            head, raw=False, max_array_len=_ITEM_COUNT, max_map_len=0, max_ext_len=0
        )
    except (ValueError, TypeError, msgpack.UnpackException, RecursionError) as error:
        raise PeerFormError("invalid object header from a peer: not valid msgpack") from error
    if not isinstance(values, list) or len(values) != _ITEM_COUNT or values[0] != FORM_VERSION:
        raise PeerFormError(
            f"invalid object header from a peer: expected format version {FORM_VERSION}"
        )
    ahead_s = now_s - _time(values[1])
    if abs(ahead_s) <= CLOCK_TOLERANCE_S:
        ahead_s = 0
    try:
        fields = Headers.from_bytes(_bytes(values[4]))
        meta = EntryMeta.from_bytes(_bytes(values[5]))
    except (EntryMalformed, InvalidHeaderError) as error:
        raise PeerFormError(f"invalid object header from a peer: {error}") from error
    # Not said by the other node: an earlier build has not asked.
    for_all = ANY_COOKIE if is_for_all(fields, meta, _time(values[8]) - _time(values[7])) else 0
    stored = StoredResponse(
        key=_bytes(values[2]),
        status=_number(values[3], 200, 599),
        fields=fields,
        body_length=None if values[6] is None else _number(values[6], 0, BODY_BYTES_MAX),
        born_s=_shift(_time(values[7]), ahead_s),
        expires_s=_shift(_time(values[8]), ahead_s),
        stale_while_revalidate_s=_time(values[9]),
        stale_if_error_s=_time(values[10]),
        flags=_number(values[12], 0, _FLAGS) | for_all,
        meta=replace(
            meta,
            request_time_s=_shift(meta.request_time_s, ahead_s),
            response_time_s=_shift(meta.response_time_s, ahead_s),
        ),
    )
    return Entry(stored, _time(values[11]), ahead_s)


def _number(value: object, low: int, high: int) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not low <= value <= high:
        raise PeerFormError(
            f"invalid object header from a peer: expected an integer from {low} to {high}, got "
            f"{value!r:.40}"
        )
    return value


def _time(value: object) -> int:
    return _number(value, 0, _NEVER)


def _bytes(value: object) -> bytes:
    if not isinstance(value, bytes):
        raise PeerFormError(f"invalid object header from a peer: expected bytes, got {value!r}")
    return value


def _shift(moment_s: int, ahead_s: int) -> int:
    return moment_s if moment_s >= _NEVER else min(max(0, moment_s + ahead_s), TIME_MAX_S)


def parse_hash(value: bytes | None) -> bytes:
    """The hash that an answer names; empty where it names none.

    Raises:
        PeerFormError: it is no number.
    """
    try:
        return bytes.fromhex((value or b"").decode("ascii"))
    except ValueError as error:
        raise PeerFormError("invalid object header from a peer: malformed content hash") from error


def parse_operation(value: bytes | None) -> PeerRequestKind | None:
    """What is asked; None where nothing that is known is."""
    try:
        return PeerRequestKind((value or b"").decode("ascii"))
    except (ValueError, UnicodeDecodeError):
        return None
