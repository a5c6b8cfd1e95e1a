"""Commands of the metadata as the log holds them.

Owns the bytes: the mark, a version, the operation, node and epoch, then what the operation needs.
Plain records instead of msgpack: one command names thousands of objects. Never judges a command.

    mark 1, version 1, op 1, node 2, epoch 8       numbers are little-endian
    JOIN      ttl_ms 4, load 2, purge position 8, content address in UTF-8
    RENEW     load 2
    LEAVE     nothing
    CHANGES   count of announced 4, announced (60 each), withdrawn (16 each)
    COUNTS    key and count (20 each)
    PURGE     a purge message, see neuro.cache.purge_rule
    APPLIED   purge position 8
    PATTERNS  start of the newest one in wall seconds 8, patterns, see neuro.cluster.metadata.access_patterns
    SECRET    expected revision 8, length of the name 1, name, value; see SecretRecord
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final, NamedTuple

COMMAND_MARK: Final = 0x4D
"""Commands of the key-value store begin with 0x96, the driver's own entries with 0xC1."""
COMMAND_VERSION: Final = 1
_HEAD: Final = struct.Struct("<BBBHQ")
JOIN_HEAD: Final = struct.Struct("<IHQ")
LOAD: Final = struct.Struct("<H")
COUNT: Final = struct.Struct("<I")
POSITION: Final = struct.Struct("<Q")
STARTED: Final = struct.Struct("<Q")
HOLDING: Final = struct.Struct("<16s32sQI")
COUNTED: Final = struct.Struct("<16sI")
KEY_BYTES: Final = 16
_SECRET_HEAD: Final = struct.Struct("<QB")


class Op(IntEnum):
    """What a command does; the numbers are in logs on disk and never change."""

    JOIN = 1
    RENEW = 2
    LEAVE = 3
    CHANGES = 4
    COUNTS = 5
    PURGE = 6
    APPLIED = 7
    PATTERNS = 8
    SECRET = 9


class Command(NamedTuple):
    """One command; epoch 0 where it needs none."""

    op: int
    node: int
    epoch: int
    body: bytes


def make_command(op: Op, node: int, epoch: int, body: bytes = b"") -> bytes:
    """The bytes of a command."""
    return _HEAD.pack(COMMAND_MARK, COMMAND_VERSION, op, node, epoch) + body


def parse_command(payload: bytes) -> Command:
    """The command in a payload.

    Raises:
        ValueError: the bytes are no command of this version.
    """
    if len(payload) < _HEAD.size:
        raise ValueError("not a command")
    mark, version, op, node, epoch = _HEAD.unpack_from(payload)
    if mark != COMMAND_MARK or version != COMMAND_VERSION:
        raise ValueError("not a command of this version")
    return Command(op, node, epoch, payload[_HEAD.size :])


def pack_changes(announced: list[bytes], withdrawn: list[bytes]) -> bytes:
    """The body of CHANGES; no key is in both."""
    return b"".join((COUNT.pack(len(announced)), *announced, *withdrawn))


def pack_secret(name: str, value: bytes, expected: int) -> bytes:
    """The body of SECRET."""
    text = name.encode("ascii")
    return _SECRET_HEAD.pack(expected, len(text)) + text + value


def split_secret(body: bytes) -> tuple[str, bytes, int]:
    """Name, value and expected revision.

    Raises:
        ValueError: they are not whole.
    """
    if len(body) < _SECRET_HEAD.size:
        raise ValueError("a secret is cut")
    expected, length = _SECRET_HEAD.unpack_from(body)
    end = _SECRET_HEAD.size + length
    if not length or end > len(body):
        raise ValueError("a secret without its name")
    return body[_SECRET_HEAD.size : end].decode("ascii"), body[end:], expected


def split_changes(body: bytes) -> tuple[bytes, bytes]:
    """Announced and withdrawn records.

    Raises:
        ValueError: they are not whole.
    """
    if len(body) < COUNT.size:
        raise ValueError("no count")
    end = COUNT.size + COUNT.unpack_from(body)[0] * HOLDING.size
    if end > len(body) or (len(body) - end) % KEY_BYTES:
        raise ValueError("records are cut")
    return body[COUNT.size : end], body[end:]
