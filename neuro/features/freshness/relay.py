"""Passes messages between the nodes of a region and the watcher of each site.

Nothing touches consensus. A hint and the report of a changed page are repeated until they arrive.
Other events may be lost, which only delays a check. If a call fails, the caller does the safe thing
by itself.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from typing import TYPE_CHECKING, Final, Protocol

from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.features.freshness.messages import (
    Check,
    Decision,
    Event,
    Exchange,
    ExpiredCopy,
    Fetched,
    Hint,
    Outcome,
)
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from neuro.cluster.coordination.member_calls import MemberCalls
    from neuro.edge.peers.service import PeerService

BATCH_S: Final = 0.25
"""The least time between two messages with events."""
EVENTS_MAX: Final = 2_048
"""Optional events that may wait, and keys in one message."""
CHECK_TIMEOUT_S: Final = scale_deadline(30.0)

REPORT_EVENTS: Final[Procedure[list[tuple[str, Event]], None]] = Procedure(
    "report-events", list[tuple[str, Event]], None
)
DECIDE: Final[Procedure[tuple[str, ExpiredCopy], Decision]] = Procedure(
    "decide-on-expired-copy", tuple[str, ExpiredCopy], Decision
)
CHECK_PAGE: Final[Procedure[Check, tuple[Fetched, Exchange]]] = Procedure(
    "check-page", Check, tuple[Fetched, Exchange], wait_s=CHECK_TIMEOUT_S
)
EXPIRE_PAGES: Final[Procedure[Sequence[bytes], None]] = Procedure("expire-pages", list[bytes], None)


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
        async with contextlib.AsyncExitStack() as stack:
            if self._peers is not None:
                offer = self._peers.calls.offer
                stack.enter_context(offer(REPORT_EVENTS, self._receive_events))
                stack.enter_context(offer(DECIDE, self._decide_for_peer))
                stack.enter_context(offer(CHECK_PAGE, self._handler.check))
                stack.enter_context(offer(EXPIRE_PAGES, self._expire_for_peer))
            await stack.enter_async_context(run_tasks(self._send_batches))
            yield

    @property
    def _calls(self) -> MemberCalls:
        assert self._peers is not None
        return self._peers.calls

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
            return await self._calls.call(node, DECIDE, (title, copy))
        except CallFailed:
            return Decision.BUDGET

    async def check(self, node: int | None, check: Check) -> tuple[Fetched, Exchange]:
        """Execute a check at a key's owner, or here if that is None or does not respond."""
        if node is not None:
            with contextlib.suppress(CallFailed):
                return await self._calls.call_with_heartbeats(node, CHECK_PAGE, check)
        return await self._handler.check(check)

    async def expire(self, keys: Sequence[bytes]) -> None:
        """End the TTL of some pages on all nodes of the region that respond."""
        nodes = [] if self._peers is None else [*self._peers.list_peers()]
        for start in range(0, len(keys), EVENTS_MAX):
            part = keys[start : start + EVENTS_MAX]
            self._handler.expire(part)
            await asyncio.sleep(0)
            await asyncio.gather(*(self._send_keys(node, part) for node in nodes))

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
        try:
            await self._calls.call(node, REPORT_EVENTS, events)
        except CallFailed:
            for title, event in events:
                if _must_arrive(event):
                    self.report(title, event)

    async def _send_keys(self, node: int, keys: Sequence[bytes]) -> None:
        with contextlib.suppress(CallFailed):
            await self._calls.call(node, EXPIRE_PAGES, keys)

    # ------------------------------------------------------------- receiving

    async def _receive_events(self, events: list[tuple[str, Event]]) -> None:
        for title, event in events:  # If the nodes disagree on a watcher, this forwards.
            self.report(title, event)

    async def _decide_for_peer(self, request: tuple[str, ExpiredCopy]) -> Decision:
        return self._handler.decide_as_watcher(*request)

    async def _expire_for_peer(self, keys: Sequence[bytes]) -> None:
        self._handler.expire(keys)


def _must_arrive(event: Event) -> bool:
    """Whether other nodes could keep an old page if the watcher missed an event."""
    is_changed = isinstance(event, Fetched) and event.outcome in (Outcome.CHANGED, Outcome.UNUSABLE)
    return is_changed or isinstance(event, Hint)
