"""What Python and the engine's threads say to each other about origins: numbers and packed texts.

Owns Python's names for the enums of zig/include/neurocache.h, which says what each means, and the
form of zig/src/shared/packed_reader.zig. Never what is said when.
"""

from __future__ import annotations

import struct
from enum import IntEnum, IntFlag

News = IntEnum("News", "DIAL INTERIM HEAD BODY SENT FAILED QUESTION LANDED FREED", start=0)
Verb = IntEnum("Verb", "BEGIN CONNECTED UNREACHED WRITE END READ BE_PATIENT CLOSE TEACH", start=0)
Manner = IntFlag("Manner", "HEAD REPEATABLE UPGRADE LOGS_IN BODY CONTENT GOES_ON")
Shake = IntEnum("Shake", "DONE WANTS_BYTES WANTS_ROOM FAILED UNTRUSTED", start=0)
Failure = IntEnum(
    "Failure", "UNREACHED CLOSED PROTOCOL SLOW_SEND SLOW_HEAD SLOW_BODY SLOW_TOTAL", start=0
)
Word = IntEnum(
    "Word",
    "GO_ALONE BEGIN_ERA MARK PURGING HOLDINGS HOLD LET_GO FOLLOW TAKE_OVER IS_FLYING "
    "REMEMBER_UNCACHEABLE FORGET_UNCACHEABLE UNCACHEABLE_FOR ENCODER_BYTES",
    start=0,
)


def pack(*parts: int | bytes) -> bytes:
    """Numbers as words of 32 bits, and texts behind their length."""
    return b"".join(
        struct.pack("<I", part) if isinstance(part, int) else struct.pack("<I", len(part)) + part
        for part in parts
    )


class Note:
    """Reads what a thread has written."""

    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def numbers(self, count: int) -> tuple[int, ...]:
        """So many of 64 bits."""
        self._at += 8 * count
        return struct.unpack_from(f"<{count}Q", self._data, self._at - 8 * count)

    def text(self) -> bytes:
        """One behind its length."""
        start = self._at + 4
        self._at = start + int.from_bytes(self._data[self._at : start], "little")
        return self._data[start : self._at]

    def rest(self) -> bytes:
        """All that is left."""
        return self._data[self._at :]
