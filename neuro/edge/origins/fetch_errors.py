"""Exceptions that describe the engine's failed origin fetches, for callers and for the log."""

from __future__ import annotations

import os
import ssl
from typing import TYPE_CHECKING, Final, Protocol

from neuro.abi.constants import Failure
from neuro.errors import (
    UpstreamBucketError,
    UpstreamClosed,
    UpstreamConnectError,
    UpstreamError,
    UpstreamProtocolError,
    UpstreamTimeout,
)

if TYPE_CHECKING:
    from neuro.engine.settings import OriginSettings
    from neuro.native import FetchEvent

_PHASE_DESCRIPTIONS: Final = {
    "send": "sending the request",
    "head": "waiting for response headers",
    "body": "reading the response body",
    "total": "total time limit",
}


class Endpoint(Protocol):
    """An origin or a peer."""

    settings: OriginSettings
    setup_error: Exception


def make_error(pool: Endpoint, failure: Failure, event: FetchEvent) -> UpstreamError:
    """Build the exception for a FAILED or RETRIED event."""
    origin, timeouts = pool.settings.url, pool.settings.timeouts
    if (cause := _find_connect_error(pool, failure, event)) is not None:
        return UpstreamConnectError(f"cannot connect to {origin}: {cause}", origin=origin)
    if failure in (Failure.CONNECT_TIMEOUT, Failure.UNACKNOWLEDGED):
        connect_ms = timeouts.connect_ms
        text = f"connecting to {origin} timed out after {connect_ms} ms"
        if failure is Failure.UNACKNOWLEDGED:
            text = f"origin {origin} did not acknowledge the request within {connect_ms} ms"
        return UpstreamTimeout(text, origin=origin, phase="connect", timeout_ms=connect_ms)
    if failure is Failure.BUCKET:
        text = f"bucket request to {origin} failed: {event.payload.decode('ascii').strip()}"
        if event.payload.endswith(b"AccessDenied"):
            text += "; without `s3:ListBucket`, this is also the response for a missing object"
        return UpstreamBucketError(text, origin=origin)
    if failure is Failure.PROTOCOL:
        text = f"origin {origin} sent an invalid HTTP/1.1 response: {event.payload.decode('ascii')}"
        return UpstreamProtocolError(text, origin=origin)
    if failure is Failure.CLOSED:
        text = f"origin {origin} closed the connection before the response was complete"
        if event.payload:
            text = f"TLS connection to {origin} failed: {_describe_tls_error(event)}"
        received = event.length or 0
        return UpstreamClosed(text, origin=origin, received_bytes=received)
    phase = failure.name.removesuffix("_TIMEOUT").lower()
    limits_ms = {"head": timeouts.first_byte_ms, "total": timeouts.total_ms}
    timeout_ms = limits_ms.get(phase, timeouts.between_bytes_ms)
    text = f"origin {origin} timed out after {timeout_ms} ms ({_PHASE_DESCRIPTIONS[phase]})"
    return UpstreamTimeout(text, origin=origin, phase=phase, timeout_ms=timeout_ms)


def _describe_tls_error(event: FetchEvent) -> str:
    """Convert BoringSSL's reason, which is the name of a constant, to words."""
    return event.payload.decode("latin-1").replace("_", " ").lower()


def _find_connect_error(pool: Endpoint, failure: Failure, event: FetchEvent) -> Exception | None:
    """Return the reason that no connection could be made, or None for any other failure."""
    reason, errno = event.payload.decode("latin-1"), event.data[1]
    if failure is Failure.CONNECT_FAILED:
        return OSError(errno, os.strerror(errno)) if errno else pool.setup_error
    if failure is Failure.TLS_FAILED:
        text = f"TLS handshake failed: {_describe_tls_error(event)}"
        return ssl.SSLError(ssl.SSL_ERROR_SSL, text)
    if failure is not Failure.TLS_UNTRUSTED:
        return None
    if "mismatch" in reason:
        reason += (
            ". Set `tls_server_name` to a name in the origin's certificate, or `tls_ca_file` to a "
            "file with only that certificate"
        )
    elif "self signed" in reason or "issuer" in reason:
        reason += ". Set `tls_ca_file` to the origin's CA or to its current certificate"
    return ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, f"certificate verify failed: {reason}")
