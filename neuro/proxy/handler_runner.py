"""Wrapper around request handlers that guarantees exactly one response and traces the request.

It is used for requests from both the engine and peers. A handler that fails results in a 500.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from neuro.cache import WORDS, Outcome
from neuro.cache.sensitive_urls import hide_values
from neuro.proxy.session import ClientExchange, ClientGone
from neuro.telemetry.spans import CURRENT, begin_request

if TYPE_CHECKING:
    from neuro.http.headers import Fields
    from neuro.telemetry.spans import Facts, Span

_log = logging.getLogger("neuro.edge")
_SERVER_ERROR = 500

Handler = Callable[[ClientExchange], Awaitable[None]]


async def run_handler(handler: Handler, exchange: ClientExchange, error_fields: Fields) -> bool:
    """Run `handler` for one request, sending a 500 or aborting the response if it fails.

    Returns:
        False if the handler raised an unexpected exception, which is logged.
    """
    span = begin_request(exchange.request.method.decode("latin-1"), exchange.request.fields)
    if span is not None:
        CURRENT.set(span)
    try:
        await handler(exchange)
        if not exchange.is_answered:
            raise RuntimeError("the request handler returned without sending a response")
    except ClientGone:
        pass
    except asyncio.CancelledError:
        if not exchange.is_gone:
            _give_up(exchange, error_fields)
    except Exception:  # noqa: BLE001  (the client must get a response)
        _log.exception(
            "request failed",
            extra={"method": exchange.request.method, "target": exchange.request.target},
        )
        exchange.reason = "failure"
        _give_up(exchange, error_fields)
        return False
    finally:
        if span is not None:
            CURRENT.set(None)
            _end_span(span, exchange)
    return True


def _end_span(span: Span, exchange: ClientExchange) -> None:
    """End the request's span with OpenTelemetry's attributes for HTTP servers."""
    request, (status, outcome) = exchange.request, exchange.answered
    path, _, query = request.target.partition(b"?")
    facts: Facts = {
        "http.request.method": span.name,
        "url.scheme": request.scheme.decode("latin-1"),
        "server.address": request.authority.decode("latin-1"),
        "url.path": path.decode("latin-1"),
        "client.address": request.client_address,
        "http.response.status_code": status,
        "neurocache.outcome": WORDS[outcome].decode("ascii"),
        "neurocache.reason": exchange.reason,
    }
    if query:
        facts["url.query"] = hide_values(query).decode("latin-1")
    span.end(facts, failure=exchange.reason if status >= _SERVER_ERROR else "")


def _give_up(exchange: ClientExchange, error_fields: Fields) -> None:
    """Send a 500 for a failed handler, or abort the connection if the response has started."""
    try:
        if exchange.is_started:
            exchange.abort()
        else:
            exchange.answer_bytes(
                500,
                error_fields,
                b"Internal server error. The NeuroCache log has the details\n",
                outcome=Outcome.ERROR,
                close=True,
            )
    except ClientGone:
        pass
    except Exception:  # noqa: BLE001  (nothing is left to try)
        _log.exception("cannot finish a failed request")
