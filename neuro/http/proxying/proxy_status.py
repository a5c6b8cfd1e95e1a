"""Proxy-Status (RFC 9209) for the errors that the control plane sends.

`next-hop` is never included, because it would reveal the address of an origin.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.http.caching.cache_status import CACHE_NAME
from neuro.http.structured_fields import serialize_string

if TYPE_CHECKING:
    pass

PROXY_STATUS: Final = b"Proxy-Status"

DESTINATION_NOT_FOUND: Final = b"destination_not_found"


_START: Final = CACHE_NAME + b"; error="


def proxy_status(error: bytes, details: str | None = None) -> bytes:
    """The list member of this proxy, for example `NeuroCache; error=connection_timeout`.

    Source: RFC 9209 sections 2 and 2.1.1; `details` is its free text (section 2.1.5).
    """
    value = _START + error
    return value if details is None else value + b"; details=" + serialize_string(details)
