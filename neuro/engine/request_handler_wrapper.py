"""Wrapper around request handlers that guarantees exactly one response and traces the request.

It is used for requests from both the engine and peers. A handler that fails results in a 500.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from neuro.abi.constants import Outcome
from neuro.engine.client_exchange import ClientExchange, ClientGone
from neuro.engine.request_spans import end_request_span
from neuro.telemetry.spans import begin_request

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers

_log = logging.getLogger("neuro.edge")

Handler = Callable[[ClientExchange], Awaitable[None]]


async def run_handler(handler: Handler, exchange: ClientExchange, error_headers: Headers) -> bool:
    """Run `handler` for one request, sending a 500 or aborting the response if it fails.

    Returns:
        False if the handler raised an unexpected exception, which is logged.
    """
    span = begin_request(exchange.request.method.decode("latin-1"), exchange.request.headers)
    try:
        await handler(exchange)
        if not exchange.is_finished:
            raise RuntimeError("the request handler returned without sending a response")
    except ClientGone:
        pass
    except asyncio.CancelledError:
        if not exchange.is_gone:
            _fail_request(exchange, error_headers)
    except Exception:  # noqa: BLE001  (the client must get a response)
        _log.exception(
            "request failed",
            extra={"method": exchange.request.method, "target": exchange.request.target},
        )
        exchange.reason = "failure"
        _fail_request(exchange, error_headers)
        return False
    finally:
        if span is not None:
            end_request_span(span, exchange.request, *exchange.sent, exchange.reason)
    return True


def _fail_request(exchange: ClientExchange, error_headers: Headers) -> None:
    """Send a 500 for a failed handler, or abort the connection if the response has started."""
    try:
        if exchange.is_started:
            exchange.abort()
        else:
            exchange.send_bytes(
                500,
                error_headers,
                b"Internal server error. The NeuroCache log has the details\n",
                outcome=Outcome.ERROR,
                close=True,
            )
    except ClientGone:
        pass
    except Exception:  # noqa: BLE001  (nothing is left to try)
        _log.exception("cannot finish a failed request")
