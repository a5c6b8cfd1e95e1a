"""Plain-text responses of the endpoints that Python serves."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.cache import Outcome
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.dates import format_date
from neuro.http.headers import Headers

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.http.headers import Header
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.rules.rule_table import SyntheticResponse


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
    """Send a one-line plain-text response."""
    headers = text_headers(now_s, cache_status or CacheStatus(), extra_headers)
    body = text.encode("utf-8") + b"\n"
    exchange.send_bytes(status, headers, body, outcome=outcome)


def send_synthetic(exchange: ClientExchange, response: SyntheticResponse, *, now_s: int) -> None:
    """Send the response of a site rule, for a request that the engine did not respond to itself."""
    exchange.reason = response.reason
    headers = response.headers.append(b"Date", format_date(now_s))
    outcome = Outcome.ERROR if response.status >= 400 else Outcome.BYPASS
    exchange.send_bytes(response.status, headers, response.body, outcome=outcome)
