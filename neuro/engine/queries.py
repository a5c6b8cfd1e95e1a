"""Queries and notifications from the engine's fetches (zig/src/fetch/messages).

A feature registers a handler for its topic. The engine waits for a reply only until the deadline of
the query, and then applies a safe default. A topic without a handler gets an empty reply.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from neuro.engine.abi_constants import Control, PackedReader

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.native import Engine, RequestEvent

_log = logging.getLogger("neuro.edge")


class Query:
    """One query or notification.

    Attributes:
        request: The request that the engine is fetching for.
        miss_id: Identifies that request in all of its messages.
        topic: Selects the handler.
        payload: Data in a format that depends on the topic.
    """

    __slots__ = ("_engine", "_query_id", "miss_id", "payload", "request", "topic")

    def __init__(self, engine: Engine, request: RequestEvent) -> None:
        reader = PackedReader(request.payload)
        self._engine = engine
        self.request = request
        self.miss_id, self._query_id = reader.read_integers(2)
        self.topic = reader.read_bytes().decode("ascii")
        self.payload = reader.remainder()

    def reply(self, data: bytes = b"") -> None:
        """Resume the request. This has no effect if it has ended or the deadline has passed."""
        if self._query_id:
            self._engine.control(Control.REPLY, data, number=self._query_id)
            self._query_id = 0


class Queries:
    """The handlers for the messages of one engine, by topic."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._handlers: dict[str, Callable[[Query], None]] = {}
        self.failures = 0  # Handlers that raised an exception.

    def register(self, topic: str, handler: Callable[[Query], None]) -> None:
        """Set the handler of a topic. It must not block, and may reply after it has returned."""
        self._handlers[topic] = handler

    def dispatch(self, event: RequestEvent) -> None:
        """Pass a message to its handler, and log any exception."""
        query = Query(self._engine, event)
        try:
            self._handlers.get(query.topic, Query.reply)(query)
        except Exception:  # noqa: BLE001  (the other events of this batch must be dispatched)
            self.failures += 1
            _log.exception("request failed", extra={"topic": query.topic, "target": event.target})
