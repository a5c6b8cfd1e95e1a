"""What a client may ask, by the role in its certificate.

Owns the roles and the operations of each. Never reads a certificate: `ca` does. Roles bound what a
stolen or misused client can do; between readers and writers of different keys there is no wall.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from neuro.cluster.protocol.errors import ClientError


class ClientRole(StrEnum):
    """Each may do what those before it may."""

    READER = "reader"
    WRITER = "writer"
    ADMIN = "admin"


class Forbidden(ClientError):
    """The client's role does not allow the operation; nothing was done."""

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


def check_allowed(role: ClientRole, op: str) -> None:
    """Raises Forbidden unless the role may do it; what is not listed is for admins."""
    if role is ClientRole.ADMIN or op in _READER or (role is ClientRole.WRITER and op in _WRITER):
        return
    needed = ClientRole.WRITER if op in _WRITER else ClientRole.ADMIN
    raise Forbidden(
        f"permission denied: `{op}` requires the role `{needed}`, but this certificate has `{role}`"
    )
