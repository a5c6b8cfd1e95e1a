"""Role-based authorization for the KV API.

The role comes from the client certificate, which `mtls.certificates` parses. Roles limit the damage
from a stolen or misused client. There is no per-key access control. On loopback without TLS, root
and the server's own user are admins, and other users are writers.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from neuro.kvstore.client_protocol.errors import ClientError


class ClientRole(StrEnum):
    """Access level of a KV client. Each role includes the permissions of the previous ones."""

    READER = "reader"
    WRITER = "writer"
    ADMIN = "admin"


class Forbidden(ClientError):
    """The client's role does not allow the operation, which was not run."""

    code = "forbidden"


_READER: Final = frozenset(
    {
        *("get", "scan", "watch", "cancel", "lease_show", "lease_list"),
        *("status", "health", "members", "alarms"),
    }
)
_WRITER: Final = frozenset(
    {
        *("put", "delete", "cas", "txn", "compact"),
        *("lease_grant", "lease_keepalive", "lease_revoke", "session_open", "session_close"),
    }
)


def requires_admin(op: str) -> bool:
    """Whether only the admin role may run `op`."""
    return op not in _READER and op not in _WRITER


def check_allowed(role: ClientRole, op: str) -> None:
    """Raise `Forbidden` unless `role` may run `op`. Unlisted operations require admin."""
    if role is ClientRole.ADMIN or op in _READER or (role is ClientRole.WRITER and op in _WRITER):
        return
    needed = ClientRole.WRITER if op in _WRITER else ClientRole.ADMIN
    raise Forbidden(
        f"permission denied: `{op}` requires the role `{needed}`, but this certificate has `{role}`"
    )
