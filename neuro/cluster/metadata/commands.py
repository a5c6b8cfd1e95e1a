"""Binary encoding of metadata commands in the replicated log.

Commands use fixed-size records instead of MessagePack, because one can list thousands of objects.
Sizes are in bytes and integers are little-endian:

    header    mark 1, version 1, op 1, node 2, epoch 8
    JOIN      content address and cluster address in UTF-8, separated by a space
    LEAVE     no body
    CHANGES   count of announced 4, announced (60 each), withdrawn (16 each)
    COUNTS    key and count (20 each)
    PURGE     purge messages, see neuro.engine.cache.purge_rule
    PATTERNS  Unix start time of the newest pattern 8, patterns, see access_patterns
    SYSTEM    expected revision 8, name length 1, name, value; see SystemValues
    OBJECTS   messages for the object table, see object_table
"""

from __future__ import annotations

import contextlib
import struct
from enum import IntEnum
from typing import Final, NamedTuple

import msgpack

COMMAND_MARK: Final = 0x4D
"""First byte of a metadata command. KV commands start with 0x96, control entries with 0xC1."""
COMMAND_VERSION: Final = 1
_HEAD: Final = struct.Struct("<BBBHQ")
COUNT: Final = struct.Struct("<I")
STARTED: Final = struct.Struct("<Q")
DIRECTORY_ENTRY: Final = struct.Struct("<16s32sQI")
COUNTED: Final = struct.Struct("<16sI")
KEY_BYTES: Final = 16
_SYSTEM_HEAD: Final = struct.Struct("<QB")


class Op(IntEnum):
    """Operation code of a metadata command. The values are stored on disk and must not change."""

    JOIN = 1
    LEAVE = 3
    CHANGES = 4
    COUNTS = 5
    PURGE = 6
    PATTERNS = 8
    SYSTEM = 9
    OBJECTS = 10


class Command(NamedTuple):
    """A decoded metadata command from `node`. `epoch` is that node's lease ID, or 0 if unneeded."""

    op: int
    node: int
    epoch: int
    body: bytes
    payload: bytes = b""
    """The log entry that ends with `body`."""


def make_command(op: Op, node: int, epoch: int, body: bytes = b"") -> bytes:
    """Encode a metadata command from `node` for the replicated log."""
    return _HEAD.pack(COMMAND_MARK, COMMAND_VERSION, op, node, epoch) + body


def parse_command(payload: bytes) -> Command:
    """Decode the header of a metadata command.

    Raises:
        ValueError: The payload is not a metadata command of this version.
    """
    if len(payload) < _HEAD.size:
        raise ValueError("malformed command")
    mark, version, op, node, epoch = _HEAD.unpack_from(payload)
    if mark != COMMAND_MARK or version != COMMAND_VERSION:
        raise ValueError("unsupported command version")
    return Command(op, node, epoch, payload[_HEAD.size :], payload)


def pack_changes(announced: list[bytes], withdrawn: list[bytes]) -> bytes:
    """Encode the body of a CHANGES command: the objects that a node has cached or dropped.

    `announced` has the packed directory records of the former, and `withdrawn` the key hashes of
    the latter. No key may be in both lists.
    """
    return b"".join((COUNT.pack(len(announced)), *announced, *withdrawn))


def pack_system_value(name: str, value: bytes, expected: int) -> bytes:
    """Encode the body of a SYSTEM command with its expected revision."""
    text = name.encode("ascii")
    return _SYSTEM_HEAD.pack(expected, len(text)) + text + value


def split_system_value(body: bytes) -> tuple[str, bytes, int]:
    """Decode the body of a SYSTEM command into name, value and expected revision.

    Raises:
        ValueError: The body is truncated or has no name.
    """
    if len(body) < _SYSTEM_HEAD.size:
        raise ValueError("malformed command: truncated secret")
    expected, length = _SYSTEM_HEAD.unpack_from(body)
    end = _SYSTEM_HEAD.size + length
    if not length or end > len(body):
        raise ValueError("malformed command: the secret has no name")
    return body[_SYSTEM_HEAD.size : end].decode("ascii"), body[end:], expected


def split_changes(body: bytes) -> tuple[bytes, bytes]:
    """Split the body of a CHANGES command into announced and withdrawn records.

    Raises:
        ValueError: The body is truncated.
    """
    if len(body) < COUNT.size:
        raise ValueError("malformed command: the record count is missing")
    end = COUNT.size + COUNT.unpack_from(body)[0] * DIRECTORY_ENTRY.size
    if end > len(body) or (len(body) - end) % KEY_BYTES:
        raise ValueError("malformed command: truncated records")
    return body[COUNT.size : end], body[end:]


def split_messages(body: bytes) -> list[bytes]:
    """Split consecutive MessagePack arrays. The last item has anything else that follows them."""
    unpacker = msgpack.Unpacker(max_buffer_size=len(body))
    unpacker.feed(body)
    messages = []
    start = 0
    with contextlib.suppress(ValueError, msgpack.UnpackException):
        while start < len(body):
            for _ in range(unpacker.read_array_header()):
                unpacker.skip()
            messages.append(body[start : unpacker.tell()])
            start = unpacker.tell()
    if start < len(body):
        messages.append(body[start:])
    return messages
