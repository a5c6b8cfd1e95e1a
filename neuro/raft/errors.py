"""Errors that callers of the Raft core must handle, and their codes on the wire.

Broken invariants do not use these classes: they stop the process through
`neuro.util.invariants.check`.
"""

from __future__ import annotations

from enum import IntEnum

from neuro.errors import NeuroCacheError


class Code(IntEnum):
    """Result code of a forwarded request. The numbers are part of the wire format.

    `UNKNOWN_OUTCOME` is not a failure: the request may have been, or may yet be, applied.
    """

    OK = 0
    NOT_LEADER = 1
    BUSY = 2
    TRANSFERRING = 3
    UNKNOWN_OUTCOME = 4
    TOO_LARGE = 5


class RaftError(NeuroCacheError):
    """Base class of expected Raft errors. Nothing was appended to the log when one is raised."""

    code = "raft_error"
    wire: Code = Code.NOT_LEADER


class NotLeader(RaftError):
    """The operation requires the leader. `leader` is its ID, or 0 if unknown."""

    code = "not_leader"
    default_message = "this node is not the leader"
    leader: int = 0


class Busy(RaftError):
    """Backpressure: the option named by `bound` has reached its `limit`. Retry later."""

    code = "raft_busy"
    default_message = "too many pending Raft requests; try again shortly"
    wire = Code.BUSY
    bound: str = ""
    limit: int = 0


class Transferring(RaftError):
    """The request was rejected because leadership is being transferred to `target`."""

    code = "raft_transferring"
    default_message = "a leadership transfer is in progress; try again shortly"
    wire = Code.TRANSFERRING
    target: int = 0


class PayloadTooLarge(RaftError):
    """A proposed payload exceeds the maximum size of a log entry."""

    code = "payload_too_large"
    default_message = "the write exceeds the maximum entry size"
    wire = Code.TOO_LARGE
    size_bytes: int = 0
    bytes_max: int = 0


class ChangePending(RaftError):
    """A membership change is in progress, or the leader has not committed in its term yet."""

    code = "change_pending"


class InvalidChange(RaftError):
    """The requested membership change is invalid. The message gives the reason."""

    code = "change_invalid"


class InvalidTransfer(RaftError):
    """The transfer target is unknown, a learner, or already the leader."""

    code = "transfer_invalid"
    target: int = 0
