"""Passes messages between the nodes of a region and the watcher of each site.

Nothing touches consensus. Hints, reports of changed pages and orders are repeated until they
arrive. Other events may be lost, which only delays a check. If a call fails, the caller does the
safe thing by itself. Only hints pass between regions.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from itertools import islice
from typing import TYPE_CHECKING, Final, Protocol

from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.engine.background_tasks import BackgroundTasks
from neuro.features.freshness.messages import (
    Action,
    Check,
    Decision,
    Event,
    Exchange,
    ExpiredCopy,
    Fetched,
    Gap,
    Hint,
    Order,
    Outcome,
)
from neuro.telemetry.schemas.page_checks import PageCheck
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Collection, Iterable, Iterator

    from neuro.cluster.coordination.member_calls import MemberCalls
    from neuro.edge.peers.service import PeerService

BATCH_S: Final = 0.25
"""The least time between two messages with events."""
EVENTS_MAX: Final = 2_048
"""Optional events that may wait."""
BATCH_ORDERS_MAX: Final = 2_048
WAITING_ORDERS_MAX: Final = 200_000
"""Orders that may wait for one node. This is two for each page that a node can watch."""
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
SEND_ORDERS: Final[Procedure[tuple[int, list[tuple[str, Order]]], None]] = Procedure(
    "send-orders", tuple[int, list[tuple[str, Order]]], None
)
DESCRIBE_CHECK: Final[Procedure[tuple[str, bytes], PageCheck | None]] = Procedure(
    "describe-check", tuple[str, bytes], PageCheck | None
)


class Handler(Protocol):
    """This node's side of each message."""

    def find_watcher(self, title: str, /) -> int | None:
        """Return the peer that watches a site, or None if this node does."""

    def list_region(self, title: str, /) -> Collection[int]:
        """Return the nodes among which this one chooses a site's watcher."""

    def apply(self, title: str, event: Event, /) -> None: ...
    def decide_as_watcher(self, title: str, copy: ExpiredCopy, /) -> Decision: ...
    def describe_as_watcher(self, title: str, key: bytes, /) -> PageCheck | None: ...
    def execute(self, title: str, order: Order, /) -> Iterator[None]: ...
    async def check(self, check: Check) -> tuple[Fetched, Exchange]: ...


class Relay(Service):
    """One node's outgoing and incoming messages. Without peers, all of them stay local."""

    def __init__(self, peers: PeerService | None, handler: Handler, node: int) -> None:
        self._node = node
        self._peers = peers
        self._handler = handler
        self._hinted: set[str] = set()
        self._events: list[tuple[str, Event]] = []
        self._has_pending = asyncio.Event()
        self._orders: dict[int, dict[tuple[str, Order], None]] = {}  # By receiver.
        self._tasks = BackgroundTasks()

    async def _lifespan(self) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            if self._peers is not None:
                offer = self._peers.calls.offer
                stack.enter_context(offer(REPORT_EVENTS, self._receive_events))
                stack.enter_context(offer(DECIDE, self._decide_for_peer))
                stack.enter_context(offer(CHECK_PAGE, self._handler.check))
                stack.enter_context(offer(SEND_ORDERS, self._receive_orders))
                stack.enter_context(offer(DESCRIBE_CHECK, self._describe_for_peer))
            await stack.enter_async_context(self._tasks)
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

    def report_hint(self, title: str) -> None:
        """Pass a hint to a site's watchers in all regions."""
        self.report(title, Hint())
        if self._peers is not None:
            region = self._handler.list_region(title)
            for node in self._peers.list_members():
                if node not in region:
                    self._add_orders(node, title, [Order(Action.REPORT_HINT)])

    def order(self, title: str, orders: Collection[Order]) -> None:
        """Pass a watcher's orders to this node, and to the others that may follow it."""
        for node in [self._node, *(() if self._peers is None else self._peers.list_peers())]:
            self._add_orders(node, title, [each for each in orders if each.exempt_node != node])

    async def describe_check(self, title: str, key: bytes) -> PageCheck | None:
        """Return what a site's watcher knows about a page, or None if it does not respond."""
        if (node := self._handler.find_watcher(title)) is None:
            return self._handler.describe_as_watcher(title, key)
        try:
            return await self._calls.call(node, DESCRIBE_CHECK, (title, key))
        except CallFailed:
            return None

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

    def _add_orders(self, node: int, title: str, orders: Collection[Order]) -> None:
        if not orders:
            return
        if node not in self._orders:
            self._orders[node] = {}
            self._tasks.spawn(self._deliver_orders(node))
        if len(self._orders[node]) < WAITING_ORDERS_MAX:
            self._orders[node].update(dict.fromkeys((title, each) for each in orders))

    async def _deliver_orders(self, node: int) -> None:
        """Send a node's orders until none is left, or the node has left. Its return is a `Gap`."""
        waiting = self._orders[node]
        try:
            while waiting and (node == self._node or self._is_member(node)):
                batch = list(islice(waiting, BATCH_ORDERS_MAX))
                for each in batch:
                    del waiting[each]
                if node == self._node:
                    await run_in_slices(self._execute(batch))
                    continue
                try:
                    await self._calls.call(node, SEND_ORDERS, (self._node, batch))
                except CallFailed:
                    waiting.update(dict.fromkeys(batch))
                await asyncio.sleep(BATCH_S)
        finally:
            del self._orders[node]

    def _is_member(self, node: int) -> bool:
        return self._peers is not None and node in self._peers.list_members()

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

    # ------------------------------------------------------------- receiving

    async def _receive_events(self, events: list[tuple[str, Event]]) -> None:
        for title, event in events:  # If the nodes disagree on a watcher, this forwards.
            self.report(title, event)

    async def _decide_for_peer(self, request: tuple[str, ExpiredCopy]) -> Decision:
        return self._handler.decide_as_watcher(*request)

    async def _describe_for_peer(self, request: tuple[str, bytes]) -> PageCheck | None:
        return self._handler.describe_as_watcher(*request)

    async def _receive_orders(self, request: tuple[int, list[tuple[str, Order]]]) -> None:
        """Execute the orders of this region's watchers. Other regions have their own copies."""
        sender, orders = request
        titles = {title for title, _ in orders}
        followed = {title for title in titles if sender in self._handler.list_region(title)}
        for title, order in orders:
            if order.action == Action.REPORT_HINT:
                self.report(title, Hint())
        await run_in_slices(self._execute(each for each in orders if each[0] in followed))

    def _execute(self, orders: Iterable[tuple[str, Order]]) -> Iterator[None]:
        for title, order in orders:
            yield from self._handler.execute(title, order)


def _must_arrive(event: Event) -> bool:
    """Whether other nodes could keep an old page if the watcher missed an event."""
    is_changed = isinstance(event, Fetched) and event.outcome in (Outcome.CHANGED, Outcome.UNUSABLE)
    return is_changed or isinstance(event, Hint | Gap)
