"""Passes messages between the nodes of a region and each site's *watcher*, which is the node that
schedules the site's background checks for changed pages.

These are direct calls, which do not use the replicated log. Four kinds are repeated until they
arrive: reports of editors' saves (*hints*), reports of changed pages, orders to remove old copies,
and lists of checked pages. Other events may be lost, which only delays a check. If a page's check
cannot be sent to another node, this node executes it. Only hints pass between regions.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import islice
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from neuro.cluster.coordination.member_calls import CallFailed, NotOffered, Procedure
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
"""The least time between two messages about background checks to another node. Page views and other
reports that accumulate in this time are sent as one batch.
"""
EVENTS_MAX: Final = 2_048
"""The most reports, such as page views, that may wait to be sent to the nodes that schedule the
background checks.

Further ones are dropped, which only delays a check. Reports whose loss could leave an old page in a
cache have twice this limit.
"""
BATCH_ORDERS_MAX: Final = 2_048
BATCH_LIST_BYTES: Final = 256 << 10
"""The size at which a message to another node is full, so that no further site's list of
background-checked pages is added to it.
"""
LIST_OVERHEAD_BYTES: Final = 2_048
"""The bytes that each site's list of background-checked pages is assumed to add to a message, apart
from the pages themselves. Most of them are the record of the site's last edits.
"""
WAITING_ORDERS_MAX: Final = 200_000
"""The most orders to remove a page's old copies that may wait to be sent to one node. This is two
for each page that a node can check in the background.
"""
CHECK_TIMEOUT_S: Final = scale_deadline(30.0)


class Batch(NamedTuple):
    """A message from the node that schedules some sites' background checks to another node. It has
    lists of checked pages, orders to remove old copies, and reports of saves, each with the name of
    its site.
    """

    sender: int
    now_ms: int
    """The sender's monotonic clock when it made this message. The receiver uses it to convert the
    times in `lists` to its own clock.
    """
    lists: list[tuple[str, CheckedList, History]]
    orders: list[tuple[str, Order]]
    hinted: list[str]
    """The names of the sites that an editor may just have changed through a node in the sender's
    region. They are sent only to nodes in other regions, which must check those sites too.
    """


REPORT_EVENTS: Final[Procedure[list[tuple[str, Event]], None]] = Procedure(
    "report-events", list[tuple[str, Event]], None
)
CHECK_PAGE: Final[Procedure[Check, tuple[Fetched, Exchange]]] = Procedure(
    "check-page", Check, tuple[Fetched, Exchange], wait_s=CHECK_TIMEOUT_S
)
SEND_ORDERS: Final[Procedure[Batch, None]] = Procedure("send-orders-2", Batch, None)
SEND_ORDERS_0_8: Final[Procedure[Batch, None]] = Procedure("send-orders", Batch, None)
"""The form in which version 0.8 sends and accepts a batch; see `_keep_common_fields`."""
DESCRIBE_CHECK: Final[Procedure[tuple[str, bytes], PageCheck | None]] = Procedure(
    "describe-check", tuple[str, bytes], PageCheck | None
)


class Handler(Protocol):
    """The callbacks through which the messaging layer of the background checks finds the
    responsible node, and delivers messages on this node.
    """

    def find_watcher(self, title: str, /) -> int | None:
        """Return the ID of the peer that schedules a site's background checks, or None if this node
        does.
        """

    def list_region(self, title: str, /) -> Collection[int]:
        """Return the nodes that share their cached copies of a site with this node. One of them
        schedules the site's background checks for all of them.
        """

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
    """The messages about background checks that wait to be sent to one node.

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
    """Sends and receives this node's messages about background checks, such as reports of saves and
    requests to fetch a page. On a node without peers, it delivers all of them locally.
    """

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
                stack.enter_context(offer(SEND_ORDERS_0_8, self._receive_orders_of_0_8))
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
        """Send a report, such as a page view or a save, to the node that schedules the site's
        background checks. If that is this node, it is handled at once, and otherwise it is sent
        with the next batch.
        """
        if self._handler.find_watcher(title) is None:
            self._handler.apply(title, event)
            return
        if isinstance(event, Hint):
            self._hinted.add(title)
        elif len(self._events) < (2 * EVENTS_MAX if _must_arrive(event) else EVENTS_MAX):
            self._events.append((title, event))
        self._has_pending.set()

    def report_hint(self, title: str) -> None:
        """Report that a site may have been edited, as by an editor's save, to the node that
        schedules its background checks in each region.
        """
        self.report(title, Hint())
        if self._peers is not None:
            region = self._handler.list_region(title)
            for node in self._peers.list_members():
                if node not in region:
                    self._open_outbox(node).hinted.add(title)

    def order(self, title: str, orders: Collection[Order]) -> None:
        """Send orders to remove the old cached copies of changed pages to this node and its peers.
        The node that has just fetched a page does not get the order for it.
        """
        for node in [self._node, *(() if self._peers is None else self._peers.list_peers())]:
            self._add_orders(node, title, [each for each in orders if each.exempt_node != node])

    def publish(self, title: str, checked: CheckedList, history: History) -> None:
        """Send a site's list of background-checked pages to all nodes of the region, including this
        one. They use it to decide which cached pages are outdated, and which may be served after
        their TTL.
        """
        self._handler.apply_list(title, checked, history, to_ms(monotonic()))
        for node in self._handler.list_region(title):
            if node != self._node:
                self._open_outbox(node).lists[title] = checked, history

    async def describe_check(self, title: str, key: bytes) -> PageCheck | None:
        """Return when a page was last checked for changes and when it is due next, according to the
        node that schedules its site's checks. Returns None if that node does not respond.
        """
        if (node := self._handler.find_watcher(title)) is None:
            return self._handler.describe_as_watcher(title, key)
        try:
            return await self._calls.call(node, DESCRIBE_CHECK, (title, key))
        except CallFailed:
            return None

    async def check(self, node: int | None, check: Check) -> tuple[Fetched, Exchange]:
        """Have a page fetched, to see whether it has changed, by the `node` that is responsible for
        its cache key. If that is None or does not respond, this node fetches it.

        If that node's site rules forbid the fetch but this node's allow it, as while new rules are
        being rolled out, the result is a temporary failure.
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
        """Send a node's waiting messages in batches, and retry until they have all arrived.

        If the node leaves the cluster first, they are discarded. That is safe, because its return
        makes the sites' pages be checked again (`Gap`).
        """
        outbox = self._outboxes[node]
        try:
            while outbox and (node == self._node or self._is_member(node)):
                batch = outbox.pop_batch(self._node)
                if node == self._node:
                    await run_in_slices(self._execute(batch.orders))
                    continue
                try:
                    await self._send_orders(node, batch)
                except CallFailed:
                    outbox.put_back(batch)
                await asyncio.sleep(BATCH_S)
        finally:
            del self._outboxes[node]

    async def _send_orders(self, node: int, batch: Batch) -> None:
        try:
            await self._calls.call(node, SEND_ORDERS, batch)
        except NotOffered:
            await self._calls.call(node, SEND_ORDERS_0_8, _keep_common_fields(batch))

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
        # If this node thinks that another one is the watcher, the event is forwarded there.
        for title, event in events:
            self.report(title, event)

    async def _describe_for_peer(self, request: tuple[str, bytes]) -> PageCheck | None:
        return self._handler.describe_as_watcher(*request)

    async def _receive_orders(self, batch: Batch) -> None:
        """Handle a peer's batch of lists of background-checked pages, orders to remove old copies,
        and reports of saves.

        A list is accepted only from the node that schedules its site's checks. Orders from other
        regions are ignored, because each region has its own copies and its own checks.
        """
        sender, now_ms, lists, orders, hinted = batch
        for title, checked, history in lists:
            if sender == self._handler.find_watcher(title):
                self._handler.apply_list(title, checked, history, now_ms)
        titles = {title for title, _ in orders}
        followed = {title for title in titles if sender in self._handler.list_region(title)}
        for title in hinted:
            self.report(title, Hint())
        await run_in_slices(self._execute(each for each in orders if each[0] in followed))

    async def _receive_orders_of_0_8(self, batch: Batch) -> None:
        await self._receive_orders(_keep_common_fields(batch))

    def _execute(self, orders: Iterable[tuple[str, Order]]) -> Iterator[None]:
        for _, order in orders:
            self._handler.execute(order)
            yield


def _keep_common_fields(batch: Batch) -> Batch:
    """Clear `is_change_applied` in a batch from or for version 0.8. In that version, the same
    position lets crawlers get the site's unchecked pages at any age.
    """
    lists = [
        (title, checked._replace(is_change_applied=False), history)
        for title, checked, history in batch.lists
    ]
    return batch._replace(lists=lists)


def _must_arrive(event: Event) -> bool:
    """Whether a report for the background checks must be sent again after a failure, because nodes
    could keep an old page if it were lost. That applies to saves, restarts, and changed or removed
    pages.
    """
    is_changed = isinstance(event, Fetched) and event.outcome in (Outcome.CHANGED, Outcome.UNUSABLE)
    return is_changed or isinstance(event, Hint | Gap)
