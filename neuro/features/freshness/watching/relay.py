"""Passes messages between the nodes of a region and the watcher of each site.

Nothing touches consensus. Hints, reports of changed pages, orders and lists of checked pages are
repeated until they arrive. Other events may be lost, which only delays a check. If a call fails,
the caller does the safe thing by itself. Only hints pass between regions.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import islice
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.engine.background_tasks import BackgroundTasks
from neuro.engine.checked_pages import CheckedList, to_ms
from neuro.features.freshness.messages import (
    Check,
    Event,
    Exchange,
    Fetched,
    Gap,
    Hint,
    History,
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
"""The most events that may wait to be sent, apart from those that must arrive. Losing another
event, such as a view, only delays a check.
"""
BATCH_ORDERS_MAX: Final = 2_048
BATCH_LIST_BYTES: Final = 256 << 10
"""A message takes no further list once it has this many bytes of them."""
LIST_OVERHEAD_BYTES: Final = 2_048
"""The typical size of a list without its pages, which is mostly its history."""
WAITING_ORDERS_MAX: Final = 200_000
"""Orders that may wait for one node. This is two for each page that a node can watch."""
CHECK_TIMEOUT_S: Final = scale_deadline(30.0)


class Batch(NamedTuple):
    """A message from a node's watchers. Each item has the name of its site."""

    sender: int
    now_ms: int
    """The sender's monotonic time, to which the lists refer."""
    lists: list[tuple[str, CheckedList, History]]
    orders: list[tuple[str, Order]]
    hinted: list[str]
    """The sites that have had a hint in the sender's region, if the receiver is in another one."""


REPORT_EVENTS: Final[Procedure[list[tuple[str, Event]], None]] = Procedure(
    "report-events", list[tuple[str, Event]], None
)
CHECK_PAGE: Final[Procedure[Check, tuple[Fetched, Exchange]]] = Procedure(
    "check-page", Check, tuple[Fetched, Exchange], wait_s=CHECK_TIMEOUT_S
)
SEND_ORDERS: Final[Procedure[Batch, None]] = Procedure("send-orders", Batch, None)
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
    def apply_list(
        self, title: str, checked: CheckedList, history: History, now_ms: int, /
    ) -> None: ...
    def describe_as_watcher(self, title: str, key: bytes, /) -> PageCheck | None: ...
    def execute(self, order: Order, /) -> None: ...
    def may_check(self, check: Check, /) -> bool: ...
    async def check(self, check: Check) -> tuple[Fetched, Exchange]: ...


@dataclass(slots=True)
class _Outbox:
    """The messages that wait to be sent to one node.

    A site's new list of checked pages replaces an unsent earlier one.
    """

    orders: dict[tuple[str, Order], None] = field(default_factory=dict)
    lists: dict[str, tuple[CheckedList, History]] = field(default_factory=dict)
    hinted: set[str] = field(default_factory=set)

    def __bool__(self) -> bool:
        return bool(self.orders or self.lists or self.hinted)

    def pop_batch(self, sender: int) -> Batch:
        orders = list(islice(self.orders, BATCH_ORDERS_MAX))
        batch = Batch(sender, to_ms(monotonic()), [], orders, sorted(self.hinted))
        self.hinted.clear()
        for each in batch.orders:
            del self.orders[each]
        size_bytes = 0
        while self.lists and size_bytes < BATCH_LIST_BYTES:
            title = next(iter(self.lists))
            checked, history = self.lists.pop(title)
            batch.lists.append((title, checked, history))
            size_bytes += LIST_OVERHEAD_BYTES + len(checked.pages)
        return batch

    def put_back(self, batch: Batch) -> None:
        self.orders.update(dict.fromkeys(batch.orders))
        self.hinted.update(batch.hinted)
        for title, checked, history in batch.lists:
            self.lists.setdefault(title, (checked, history))


class Relay(Service):
    """One node's outgoing and incoming messages. Without peers, all of them stay local."""

    def __init__(self, peers: PeerService | None, handler: Handler, node: int) -> None:
        self._node = node
        self._peers = peers
        self._handler = handler
        self._hinted: set[str] = set()
        self._events: list[tuple[str, Event]] = []
        self._has_pending = asyncio.Event()
        self._outboxes: dict[int, _Outbox] = {}
        self._tasks = BackgroundTasks()

    async def _lifespan(self) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            if self._peers is not None:
                offer = self._peers.calls.offer
                stack.enter_context(offer(REPORT_EVENTS, self._receive_events))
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
                    self._open_outbox(node).hinted.add(title)

    def order(self, title: str, orders: Collection[Order]) -> None:
        """Pass a watcher's orders to this node, and to the others that may follow it."""
        for node in [self._node, *(() if self._peers is None else self._peers.list_peers())]:
            self._add_orders(node, title, [each for each in orders if each.exempt_node != node])

    def publish(self, title: str, checked: CheckedList, history: History) -> None:
        """Pass a watcher's list of checked pages to all nodes of the region."""
        self._handler.apply_list(title, checked, history, to_ms(monotonic()))
        for node in self._handler.list_region(title):
            if node != self._node:
                self._open_outbox(node).lists[title] = checked, history

    async def describe_check(self, title: str, key: bytes) -> PageCheck | None:
        """Return what a site's watcher knows about a page, or None if it does not respond."""
        if (node := self._handler.find_watcher(title)) is None:
            return self._handler.describe_as_watcher(title, key)
        try:
            return await self._calls.call(node, DESCRIBE_CHECK, (title, key))
        except CallFailed:
            return None

    async def check(self, node: int | None, check: Check) -> tuple[Fetched, Exchange]:
        """Execute a check at a key's owner, or here if that is None or does not respond.

        The check fails if only the owner's rules exclude the page, as during a change of the rules.
        """
        if node is not None:
            with contextlib.suppress(CallFailed):
                fetched, exchange = await self._calls.call_with_heartbeats(node, CHECK_PAGE, check)
                is_excluded = fetched.outcome == Outcome.UNUSABLE and exchange == Exchange()
                if is_excluded and self._handler.may_check(check):
                    problem = f"node {node} has other rules for it"
                    fetched = fetched._replace(outcome=Outcome.FAILED, problem=problem)
                return fetched, exchange
        return await self._handler.check(check)

    def _add_orders(self, node: int, title: str, orders: Collection[Order]) -> None:
        if not orders:
            return
        waiting = self._open_outbox(node).orders
        if len(waiting) < WAITING_ORDERS_MAX:
            waiting.update(dict.fromkeys((title, each) for each in orders))

    def _open_outbox(self, node: int) -> _Outbox:
        if node not in self._outboxes:
            self._outboxes[node] = _Outbox()
            self._tasks.spawn(self._deliver(node))
        return self._outboxes[node]

    async def _deliver(self, node: int) -> None:
        """Empty a node's outbox, unless the node leaves first. Its return is a `Gap`."""
        outbox = self._outboxes[node]
        try:
            while outbox and (node == self._node or self._is_member(node)):
                batch = outbox.pop_batch(self._node)
                if node == self._node:
                    await run_in_slices(self._execute(batch.orders))
                    continue
                try:
                    await self._calls.call(node, SEND_ORDERS, batch)
                except CallFailed:
                    outbox.put_back(batch)
                await asyncio.sleep(BATCH_S)
        finally:
            del self._outboxes[node]

    def _is_member(self, node: int) -> bool:
        return self._peers is not None and node in self._peers.list_members()

    async def _send_batches(self) -> None:
        while True:
            await self._has_pending.wait()
            self._has_pending.clear()
            hints: list[tuple[str, Event]] = [(title, Hint()) for title in sorted(self._hinted)]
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

    async def _describe_for_peer(self, request: tuple[str, bytes]) -> PageCheck | None:
        return self._handler.describe_as_watcher(*request)

    async def _receive_orders(self, batch: Batch) -> None:
        """Execute the orders of this region's watchers. Other regions have their own copies."""
        sender, now_ms, lists, orders, hinted = batch
        for title, checked, history in lists:
            if sender == self._handler.find_watcher(title):
                self._handler.apply_list(title, checked, history, now_ms)
        titles = {title for title, _ in orders}
        followed = {title for title in titles if sender in self._handler.list_region(title)}
        for title in hinted:
            self.report(title, Hint())
        await run_in_slices(self._execute(each for each in orders if each[0] in followed))

    def _execute(self, orders: Iterable[tuple[str, Order]]) -> Iterator[None]:
        for _, order in orders:
            self._handler.execute(order)
            yield


def _must_arrive(event: Event) -> bool:
    """Whether other nodes could keep an old page if the watcher missed an event."""
    is_changed = isinstance(event, Fetched) and event.outcome in (Outcome.CHANGED, Outcome.UNUSABLE)
    return is_changed or isinstance(event, Hint | Gap)
