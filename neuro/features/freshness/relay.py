"""Passes messages between the nodes of a region and the watcher of each site.

Nothing touches consensus. A hint and the report of a changed page are repeated until they arrive.
Other events may be lost, which only delays a check. If a call fails, the caller does the safe thing
by itself.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgpack

from neuro.edge.peers.messages import read_reply, read_request
from neuro.engine.cache import Outcome as CacheOutcome
from neuro.engine.http.headers import Headers
from neuro.errors import UpstreamError
from neuro.features.freshness.messages import (
    Check,
    Decision,
    Exchange,
    ExpiredCopy,
    Fetched,
    Hint,
    Opened,
    Outcome,
    View,
    decode,
)
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from neuro.edge.peers.service import PeerService
    from neuro.engine.client_exchange import ClientExchange
    from neuro.features.freshness.messages import Event

PATH: Final = b"/freshness"
BATCH_S: Final = 0.25
"""The least time between two messages with events."""
EVENTS_MAX: Final = 2_048
"""Optional events that may wait, and keys in one message."""
CALL_TIMEOUT_S: Final = scale_deadline(30.0)
_EVENTS: Final[dict[str, type[Any]]] = {
    kind.__name__: kind for kind in (Hint, Opened, View, Fetched)
}


class Handler(Protocol):
    """This node's side of each message."""

    def find_watcher(self, title: str, /) -> int | None:
        """Return the peer that watches a site, or None if this node does."""

    def apply(self, title: str, event: Event, /) -> None: ...
    def decide_as_watcher(self, title: str, copy: ExpiredCopy, /) -> Decision: ...
    def expire(self, keys: Sequence[bytes]) -> None: ...
    async def check(self, check: Check) -> tuple[Fetched, Exchange]: ...


class Relay(Service):
    """One node's outgoing and incoming messages. Without peers, all of them stay local."""

    def __init__(self, peers: PeerService | None, handler: Handler) -> None:
        self._peers = peers
        self._handler = handler
        self._hinted: set[str] = set()
        self._events: list[tuple[str, Event]] = []
        self._has_pending = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        if self._peers is not None:
            self._peers.handlers[PATH] = self._receive
        async with run_tasks(self._send_batches):
            yield

    # --------------------------------------------------------------- sending

    def report(self, title: str, event: Event) -> None:
        """Pass an event to a site's watcher."""
        if self._handler.find_watcher(title) is None:
            self._handler.apply(title, event)
            return
        if isinstance(event, Hint):
            self._hinted.add(title)
        elif len(self._events) < (2 * EVENTS_MAX if _must_arrive(event) else EVENTS_MAX):
            self._events.append((title, event))
        self._has_pending.set()

    async def decide(self, node: int, title: str, copy: ExpiredCopy) -> Decision:
        """Return the decision of a peer that watches a site."""
        try:
            return Decision(await self._call(node, "decide", title, copy))
        except ValueError:
            return Decision.BUDGET

    async def check(self, node: int | None, check: Check) -> tuple[Fetched, Exchange]:
        """Execute a check at a key's owner, or here if that is None or does not respond."""
        if node is not None:
            try:
                fetched, exchange = await self._call(node, "check", check)
                return decode(Fetched, fetched), decode(Exchange, exchange)
            except (TypeError, ValueError):
                pass
        return await self._handler.check(check)

    async def expire(self, keys: Sequence[bytes]) -> None:
        """End the TTL of some pages on all nodes of the region that respond."""
        nodes = [] if self._peers is None else [*self._peers.list_peers()]
        for start in range(0, len(keys), EVENTS_MAX):
            part = keys[start : start + EVENTS_MAX]
            self._handler.expire(part)
            await asyncio.sleep(0)
            await asyncio.gather(*(self._call(node, "expire", part) for node in nodes))

    async def _send_batches(self) -> None:
        while True:
            await self._has_pending.wait()
            self._has_pending.clear()
            hints: list[tuple[str, Event]] = [(title, Hint()) for title in self._hinted]
            events = hints + self._events
            self._hinted = set()
            self._events = []
            by_node: defaultdict[int, list[tuple[str, Event]]] = defaultdict(list)
            for title, event in events:
                if (node := self._handler.find_watcher(title)) is None:
                    self._handler.apply(title, event)
                else:
                    by_node[node].append((title, event))
            await asyncio.gather(*(self._send_events(*each) for each in by_node.items()))
            await asyncio.sleep(BATCH_S)

    async def _send_events(self, node: int, events: list[tuple[str, Event]]) -> None:
        rows = [(title, type(event).__name__, event) for title, event in events]
        if await self._call(node, "events", rows) is None:
            for title, event in events:
                if _must_arrive(event):
                    self.report(title, event)

    async def _call(self, node: int, *message: object) -> Any:
        """Return a peer's reply, or None if there is no valid one."""
        assert self._peers is not None
        body = msgpack.packb(message)
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                response = await self._peers.request(node, "control", PATH, (), b"POST", body=body)
                if response is None:
                    return None
                reply = await read_reply(response)
            return msgpack.unpackb(reply)
        except (UpstreamError, TimeoutError, ValueError):
            return None

    # ------------------------------------------------------------- receiving

    async def _receive(self, exchange: ClientExchange) -> None:
        try:
            message = msgpack.unpackb(await read_request(exchange))
        except ValueError:
            message = None
        # The headers go first, because a check can exceed the time limit for a peer's response.
        exchange.start(200, Headers(), length=None, outcome=CacheOutcome.BYPASS)
        try:
            reply = await self._handle(message)
        except (KeyError, TypeError, ValueError):
            reply = None
        await exchange.write(msgpack.packb(reply))
        exchange.finish()

    async def _handle(self, message: object) -> object:
        match message:
            case ["events", list(rows)]:
                events = [(str(title), decode(_EVENTS[name], row)) for title, name, row in rows]
                for title, event in events:  # If the nodes disagree on a watcher, this forwards.
                    self.report(title, event)
                return True
            case ["decide", str(title), row]:
                return self._handler.decide_as_watcher(title, decode(ExpiredCopy, row))
            case ["check", row]:
                return await self._handler.check(decode(Check, row))
            case ["expire", list(keys)] if all(isinstance(key, bytes) for key in keys):
                self._handler.expire(keys)
                return True
        return None


def _must_arrive(event: Event) -> bool:
    """Whether other nodes could keep an old page if the watcher missed an event."""
    is_changed = isinstance(event, Fetched) and event.outcome in (Outcome.CHANGED, Outcome.UNUSABLE)
    return is_changed or isinstance(event, Hint)
