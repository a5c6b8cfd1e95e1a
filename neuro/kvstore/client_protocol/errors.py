"""Exceptions raised by the KV client, each with a stable error code.

Command line tools import this module, so it must not import server code.

    ClientError                     client_error            remote_code, details, is_certain
    ├── KeyNotFound                 not_found
    ├── InvalidKey                  invalid_key
    ├── InvalidRequest              invalid_request
    ├── CompareFailed               compare_failed          details: exists, mod_revision
    ├── Compacted                   compacted               details: compacted
    ├── LeaseNotFound               lease_not_found
    ├── SessionExpired              session_expired
    ├── NotLeader                   not_leader              details: leader
    ├── RequestTimeout              request_timeout
    ├── OutcomeUnknown              outcome_unknown
    └── ClusterUnreachable          cluster_unreachable     endpoints
"""

from __future__ import annotations

from typing import Any, ClassVar

from neuro.errors import NeuroCacheError


class ClientError(NeuroCacheError):
    """Base class of failed KV requests.

    `remote_code` is the code sent by the server, even if no subclass matches it. `is_certain` is
    True if the request is known to have had no effect.
    """

    code = "client_error"
    remote_code: str = ""
    details: ClassVar[dict[str, Any]] = {}
    is_certain: bool = True


class KeyNotFound(ClientError):
    """The key does not exist."""

    code = "not_found"


class InvalidKey(ClientError):
    """The key is malformed; the message gives the reason."""

    code = "invalid_key"


class InvalidRequest(ClientError):
    """The request is malformed; the message gives the reason."""

    code = "invalid_request"


class CompareFailed(ClientError):
    """A compare-and-swap condition did not hold, so nothing was written."""

    code = "compare_failed"


class Compacted(ClientError):
    """The revision was compacted or is in the future. Read again at the current revision."""

    code = "compacted"


class LeaseNotFound(ClientError):
    """The lease does not exist or has expired."""

    code = "lease_not_found"


class SessionExpired(ClientError):
    """The client's session no longer exists in the cluster."""

    code = "session_expired"


class NotLeader(ClientError):
    """The operation requires the leader, which `details["leader"]` identifies if known."""

    code = "not_leader"


class RequestTimeout(ClientError):
    """The request timed out and is known to have had no effect."""

    code = "request_timeout"


class OutcomeUnknown(ClientError):
    """The request may have been applied, or may still be applied later."""

    code = "outcome_unknown"
    is_certain = False


class ClusterUnreachable(ClientError):
    """None of the endpoints can be reached."""

    code = "cluster_unreachable"
    endpoints: str = ""


_CLASSES: dict[str, type[ClientError]] = {
    kind.code: kind
    for kind in (
        KeyNotFound, InvalidKey, InvalidRequest, CompareFailed, Compacted, LeaseNotFound,
        SessionExpired, NotLeader, RequestTimeout, OutcomeUnknown,
    )
}  # fmt: skip


def make_client_error(error: dict[str, Any]) -> ClientError:
    """Convert the `error` object of a response to the matching exception."""
    code = str(error.get("code", "client_error"))
    details = {
        name: value for name, value in error.items() if name not in ("code", "message", "certain")
    }
    message = str(error.get("message", code))
    if "maximum" in details and "limit" in details:
        # The member has already added this suffix if the error came over the wire.
        suffix = f": {details['limit']} (maximum {details['maximum']})"
        message = message.removesuffix(suffix) + suffix
    return _CLASSES.get(code, ClientError)(
        message,
        remote_code=code,
        details=details,
        is_certain=error.get("certain") is True,
    )
