"""Fan-out of access records: complete records, bounded queues and counted losses."""

from __future__ import annotations

import asyncio
import re
from typing import TYPE_CHECKING

from neuro.abi.constants import Outcome
from neuro.engine import access_log_feed
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, AccessFeed
from neuro.native import ACCESS_RECORD_BYTES
from neuro.server.reports.stats_sampler import TopTraffic
from tests.support.edge import run_edge
from tests.support.node_process import running_origin
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    import pytest


def records(first: int, count: int) -> bytes:
    return b"".join(index.to_bytes(RECORD_BYTES, "little") for index in range(first, first + count))


def test_record_size_is_the_engines() -> None:
    assert RECORD_BYTES == ACCESS_RECORD_BYTES


async def test_every_subscriber_sees_every_record_in_order() -> None:
    blocks = [records(0, 5), records(5, 3), b""]
    feed = AccessFeed(lambda _count: blocks.pop(0))
    async with feed:
        one, two = feed.subscribe(), feed.subscribe()
        feed.drain()
        assert one.poll(2) == records(0, 2)
        feed.drain()
        assert one.poll(100) == records(2, 6)
        assert two.poll(100) == records(0, 8)
        assert (one.poll(1), one.dropped) == (b"", 0)


async def test_failing_subscriber_affects_neither_the_others_nor_its_next_block(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def pick(block: bytes) -> bytes:
        if block == records(0, 1):
            feed.unsubscribe(leaving)
            raise ValueError
        return block

    blocks = [records(0, 1), records(1, 1)]
    feed = AccessFeed(lambda _count: blocks.pop(0))
    async with feed:
        leaving, failing, other = feed.subscribe(), feed.subscribe(pick=pick), feed.subscribe()
        feed.drain()
        feed.drain()
        assert (failing.poll(9), other.poll(9)) == (records(1, 1), records(0, 2))
    assert [each.exc_info[0] for each in caplog.records if each.exc_info] == [ValueError]


def test_failing_record_does_not_end_its_block() -> None:
    def find_key(handle: int) -> bytes:
        if handle == 2:
            raise ValueError
        return b"http://site.test/%d" % handle

    traffic = TopTraffic(find_key)
    hits = (RECORD.pack(0, b"%d" % n, 0, 1, n, 0, 200, Outcome.HIT, 0, 0) for n in (1, 2, 3))
    traffic.pick(b"".join(hits))
    assert re.findall(r"site.test/(\d)", str(traffic.describe(9)))[:2] == ["1", "3"]


async def test_slow_subscriber_loses_the_oldest_records_and_is_notified() -> None:
    blocks = [records(0, 4), records(4, 4), records(8, 4)]
    feed = AccessFeed(lambda _count: blocks.pop(0))
    async with feed:
        slow, fast = feed.subscribe(8), feed.subscribe(100)
        for _ in range(3):
            feed.drain()
        assert slow.poll(100) == records(4, 8)
        assert (slow.dropped, fast.dropped) == (4, 0)
        assert fast.poll(100) == records(0, 12)


async def test_ring_is_drained_by_itself_while_somebody_listens() -> None:
    polled = asyncio.Event()

    def poll(_count: int) -> bytes:
        polled.set()
        return records(0, 1)

    feed = AccessFeed(poll)
    async with feed:
        subscription = feed.subscribe()
        async with asyncio.timeout(30):
            await polled.wait()
        assert subscription.poll(1) == records(0, 1)
        feed.unsubscribe(subscription)


async def test_hit_wakes_a_sleeping_feed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_log_feed, "IDLE_S", 1e9)
    with running_origin() as origin:
        async with run_edge(origin.url) as edge:
            subscription = edge.service.access.subscribe()
            for _ in range(3):
                await wait_for(lambda: edge.service.access._is_sleeping)
                await edge.get(b"/page")
                await wait_for(lambda: subscription.poll(1))
