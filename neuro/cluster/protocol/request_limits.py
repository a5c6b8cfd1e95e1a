"""What a request to the store may have at most, for members and their clients.

Owns these numbers and the sentences about them. Loads nothing: `neurocache ctl` imports it.
"""

from __future__ import annotations

from typing import Final

from neuro.cluster.protocol.errors import ClientError

VALUE_BYTES_MAX: Final = 1 << 20
"""One value fits a Raft append; larger things belong into the cache's slab."""
REQUEST_BYTES_MAX: Final = 8 << 20
"""A transaction at its limit, in base64."""


def check_value(value: bytes) -> bytes:
    """The value, if it is not too large.

    Raises:
        ClientError: it is; nothing was sent.
    """
    if len(value) > VALUE_BYTES_MAX:
        text = f"value too large: {len(value):,} bytes, the limit is {VALUE_BYTES_MAX >> 20} MiB"
        raise ClientError(text, remote_code="value_too_large")
    return value


def check_request(size_bytes: int) -> None:
    """Returns if a member takes a request of this size.

    Raises:
        ClientError: it would end the connection; nothing was sent.
    """
    if size_bytes > REQUEST_BYTES_MAX:
        text = (
            f"request too large: {size_bytes:,} bytes, the limit is {REQUEST_BYTES_MAX >> 20} MiB"
        )
        raise ClientError(text, remote_code="limit_reached")
