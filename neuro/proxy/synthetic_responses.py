"""Responses that the proxy generates itself, mostly errors.

This module also maps origin failures to HTTP statuses and `Proxy-Status` error types.
"""

from __future__ import annotations

import errno
import socket
import ssl
from typing import TYPE_CHECKING, Final

from neuro.cache import Outcome
from neuro.errors import (
    UploadBroken,
    UpstreamBusy,
    UpstreamClosed,
    UpstreamConnectError,
    UpstreamError,
    UpstreamOpen,
    UpstreamTimeout,
)
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.dates import format_date
from neuro.http.headers import Headers
from neuro.http.proxying import proxy_status as proxy
from neuro.http.proxying.proxy_status import PROXY_STATUS, proxy_status
from neuro.upstream.engine_request_bridge import describe_phase

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.http.headers import Header
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.rules.rule_table import SyntheticResponse

_TIMEOUTS: Final = {
    "connect": proxy.CONNECTION_TIMEOUT,
    "send": proxy.CONNECTION_WRITE_TIMEOUT,
    "head": proxy.HTTP_RESPONSE_TIMEOUT,
    "body": proxy.CONNECTION_READ_TIMEOUT,
    "total": proxy.HTTP_RESPONSE_TIMEOUT,
}
_ERROR_TYPES: Final = {
    UpstreamOpen: proxy.DESTINATION_UNAVAILABLE,
    UploadBroken: proxy.HTTP_REQUEST_ERROR,
    UpstreamBusy: proxy.CONNECTION_LIMIT_REACHED,
    UpstreamConnectError: proxy.DESTINATION_UNAVAILABLE,
    UpstreamClosed: proxy.CONNECTION_TERMINATED,
}
# Causes of a failed connection, with subclasses before their base classes.
_CAUSES: Final[tuple[tuple[type[BaseException], bytes], ...]] = (
    (ConnectionRefusedError, proxy.CONNECTION_REFUSED),
    (socket.gaierror, proxy.DNS_ERROR),
    (ssl.SSLCertVerificationError, proxy.TLS_CERTIFICATE_ERROR),
    (ssl.SSLError, proxy.TLS_PROTOCOL_ERROR),
)
_UNROUTABLE: Final = (errno.EHOSTUNREACH, errno.ENETUNREACH)
_REJECTION_TEXTS: Final = {
    "only-if-cached": (
        "The request has `Cache-Control: only-if-cached`, and no cached response can be used"
    ),
    "must-revalidate": (
        "The cached response has expired and could not be revalidated with the origin server"
    ),
    "origin-failed": "The origin server did not return a valid response",
    "origin-timeout": "The request to the origin server timed out",
    "rate-limited": "Too many requests; try again later",
    "tunnels-full": "Too many WebSocket connections; try again later",
}


def text_headers(now_s: int, status: CacheStatus, extra_headers: Iterable[Header] = ()) -> Headers:
    """Build the headers of an uncacheable plain-text response, followed by `extra_headers`."""
    return Headers(
        (
            (b"Date", format_date(now_s)),
            (b"Content-Type", b"text/plain; charset=utf-8"),
            (b"Cache-Control", b"no-store"),
            (b"Cache-Status", status.to_bytes()),
            *extra_headers,
        )
    )


def find_error_page(exchange: ClientExchange, status: int) -> tuple[bytes, bytes] | None:
    """Return the media type and body of the site's page for an error of the node, if it has one."""
    page = exchange.decision.find_error_page(status, b"text/plain") if exchange.decision else None
    return None if page is None else page.action[-2:]


def send_text(
    exchange: ClientExchange,
    status: int,
    text: str,
    *,
    now_s: int,
    cache_status: CacheStatus | None = None,
    extra_headers: Iterable[Header] = (),
    outcome: int = Outcome.ERROR,
) -> None:
    """Send a one-line plain-text response, or the site's custom error page for `status`."""
    headers = text_headers(now_s, cache_status or CacheStatus(), extra_headers)
    body = text.encode("utf-8") + b"\n"
    if (page := find_error_page(exchange, status)) is not None:
        headers, body = headers.replace(b"Content-Type", page[0]), page[1]
    exchange.send_bytes(status, headers, body, outcome=outcome)


def send_rejection(exchange: ClientExchange, status: int, reason: str, *, now_s: int) -> None:
    """Send an error for a request that the cache cannot satisfy, such as only-if-cached."""
    exchange.reason = reason
    send_text(
        exchange,
        status,
        _REJECTION_TEXTS.get(reason, f"Request rejected: {reason}"),
        now_s=now_s,
        cache_status=CacheStatus(detail=reason.encode("ascii")),
        extra_headers=[(b"Retry-After", b"1")] if status == 429 else [],
    )


def status_of_failure(error: UpstreamError) -> int:
    """Map an origin failure to an HTTP status. Source: RFC 9110 sections 15.6.3 to 15.6.5."""
    if isinstance(error, UpstreamTimeout):
        return 504
    if isinstance(error, UpstreamBusy):
        return 503
    if isinstance(error, UploadBroken):
        return 408 if error.is_slow else 400
    return 502


def error_type_of(error: UpstreamError) -> bytes:
    """Map an origin failure to a Proxy-Status error type. Source: RFC 9209 section 2.3."""
    if isinstance(error, UpstreamTimeout):
        return _TIMEOUTS.get(error.phase, proxy.HTTP_RESPONSE_TIMEOUT)
    cause = error.__cause__
    for kind, name in _CAUSES:
        if isinstance(cause, kind):
            return name
    if isinstance(cause, OSError) and cause.errno in _UNROUTABLE:
        return proxy.DESTINATION_IP_UNROUTABLE
    for kind, name in _ERROR_TYPES.items():
        if isinstance(error, kind):
            return name
    return proxy.HTTP_PROTOCOL_ERROR


def send_origin_error(
    exchange: ClientExchange, error: UpstreamError, *, now_s: int, status: int | None = None
) -> None:
    """Send the error response for a failed origin request, hiding the origin's address."""
    if isinstance(error, UpstreamTimeout):
        text = f"The request to the origin server timed out ({describe_phase(error.phase)})"
    elif isinstance(error, UpstreamConnectError):
        text = "The origin server is unreachable"
    elif isinstance(error, UploadBroken):
        text = "The request body was incomplete or arrived too slowly"
    elif isinstance(error, UpstreamOpen):
        text = "The origin server is unavailable after repeated failures; try again later"
    elif isinstance(error, UpstreamBusy):
        text = "All connections to the origin server are in use; try again later"
    else:
        text = "The origin server did not return a valid response"
    extra_headers = [(PROXY_STATUS, proxy_status(error_type_of(error)))]
    if isinstance(error, UpstreamBusy):
        extra_headers.append((b"Retry-After", b"1"))
    send_text(
        exchange,
        status or status_of_failure(error),
        text,
        now_s=now_s,
        extra_headers=extra_headers,
        cache_status=CacheStatus(forward=b"miss", detail=error.code.encode("ascii")),
    )


def send_synthetic(exchange: ClientExchange, response: SyntheticResponse, *, now_s: int) -> None:
    """Send the response of a site rule, for a request that the engine did not respond to itself."""
    exchange.reason = response.reason
    headers = response.headers.append(b"Date", format_date(now_s))
    outcome = Outcome.ERROR if response.status >= 400 else Outcome.BYPASS
    exchange.send_bytes(response.status, headers, response.body, outcome=outcome)
