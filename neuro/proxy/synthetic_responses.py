"""Responses that the proxy generates itself, mostly errors.

This module also maps origin failures to HTTP statuses and `Proxy-Status` error types.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.cache import Outcome
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.dates import format_date
from neuro.http.headers import Headers

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.http.headers import Header
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.rules.rule_table import SyntheticResponse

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


def send_synthetic(exchange: ClientExchange, response: SyntheticResponse, *, now_s: int) -> None:
    """Send the response of a site rule, for a request that the engine did not respond to itself."""
    exchange.reason = response.reason
    headers = response.headers.append(b"Date", format_date(now_s))
    outcome = Outcome.ERROR if response.status >= 400 else Outcome.BYPASS
    exchange.send_bytes(response.status, headers, response.body, outcome=outcome)
