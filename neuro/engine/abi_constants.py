"""Constants and binary encoding of the messages between Python and the engine's threads.

The enums mirror those in zig/include/neurocache.h, which documents each value. The encoding matches
zig/src/shared/binary_reader.zig.
"""

from __future__ import annotations

import struct
from enum import IntEnum

FetchEventKind = IntEnum(
    "FetchEventKind",
    "RESOLVE VERIFY HEAD BODY FAILED BODY_ABORTED BACKGROUND_ENDED SLOT_FREED RETRIED",
    start=0,
)
FetchCommand = IntEnum(
    "FetchCommand",
    "BEGIN PROCEED CONNECT_FAILED READ CLOSE",
    start=0,
)

AttemptOutcome = IntEnum(
    "AttemptOutcome",
    "RESPONSE CONNECT_FAILED CONNECT_TIMEOUT UNACKNOWLEDGED CLOSED TIMEOUT INVALID CANCELLED",
    start=0,
)
Balance = IntEnum("Balance", "ROUND_ROBIN LEAST_CONNECTIONS CONSISTENT_HASH", start=0)
Breaker = IntEnum("Breaker", "CLOSED OPEN HALF_OPEN", start=0)
Health = IntEnum("Health", "UP DOWN HUNG", start=0)
Failure = IntEnum(
    "Failure",
    "CONNECT_FAILED CLOSED PROTOCOL SEND_TIMEOUT HEAD_TIMEOUT BODY_TIMEOUT TOTAL_TIMEOUT "
    "CONNECT_TIMEOUT UNACKNOWLEDGED TLS_FAILED TLS_UNTRUSTED BUCKET",
    start=0,
)
HistoryPart = IntEnum("HistoryPart", ["SAMPLES", "DURATIONS"], start=0)
Control = IntEnum(
    "Control",
    [
        "REPLY",
        "SET_FETCH_SETTINGS",
        "SET_CLUSTER",
        "SET_KNOWN_POSITION",
        "SET_APPLIED_POSITION",
        "QUERY_PREVIOUS_OWNERS",
        "LISTEN_FOR_PEERS",
        "LOAD_PEER_CREDENTIALS",
        "READ_PEER_COUNTER",
        "SET_OBJECTS_END",
        "SET_INVALIDATION_BATCH",
        "CHOOSE_HANDLING",
        "FIND_FILL",
        "COUNT_FILLS",
        "PREPARE_DRY_RUN",
        "SET_ACME_TARGET",
        "SET_CHALLENGE_KEYS",
        "SET_GEO_DATABASE",
        "SET_LOCAL_ALIAS",
        "CHECK_CREDENTIALS",
        "START_BACKGROUND",
        "SET_HIT_COUNT",
        "RESET_PAGE_FILES",
        "SET_IMAGE_LIST",
        "SET_PREFETCH_BUDGET",
        "COUNT_DEMAND_FETCHES",
        "SET_CHECKED_PAGES",
        "IS_OUTDATED",
        "DECIDE_ON_EXPIRED",
        "COUNT_CHECKED_VIEWS",
        "SUM_CHECKED_FETCH_US",
        "SATURATED_FOR",
        "SET_SATURATED",
        "RELEASE_IMAGE_BYTES",
        "COUNT_BACKGROUND",
        "BEGIN_PURGE",
        "SET_PENDING_PURGES",
        "BLOCK_RULES",
        "SET_DIRECTORY",
        "SET_ROUTING",
        "SET_STANDALONE",
        "SET_ACCESS_LOG",
        "SET_LOG_REASON",
        "COUNT_WAITERS",
        "UNCACHEABLE_FOR",
        "TAKE_ACTIVE_ORIGIN",
    ],
    start=0,
)


def pack(*parts: int | bytes) -> bytes:
    """Encode values for the engine: 32-bit little-endian integers and length-prefixed bytes."""
    return b"".join(
        struct.pack("<I", part) if isinstance(part, int) else struct.pack("<I", len(part)) + part
        for part in parts
    )


class PackedReader:
    """Sequential reader for a binary message written by an engine thread."""

    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def read_integers(self, count: int) -> tuple[int, ...]:
        """Read `count` unsigned 64-bit little-endian integers."""
        self._at += 8 * count
        return struct.unpack_from(f"<{count}Q", self._data, self._at - 8 * count)

    def read_bytes(self) -> bytes:
        """Read a byte string that is prefixed with its 32-bit length."""
        start = self._at + 4
        self._at = start + int.from_bytes(self._data[self._at : start], "little")
        return self._data[start : self._at]

    def remainder(self) -> bytes:
        """Return the unread remainder of the message."""
        return self._data[self._at :]


class Encoded(bytes):
    """The result of `encode`, which `encode` includes as it is."""


def encode(value: object) -> bytes:
    """Encode a value for `Reader.value` in zig/src/shared/binary_reader.zig.

    A list becomes a slice, and a tuple the members of a struct in order. A string becomes text or
    the name of an enum or union member. Integers and booleans take 8 bytes.
    """
    if isinstance(value, Encoded):
        return value
    if isinstance(value, str | bytes):
        text = value.encode() if isinstance(value, str) else value
        return len(text).to_bytes(4, "little") + text
    if isinstance(value, int):
        return value.to_bytes(8, "little")
    if isinstance(value, list | tuple):
        count = len(value).to_bytes(4, "little") if isinstance(value, list) else b""
        return count + b"".join(map(encode, value))
    raise TypeError(f"cannot encode {type(value).__name__} for the engine")
