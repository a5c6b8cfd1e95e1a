"""Result type and result codes of replicated commands.

A rejected command produces a result instead of an exception, because an exception would stop every
member at the same log entry. Results are stored in client sessions and included in the state hash
that members compare. Their codes, details and rejection texts must therefore never change.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

OK: Final = "ok"
NOT_FOUND: Final = "not_found"
INVALID_KEY: Final = "invalid_key"
INVALID_REQUEST: Final = "invalid_request"
VALUE_TOO_LARGE: Final = "value_too_large"
COMPARE_FAILED: Final = "compare_failed"
LEASE_NOT_FOUND: Final = "lease_not_found"
LIMIT_REACHED: Final = "limit_reached"
SESSION_EXPIRED: Final = "session_expired"
SESSION_STALE: Final = "session_stale"
SESSION_FULL: Final = "session_full"
COMPACTED: Final = "compacted"
_MESSAGES: Final = {
    NOT_FOUND: "key not found",
    COMPARE_FAILED: "comparison failed: the key does not have the expected revision or value",
    LEASE_NOT_FOUND: "lease not found, or expired",
    SESSION_EXPIRED: "the session has expired",
    SESSION_STALE: "this sequence number was already acknowledged",
    SESSION_FULL: "the session has too many unacknowledged results",
    VALUE_TOO_LARGE: "value too large",
    COMPACTED: "the revision has been compacted or does not exist yet",
    LIMIT_REACHED: "KV store limit reached",
}


class CommandResult(NamedTuple):
    """Result of applying one command, identical on every member.

    Attributes:
        code: `OK`, or the code of the rejection.
        revision: Revision of the KV store after the command.
        details: Command-specific fields that are returned to the client.
    """

    code: str
    revision: int
    details: dict[str, Any]

    @property
    def is_ok(self) -> bool:
        """Whether the command succeeded."""
        return self.code == OK

    @property
    def message(self) -> str:
        """The error message of a rejected command."""
        return self.details.get("reason") or _MESSAGES.get(self.code, self.code.replace("_", " "))


class CommandRejected(Exception):
    """Exception that aborts a command before it has changed the state.

    The state machine converts it to a `CommandResult`, so callers of `apply` never see it.
    """

    def __init__(self, code: str, **details: Any) -> None:
        super().__init__(code)
        self.code = code
        self.details = details
