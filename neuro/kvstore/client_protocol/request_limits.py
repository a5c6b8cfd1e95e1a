"""Size limits of KV requests, shared by servers and clients.

Command line tools import this module, so it must stay cheap to import.
"""

from __future__ import annotations

from typing import Final

from neuro.kvstore.client_protocol.errors import ClientError

VALUE_BYTES_MAX: Final = 1 << 20
"""Maximum value size. A value must fit in one Raft append."""
REQUEST_BYTES_MAX: Final = 8 << 20
"""Maximum request size: enough for the largest transaction in base64."""


def check_value(value: bytes) -> bytes:
    """Return `value` unchanged after checking it against the KV value size limit.

    Raises:
        ClientError: The value is too large. Nothing was sent.
    """
    if len(value) > VALUE_BYTES_MAX:
        text = f"value too large: {len(value):,} bytes, the limit is {VALUE_BYTES_MAX >> 20} MiB"
        raise ClientError(text, remote_code="value_too_large")
    return value


def check_request(size_bytes: int) -> None:
    """Check the size of an encoded request before sending it.

    Raises:
        ClientError: The request is so large that the server would close the connection.
    """
    if size_bytes > REQUEST_BYTES_MAX:
        text = (
            f"request too large: {size_bytes:,} bytes, the limit is {REQUEST_BYTES_MAX >> 20} MiB"
        )
        raise ClientError(text, remote_code="limit_reached")
