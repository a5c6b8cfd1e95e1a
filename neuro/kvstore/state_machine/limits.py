"""Size limits of the KV state machine, and key validation.

The limits are constants rather than options, because a member with different limits would compute
different results from the same log.
"""

from __future__ import annotations

from typing import Final

from neuro.kvstore.client_protocol import request_limits

KEY_BYTES_MAX: Final = 1_024
"""Longest key in UTF-8 bytes: enough for a URL path, while a page of scan results stays small."""
VALUE_BYTES_MAX: Final = request_limits.VALUE_BYTES_MAX
STATE_BYTES_MAX: Final = 1 << 30
"""Largest total size of keys and values, plus `RECORD_OVERHEAD_BYTES` per key. Every member holds
the entire state in memory.
"""
RECORD_OVERHEAD_BYTES: Final = 128
TXN_ITEM_COUNT_MAX: Final = 128
"""Most comparisons in a transaction, and most operations in each branch, so that one log entry
cannot delay the others for long.
"""
TXN_BYTES_MAX: Final = 4 << 20
"""Most value bytes that one transaction may write and read. Its result is stored in its session."""
DELETE_COUNT_MAX: Final = 10_000
"""Most keys that one prefix delete removes. A larger range takes several commands."""
HISTORY_CHANGE_COUNT_MAX: Final = 20_000
HISTORY_BYTES_MAX: Final = 32 << 20
"""Size of the revision history, in changes and in bytes. A watch or paginated scan that falls
further behind must restart.
"""
LEASE_COUNT_MAX: Final = 100_000
LEASE_TTL_MS_MIN: Final = 1_000
"""Shortest lease TTL. A shorter lease would expire during an ordinary leader election."""
LEASE_TTL_MS_MAX: Final = 10 * 365 * 86_400_000
SESSION_COUNT_MAX: Final = 10_000
"""Most client sessions. The least recently used one is evicted. The log determines that order, so
all members evict the same session.
"""
SESSION_TTL_MS: Final = 30 * 60_000
"""Idle time after which a session expires. It is far longer than a client retries one command."""
SESSION_RESULT_COUNT_MAX: Final = 128
"""Most unacknowledged results per session, which limits a client's commands in flight."""
SESSION_RESULT_BYTES_MAX: Final = 16 << 20
"""Most bytes of unacknowledged results per session; transactions that read have large results. The
last result may exceed the limit.
"""
SESSIONS_BYTES_MAX: Final = 256 << 20
"""Most bytes of results in all sessions, counting `RECORD_OVERHEAD_BYTES` for each result. Every
snapshot contains them.
"""
TICK_ELAPSED_MS_MAX: Final = 60_000
"""Most time that one tick can add to the replicated clock, even if its proposer was paused for
longer.
"""
INTEGER_MAX: Final = (1 << 63) - 1


def find_key_error(key: object) -> str | None:
    """Return the reason why `key` is not a valid key, or None if it is valid.

    A valid key is 1 to `KEY_BYTES_MAX` bytes of UTF-8 without control characters. The reasons are
    replicated state and must not be reworded.
    """
    if not isinstance(key, str):
        return "invalid key: expected a string"
    # Fast path for printable ASCII, where each character is one byte.
    if key.isascii() and key.isprintable() and 0 < len(key) <= KEY_BYTES_MAX:
        return None
    if not key:
        return "invalid key: must not be empty"
    try:
        size_bytes = len(key.encode())
    except UnicodeEncodeError:
        return "invalid key: not valid Unicode"
    if size_bytes > KEY_BYTES_MAX:
        return f"key too long: {size_bytes} bytes, the limit is {KEY_BYTES_MAX}"
    # isprintable() is a single C call and is true for most keys, but it is also false for some
    # valid ones.
    if not key.isprintable() and any(character < " " or character == "\x7f" for character in key):
        return "invalid key: must not contain control characters"
    return None
