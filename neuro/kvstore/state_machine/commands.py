"""Encoding of KV commands in the replicated log.

A command is the msgpack array `[version, op, session, sequence, acknowledged, arguments]`.
Arguments are not validated here but when the command is applied, by the same code on every member.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, Final, NamedTuple

import msgpack

COMMAND_VERSION: Final = 1
_pack = msgpack.Packer().pack


class Op(IntEnum):
    """Operation code of a KV command. The values are stored in the log and must not change."""

    PUT = 1
    """Set a key. Arguments: key, value, lease ID or 0."""
    DELETE = 2
    """Delete a key, or the keys with a prefix. Arguments: key or prefix, is_prefix."""
    CAS = 3
    """Compare and swap. Arguments: key, expected revision or None, expected value or None, new
    value, lease ID or 0.
    """
    TXN = 4
    """Run a transaction. Arguments: comparisons, operations if all hold, operations otherwise."""
    LEASE_GRANT = 5
    """Create a lease. Argument: TTL in milliseconds."""
    LEASE_KEEPALIVE = 6
    """Restart a lease's TTL. Argument: lease ID."""
    LEASE_REVOKE = 7
    """Remove a lease and delete its keys. Argument: lease ID."""
    SESSION_OPEN = 8
    SESSION_CLOSE = 9
    """Remove a client session. Argument: session ID."""
    TICK = 10
    """Advance the replicated clock. Arguments: its value when the measurement began, and the
    elapsed time, both in milliseconds.
    """
    COMPACT = 11
    """Discard the history up to and including a revision. Argument: that revision."""
    SKIP_REVISIONS = 12
    """Raise the revision to at least a value, and discard the whole history. Argument: that value.
    The IDs of new leases and sessions skip ahead too. Only the offline recovery writes this.
    """


class Command(NamedTuple):
    """A decoded KV command.

    A `session` of 0 means none. Such a command is not deduplicated, so it is not safe to retry.
    """

    op: int
    arguments: list[Any]
    session: int = 0
    sequence: int = 0
    acknowledged: int = 0


def make_payload(
    op: Op, *arguments: Any, session: int = 0, sequence: int = 0, acknowledged: int = 0
) -> bytes:
    """Encode a KV command as the payload of a log entry.

    Args:
        arguments: The operation's arguments, as documented in `Op`.
        session: Session ID returned by `SESSION_OPEN`, or 0 for none.
        sequence: Number of the command within its session, from 1. A retry uses the same number.
        acknowledged: The client has received the results of all sequence numbers below this one.
    """
    packed: bytes = _pack([COMMAND_VERSION, op, session, sequence, acknowledged, arguments])
    return packed


def make_recovery_payload(unix_s: float) -> bytes:
    """Encode the first command of a cluster that was recovered at this time, and has lost writes.

    Clients may have seen revisions that the recovered state lacks. Using those again would make a
    watch skip changes, and would give two holders of a lock the same fencing token. The revision
    therefore continues at the Unix time in microseconds. No cluster writes a million times per
    second, so that is above all earlier revisions, even if one backup is restored repeatedly.
    The same number is added to new IDs, so that a client cannot renew another client's lease.
    """
    return make_payload(Op.SKIP_REVISIONS, int(unix_s * 1_000_000))


def parse_payload(payload: bytes) -> Command:
    """Decode the payload of a log entry into a KV command.

    Raises:
        ValueError: The payload is malformed or has another version. The message becomes replicated
            state and must not be reworded.
    """
    try:
        parts = msgpack.unpackb(payload, strict_map_key=True)
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        raise ValueError("malformed command: invalid msgpack") from error
    if not isinstance(parts, list) or len(parts) != 6 or parts[0] != COMMAND_VERSION:
        raise ValueError("unsupported command version")
    _, op, session, sequence, acknowledged, arguments = parts
    if not type(op) is type(session) is type(sequence) is type(acknowledged) is int:
        raise ValueError("malformed command")
    if op < 0 or session < 0 or sequence < 0 or acknowledged < 0 or type(arguments) is not list:
        raise ValueError("malformed command")
    return Command(op, arguments, session, sequence, acknowledged)
