"""Turning access records into shared patterns: rate control, sampling and URL lookup."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Iterator, Sequence

import pytest

from neuro.cluster.metadata.access_patterns import AccessPattern
from neuro.engine import work_budget
from neuro.engine.access_log_feed import AccessFeed
from neuro.engine.storage import ObjectHead, ObjectStore
from neuro.learning.prefetch import access_pattern_collector as watch_module
from neuro.learning.prefetch.access_pattern_collector import (
    RECORDS_MAX,
    PatternCollector,
    PatternSettings,
)
from neuro.learning.prefetch.sessionizer import SessionLimits
from tests.support.manual_clock import ManualClock
from tests.support.waiting import wait_for

RECORD = struct.Struct("=QQQQQQIHBBQ")
OPEN = 8
GAP_MS = 60_000
DEADLINE_S = 60.0
SPREAD = 0x9E37_79B9_7F4A_7C15
"""Its multiples are evenly distributed over the 64-bit integers."""


class FakePatterns:
    """Fake of the parts of `Patterns` that are used."""

    def __init__(self) -> None:
        self.heard: list[AccessPattern] = []

    def share(self, patterns: Sequence[AccessPattern]) -> None:
        self.heard += patterns

    def recent(self) -> Iterator[tuple[AccessPattern, ...]]:
        yield tuple(self.heard)


class Watched:
    """A collector with test-supplied records and a manual clock."""

    def __init__(self, store: ObjectStore, *, sample_percent: int = 100) -> None:
        self.store = store
        self.blocks: list[bytes] = []
        self.patterns = FakePatterns()
        self.clock = ManualClock()
        self.feed = AccessFeed(lambda _count: self.blocks.pop(0) if self.blocks else b"")
        limits = SessionLimits(GAP_MS, clients_min=2)
        made = PatternSettings(limits, sample_percent)
        self.watch = PatternCollector(made, self.feed, store, self.patterns, self.clock)

    def put(self, key: bytes) -> int:
        head = ObjectHead(status=200, headers=[], born=1, expires=2_000, flags=0)
        fill = self.store.begin(key, head, 4)
        fill.write(b"body")
        published = fill.publish()
        handle = published.handle
        published.release()
        return handle

    def record(self, client: int, handle: int) -> bytes:
        at_us = self.clock.wall_ms() * 1_000
        return RECORD.pack(at_us, handle, 0, client, 4, handle, 10, 200, 0, OPEN, 0)


@pytest.fixture(autouse=True)
def _in_a_hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_module, "TICK_S", 0.005)
    monkeypatch.setattr(watch_module, "PUBLISH_INTERVAL_S", 0.01)


@pytest.fixture
def store() -> Iterator[ObjectStore]:
    made = ObjectStore.open(16 << 20)
    yield made
    made.close()


async def test_records_of_stored_objects_become_patterns_with_their_urls(
    store: ObjectStore,
) -> None:
    node = Watched(store)
    first, second = node.put(b"http://a/1"), node.put(b"http://a/2")
    node.watch.start()
    node.blocks.append(
        b"".join(node.record(client, page) for client in (1, 2) for page in (first, second))
    )
    await wait_for(lambda: node.watch.access_count == 4)
    assert not node.patterns.heard
    node.clock.advance_ms(GAP_MS)
    await wait_for(lambda: len(node.patterns.heard) == 2)
    assert {pattern.urls for pattern in node.patterns.heard} == {(b"http://a/1", b"http://a/2")}
    await node.watch.stop()
    node.feed.stop()
    assert node.watch.stats()["published"] == 2


async def test_fewer_clients_are_sampled_under_load(
    store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Watched(store)
    monkeypatch.setattr(work_budget, "monotonic", lambda: node.clock.monotonic_ms() / 1_000)
    page = node.put(b"http://a/1")
    crowd = b"".join(node.record(number * SPREAD % 2**64, page) for number in range(8_000))
    assert len(crowd) > 2 * RECORDS_MAX * RECORD.size
    node.watch.start()
    node.blocks += [crowd] * 7  # Only `RECORDS_MAX` of each block count toward the burst.
    await wait_for(lambda: node.watch.stats()["sampled"] <= 0.25)
    await wait_for(lambda: not node.blocks)
    node.clock.advance_ms(60_000)
    await wait_for(lambda: node.watch.stats()["sampled"] == 1)
    await node.watch.stop()
    node.feed.stop()


async def test_no_more_clients_than_the_operator_allows(store: ObjectStore) -> None:
    node = Watched(store, sample_percent=10)
    page = node.put(b"http://a/1")
    node.watch.start()
    await asyncio.sleep(0)
    crowd = [node.record(number * SPREAD % 2**64, page) for number in range(1_000)]
    node.blocks.append(b"".join(crowd))
    await wait_for(lambda: node.watch.access_count)
    assert 50 < node.watch.access_count < 150
    assert node.watch.stats()["sampled"] == pytest.approx(0.1)
    await node.watch.stop()
    node.feed.stop()
