"""The operations that a managed CA adds to the KV API: join tokens and client certificates.

Each starts with a handler that explains why this node cannot serve it. The component that
implements an operation replaces that handler when it starts.
"""

from __future__ import annotations

from typing import NoReturn

from neuro.kvstore.client_protocol.errors import InvalidRequest
from neuro.kvstore.server.extensions import Extensions
from neuro.util.node_ids import NODE_ID_MAX


def make_extensions() -> Extensions:
    """Return the CDN's operations as a node without a managed CA serves them."""
    return Extensions(
        calls={
            "join_token_create": _reject_join_token_op,
            "join_token_revoke": _reject_join_token_op,
            "client_issue": _reject_client_certificate_op,
            "client_revoke": _reject_client_certificate_op,
        },
        node_id_max=NODE_ID_MAX,
    )


def _reject_join_token_op(*_arguments: object) -> NoReturn:
    raise InvalidRequest(
        "this node cannot manage join tokens: use a member that was set up by "
        "`neurocache up` or `neurocache join`, or has `cluster.managed_ca` enabled"
    )


def _reject_client_certificate_op(*_arguments: object) -> NoReturn:
    raise InvalidRequest(
        "this node does not hold a managed CA: use a member that does, or pass the "
        "directory of your own CA"
    )
