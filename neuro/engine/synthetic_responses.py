"""Plain-text responses of the endpoints that Python serves."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.abi.constants import Outcome
from neuro.engine.http.caching import CacheStatus
from neuro.engine.http.dates import format_date
from neuro.engine.http.headers import Headers

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.engine.client_exchange import ClientExchange
    from neuro.engine.http.headers import Header


def text_headers(now_s: int, status: CacheStatus, extra_headers: Iterable[Header] = ()) -> Headers:
    """Build the headers of an uncacheable plain-text response, followed by `extra_headers`."""
    return Headers(
        (
            (b"Date", format_date(now_s)),
            (b"Content-Type", b"text/plain; charset=utf-8"),
            (b"Cache-Control", b"no-store"),
            (b"Vary", b"*"),  # The Cache API of service workers ignores `no-store`.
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
