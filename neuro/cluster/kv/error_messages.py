"""User-facing messages for commands that a state machine rejected.

The `reason` of an outcome is replicated state: it is stored in sessions and hashed by the hash
check, so rewording it would make replicas of two builds diverge. This module is the only place
that translates those fixed texts for display. Its messages may change freely.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from neuro.cluster.kv import command_result as codes

if TYPE_CHECKING:
    from neuro.cluster.kv.command_result import CommandResult

_BY_CODE: Final = {
    codes.NOT_FOUND: "key not found",
    codes.COMPARE_FAILED: "comparison failed: the key does not have the expected revision or value",
    codes.LEASE_NOT_FOUND: "lease not found, or expired",
    codes.SESSION_EXPIRED: "the session has expired",
    codes.SESSION_STALE: "this sequence number was already acknowledged",
    codes.SESSION_FULL: "the session has too many unacknowledged results",
    codes.VALUE_TOO_LARGE: "value too large",
    codes.COMPACTED: "the revision has been compacted or does not exist yet",
    codes.LIMIT_REACHED: "KV store limit reached",
}

# Each key is a regular expression for a replicated text; each value is its replacement template.
_BY_REASON: Final = {
    "a key is text": "invalid key: expected a string",
    "a key is not empty": "invalid key: must not be empty",
    "a key is valid Unicode": "invalid key: not valid Unicode",
    r"a key has at most (\d+) bytes, this one (\d+)": r"key too long: \2 bytes, the limit is \1",
    "a key has no control characters": "invalid key: must not contain control characters",
    "a value is bytes": "invalid value: expected bytes",
    "(`.+`) is a whole number, 0 or more": r"invalid \1: expected a non-negative 64-bit integer",
    r"a lease lasts (\d+) to (\d+) ms": r"invalid lease TTL: expected \1 to \2 ms",
    "a comparison needs a revision or a value": "`cas` requires an expected revision or value",
    "that revision is yet to come": "cannot compact: the revision does not exist yet",
    "a transaction writes a key at most once": (
        "invalid transaction: a branch writes the same key more than once"
    ),
    "a transaction is three lists": "invalid transaction: expected three lists",
    "a comparison is key, field, relation, operand": (
        "invalid comparison: expected key, field, relation and operand"
    ),
    "a relation is one of (.+)": r"invalid `relation`: expected one of \1",
    "a field is (.+)": r"invalid `field`: expected one of \1",
    "an operation is a list": "invalid operation: expected a list",
    "an operation is (`put` .+)": r"invalid operation: expected \1",
    "not msgpack": "malformed command: invalid msgpack",
    "not a command": "malformed command",
    "not a command of this version": "unsupported command version",
    "no such command": "unknown command",
    "no such command, or not its arguments": "unknown command, or wrong number of arguments",
    "a (command|join|secret) is cut": r"malformed command: truncated \1",
    "records are cut": "malformed command: truncated records",
    "no count": "malformed command: the record count is missing",
    "a secret without its name": "malformed command: the secret has no name",
    "a join is out of range": "invalid node registration: ID, TTL, load or address out of range",
    "a load is out of range": "invalid lease renewal: load out of range",
    "a purge is out of range": "the purge is empty or too large",
    "access patterns are out of range": "the batch of access patterns is empty or too large",
    "a secret is out of range": "the secret is too large",
}


def translate_reason(reason: str) -> str:
    """Return the message for a replicated reason. An unknown reason is returned unchanged."""
    for pattern, message in _BY_REASON.items():
        if match := re.fullmatch(pattern, reason):
            return match.expand(message)
    return reason


def describe_rejection(result: CommandResult) -> str:
    """Return the message for an outcome whose code is not `ok`."""
    if reason := result.details.get("reason"):
        return translate_reason(reason)
    return _BY_CODE.get(result.code, result.code.replace("_", " "))
