"""Proxy-Status: why this proxy answered in place of the origin.

Owns RFC 9209's field and the error types used here. Never names an address: `next-hop` would tell
clients where an origin is.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.http.caching.cache_status import CACHE_NAME
from neuro.http.structured_fields import serialize_string

if TYPE_CHECKING:
    from neuro.http.headers import Headers

PROXY_STATUS: Final = b"Proxy-Status"

# Types of section 2.3 that this proxy reports.
DESTINATION_UNAVAILABLE: Final = b"destination_unavailable"
DESTINATION_IP_UNROUTABLE: Final = b"destination_ip_unroutable"
DNS_ERROR: Final = b"dns_error"
TLS_CERTIFICATE_ERROR: Final = b"tls_certificate_error"
TLS_PROTOCOL_ERROR: Final = b"tls_protocol_error"
CONNECTION_REFUSED: Final = b"connection_refused"
CONNECTION_TERMINATED: Final = b"connection_terminated"
CONNECTION_TIMEOUT: Final = b"connection_timeout"
CONNECTION_READ_TIMEOUT: Final = b"connection_read_timeout"
CONNECTION_WRITE_TIMEOUT: Final = b"connection_write_timeout"
CONNECTION_LIMIT_REACHED: Final = b"connection_limit_reached"
HTTP_RESPONSE_TIMEOUT: Final = b"http_response_timeout"
HTTP_PROTOCOL_ERROR: Final = b"http_protocol_error"
PROXY_LOOP_DETECTED: Final = b"proxy_loop_detected"
DESTINATION_NOT_FOUND: Final = b"destination_not_found"
HTTP_REQUEST_ERROR: Final = b"http_request_error"
HTTP_REQUEST_DENIED: Final = b"http_request_denied"
UNREACHED: Final = frozenset(
    (
        *(DESTINATION_UNAVAILABLE, DESTINATION_IP_UNROUTABLE, DNS_ERROR, CONNECTION_REFUSED),
        *(CONNECTION_TIMEOUT, CONNECTION_LIMIT_REACHED),
        *(TLS_CERTIFICATE_ERROR, TLS_PROTOCOL_ERROR),
    )
)
"""The next hop has not heard of the request; somebody else may reach it."""


_START: Final = CACHE_NAME + b"; error="


def find_own_error(fields: Headers) -> bytes:
    """The error type with which a proxy of this kind answered in place of an origin, or nothing."""
    value = fields.get_single(PROXY_STATUS.lower()) or b""
    return value.removeprefix(_START).partition(b";")[0] if value.startswith(_START) else b""


def proxy_status(error: bytes, details: str | None = None) -> bytes:
    """The list member of this proxy, for example `NeuroCache; error=connection_timeout`.

    Source: RFC 9209 sections 2 and 2.1.1; `details` is its free text (section 2.1.5).
    """
    value = _START + error
    return value if details is None else value + b"; details=" + serialize_string(details)
