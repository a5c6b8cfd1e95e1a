"""Queries and notifications from the engine's fetches (zig/src/fetch/messages/topics.zig).

A feature registers a handler for a topic of `neuro.abi.topics`. The engine waits for a reply only
until the deadline of the query, and then applies a safe default. A topic without a handler gets a
reply without a value.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from neuro.abi import calls
from neuro.abi.encoding import decode, encode

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.abi.encoding import Topic
    from neuro.native import Engine, RequestEvent

_log = logging.getLogger("neuro.edge")


class Query[Payload, Reply = None]:
    """One query or notification.

    Attributes:
        request: The request that the engine is fetching for.
        miss_id: Identifies that request in all of its messages.
    """

    __slots__ = ("_engine", "_query_id", "miss_id", "payload", "request")

    def __init__(
        self, engine: Engine, request: RequestEvent, miss_id: int, query_id: int, payload: Payload
    ) -> None:
        self._engine = engine
        self._query_id = query_id
        self.request = request
        self.miss_id = miss_id
        self.payload = payload

    def reply(self, value: Reply | None = None) -> None:
        """Resume the request. This has no effect if it has ended or the deadline has passed."""
        if self._query_id:
            calls.reply(self._engine, self._query_id, b"" if value is None else encode(value))
            self._query_id = 0


class Queries:
    """The handlers for the messages of one engine, by topic."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._handlers: dict[str, tuple[Topic[Any, Any], Callable[[Query[Any, Any]], None]]] = {}
        self.failures = 0  # Handlers that raised an exception.

    def register[Payload, Reply](
        self, topic: Topic[Payload, Reply], handler: Callable[[Query[Payload, Reply]], None]
    ) -> None:
        """Set the handler of a topic. It must not block, and may reply after it has returned."""
        self._handlers[topic.name] = (topic, handler)

    def dispatch(self, event: RequestEvent) -> None:
        """Pass a message to its handler, and log any exception."""
        miss_id, query_id, (name, value) = decode(event.payload)  # An `Envelope` of topics.zig.
        if name not in self._handlers:
            Query(self._engine, event, miss_id, query_id, None).reply()
            return
        topic, handler = self._handlers[name]
        try:
            handler(Query(self._engine, event, miss_id, query_id, topic.read_payload(value)))
        except Exception:  # noqa: BLE001  (the other events of this batch must be dispatched)
            self.failures += 1
            _log.exception("request failed", extra={"topic": name, "target": event.target})
