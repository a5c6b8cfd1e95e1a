"""The messages between the nodes of a region, on an in-memory network that can fail."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, cast

import pytest

from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.engine.checked_pages import CheckedList
from neuro.features.freshness.messages import (
    Check,
    Exchange,
    Fetched,
    Hint,
    History,
    Opened,
    Order,
    Outcome,
    View,
)
from neuro.features.freshness.watching.relay import (
    BATCH_ORDERS_MAX,
    BATCH_S,
    CHECK_PAGE,
    EVENTS_MAX,
    REPORT_EVENTS,
    SEND_ORDERS,
    SEND_ORDERS_0_8,
    Batch,
    Relay,
)
from tests.support.memory_calls import CallNetwork

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.features.freshness.messages import Event

pytestmark = pytest.mark.virtual_time

KEY = b"http://site.test/"
CHECK = Check(KEY, b"", is_listed=True, only_if_missing=False)


@dataclass
class Node:
    """The peer service and the handler of one node. Node 1 is the watcher."""

    number: int
    nodes: dict[int, Node]
    network: CallNetwork
    watcher: int = 1
    region: tuple[int, ...] = (1, 2, 3)
    has_site: bool = True
    message_count: int = 0
    events: list[Event] = field(default_factory=list)
    lists: list[CheckedList] = field(default_factory=list)
    replaced: list[bytes] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.port = self.network.add(self.number)
        self.port.before_call = self._count_message
        self.calls = self.port.calls
        self.relay = Relay(cast("Any", self), self, self.number)

    def list_peers(self) -> list[int]:
        return [number for number in self.nodes if number != self.number]

    list_members = list_peers

    def list_region(self, _title: str, /) -> tuple[int, ...]:
        return self.region

    async def _count_message(self, _sender: int, _name: str) -> None:
        self.message_count += 1

    def find_watcher(self, _title: str, /) -> int | None:
        return None if self.watcher == self.number else self.watcher

    def apply(self, _title: str, event: Event, /) -> None:
        self.events.append(event)

    def apply_list(
        self, _title: str, checked: CheckedList, _history: History, _now_ms: int, /
    ) -> None:
        self.lists.append(checked)

    def describe_as_watcher(self, _title: str, _key: bytes, /) -> None:
        return None

    def execute(self, order: Order, /) -> None:
        self.replaced.append(order.key)

    def may_check(self, _check: Check, /) -> bool:
        return self.has_site

    async def check(self, check: Check) -> tuple[Fetched, Exchange]:
        if not self.has_site:
            return Fetched(check.key, Outcome.UNUSABLE, self.number), Exchange()
        return Fetched(check.key, Outcome.CHANGED, self.number), Exchange(0.2, 200)


@pytest.fixture
async def nodes() -> AsyncIterator[dict[int, Node]]:
    nodes: dict[int, Node] = {}
    network = CallNetwork(lambda: nodes)
    async with contextlib.AsyncExitStack() as stack:
        for number in (1, 2, 3):
            nodes[number] = Node(number, nodes, network)
            await stack.enter_async_context(nodes[number].relay)
        yield nodes


async def test_hints_and_events_are_one_message_to_the_watcher(nodes: dict[int, Node]) -> None:
    events: list[Event] = [Opened(KEY, 7), View(KEY, 8), Fetched(KEY, Outcome.CHANGED, 2)]
    for event in (Hint(), Hint(), *events):
        nodes[2].relay.report("site", event)
    await asyncio.sleep(10)
    assert [(type(each), each) for each in nodes[1].events] == [
        (type(each), each) for each in (Hint(), *events)
    ]
    assert [node.message_count for node in nodes.values()] == [1, 0, 0]


async def test_hints_and_changes_are_repeated_until_they_arrive(nodes: dict[int, Node]) -> None:
    nodes[1].port.is_closed = True
    nodes[2].relay.report("site", Hint())
    nodes[2].relay.report("site", View(KEY, 8))
    nodes[2].relay.report("site", Fetched(KEY, Outcome.CHANGED))
    await asyncio.sleep(60)
    nodes[1].port.is_closed = False
    await asyncio.sleep(2 * BATCH_S)
    assert nodes[1].events == [Hint(), Fetched(KEY, Outcome.CHANGED)]


@pytest.mark.parametrize("successor", [2, 3])
async def test_hint_follows_a_change_of_the_watcher(nodes: dict[int, Node], successor: int) -> None:
    nodes[1].port.is_closed = True
    nodes[2].relay.report("site", Hint())
    await asyncio.sleep(5)
    nodes[2].watcher = nodes[3].watcher = successor
    await asyncio.sleep(1)
    assert nodes[successor].events == [Hint()]


async def test_node_that_is_not_the_watcher_forwards_a_hint(nodes: dict[int, Node]) -> None:
    nodes[2].watcher = 3
    nodes[2].relay.report("site", Hint())
    await asyncio.sleep(1)
    assert (nodes[1].events, nodes[3].events) == ([Hint()], [])


async def test_flood_of_views_does_not_displace_a_hint(nodes: dict[int, Node]) -> None:
    for client in range(2 * EVENTS_MAX):
        nodes[2].relay.report("site", View(KEY, client))
    nodes[2].relay.report("site", Hint())
    await asyncio.sleep(1)
    assert nodes[1].events[0] == Hint()
    assert len(nodes[1].events) == EVENTS_MAX + 1


async def test_newest_list_is_repeated_until_it_arrives(nodes: dict[int, Node]) -> None:
    first, second = (CheckedList(until_ms) for until_ms in (1, 2))
    nodes[2].port.is_closed = True
    for checked in (first, second):
        nodes[1].relay.publish("site", checked, History())
        await asyncio.sleep(1)
    nodes[2].port.is_closed = False
    await asyncio.sleep(1)
    assert [node.lists for node in nodes.values()] == [[first, second], [second], [first, second]]


async def test_node_of_0_8_gets_orders_and_no_permission_to_serve_crawlers(
    nodes: dict[int, Node],
) -> None:
    """Version 0.8 reads `is_change_applied` as that permission."""
    batches: list[Batch] = []

    async def receive(batch: Batch) -> None:
        batches.append(batch)

    old = nodes[2].network.add(2)
    checked = CheckedList(1, is_change_applied=True)
    with old.calls.offer(SEND_ORDERS_0_8, receive):
        nodes[1].relay.publish("site", checked, History())
        nodes[1].relay.order("site", [Order(KEY)])
        await asyncio.sleep(1)
    assert [(each.lists, each.orders) for each in batches] == [
        ([("site", CheckedList(1), History())], [("site", Order(KEY))])
    ]
    assert nodes[3].lists == [checked]


async def test_list_from_0_8_does_not_state_that_a_change_is_applied(
    nodes: dict[int, Node],
) -> None:
    lists = [("site", CheckedList(1, is_change_applied=True), History())]
    await nodes[1].calls.call(2, SEND_ORDERS_0_8, Batch(1, 0, lists, [("site", Order(KEY))], []))
    assert (nodes[2].lists, nodes[2].replaced) == ([CheckedList(1)], [KEY])


async def test_list_of_another_node_than_the_watcher_is_ignored(nodes: dict[int, Node]) -> None:
    nodes[2].relay.publish("site", CheckedList(1), History())
    await asyncio.sleep(1)
    assert not nodes[1].lists + nodes[3].lists


async def test_watcher_checks_a_page_itself_if_its_owner_fails(nodes: dict[int, Node]) -> None:
    assert await nodes[1].relay.check(2, CHECK) == await nodes[2].check(CHECK)
    nodes[2].port.is_closed = True
    assert await nodes[1].relay.check(2, CHECK) == await nodes[1].check(CHECK)


async def test_only_the_rules_of_the_watcher_exclude_a_page(nodes: dict[int, Node]) -> None:
    nodes[2].has_site = False
    assert (await nodes[1].relay.check(2, CHECK))[0].outcome == Outcome.FAILED
    nodes[1].has_site = False
    assert (await nodes[1].relay.check(2, CHECK))[0].outcome == Outcome.UNUSABLE


async def test_orders_are_repeated_until_they_arrive(nodes: dict[int, Node]) -> None:
    keys = [b"%b%d" % (KEY, number) for number in range(BATCH_ORDERS_MAX + 1)]
    nodes[2].port.is_closed = True
    nodes[1].relay.order("site", [Order(key) for key in keys])
    await asyncio.sleep(1)
    assert [node.replaced for node in nodes.values()] == [keys, [], keys]
    nodes[2].port.is_closed = False
    await asyncio.sleep(1)
    assert sorted(nodes[2].replaced) == sorted(keys)


async def test_only_hints_pass_between_regions(nodes: dict[int, Node]) -> None:
    nodes[1].region = nodes[2].region = (1, 2)
    nodes[3].region = (3,)
    nodes[3].watcher = 3
    nodes[1].relay.order("site", [Order(KEY)])
    nodes[3].port.is_closed = True
    nodes[2].relay.report_hint("site")
    await asyncio.sleep(1)
    nodes[3].port.is_closed = False
    await asyncio.sleep(1)
    assert [node.replaced for node in nodes.values()] == [[KEY], [KEY], []]
    assert [node.events for node in nodes.values()] == [[Hint()], [], [Hint()]]


@pytest.mark.parametrize(
    ("procedure", "message"),
    [
        (REPORT_EVENTS, None),
        (REPORT_EVENTS, [["site", [KEY]]]),
        (REPORT_EVENTS, [["site", []], 7]),
        (SEND_ORDERS, [2, 0, [["site", [float("nan"), 0, 0, False, False, b"", 0]]], [], []]),
        (CHECK_PAGE, ["text", b"", True, True, False]),
        (SEND_ORDERS, [2, 0, [], [["site", ["text", 0, 0]]], []]),
    ],
)
async def test_malformed_message_has_no_effect(
    nodes: dict[int, Node], procedure: Procedure[Any, Any], message: object
) -> None:
    with pytest.raises(CallFailed):
        await nodes[2].calls.call(1, procedure, message)
    assert not nodes[1].events + nodes[1].replaced
