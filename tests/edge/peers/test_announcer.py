"""A node announces only its large and popular responses, and its files for other nodes."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Iterator

import pytest

from neuro import native
from neuro.cluster.metadata.control_plane_interfaces import (
    Announcement,
    CacheEntry,
    NodeInfo,
    hash_key,
)
from neuro.edge.peers import object_directory_announcer as announcer_module
from neuro.edge.peers.object_directory_announcer import Announcer
from neuro.engine.storage import ObjectHead, ObjectStore
from neuro.util.tasks import Changes
from tests.support.waiting import wait_for

MIB = 1 << 20
DEADLINE_S = 60.0


class FakeMetadata:
    """Fake `Metadata` and `Membership` of a single-node cluster that applies changes at once."""

    def __init__(self) -> None:
        self.held: dict[bytes, Announcement] = {}
        self.epoch = 1
        self.node_count = 1
        self.withdrawn = 0
        self.own: NodeInfo | None = NodeInfo(1, "", 1)
        self._listeners: list[Callable[[int], None]] = []

    def find(self, key_hash: bytes) -> CacheEntry | None:
        holding = self.held.get(key_hash)
        if holding is None:
            return None
        return CacheEntry(
            key_hash, holding.content_hash, holding.size_bytes, (1,), holding.expires_at, 0
        )

    def announce(self, announcement: Announcement) -> None:
        self.held[announcement.key_hash] = announcement

    def withdraw(self, key_hash: bytes) -> None:
        self.held.pop(key_hash, None)
        self.withdrawn += 1

    def count_access(self, key_hash: bytes, count: int = 1) -> None: ...

    def nodes(self) -> tuple[NodeInfo, ...]:
        return (NodeInfo(1, "", 1),) * self.node_count

    def watch_nodes(self, listener: Callable[[], None]) -> Callable[[], None]:
        return lambda: None

    def watch_epoch(self, listener: Callable[[int], None]) -> Callable[[], None]:
        if self.epoch:
            listener(self.epoch)
        self._listeners.append(listener)
        return lambda: self._listeners.remove(listener)

    def register_again(self) -> None:
        self.held.clear()
        self.epoch += 1
        for listener in self._listeners:
            listener(self.epoch)


@pytest.fixture
def store() -> Iterator[ObjectStore]:
    store = ObjectStore.open(16 * MIB)
    yield store
    store.close()


@pytest.fixture
def group() -> FakeMetadata:
    return FakeMetadata()


@pytest.fixture
async def running(store: ObjectStore, group: FakeMetadata) -> AsyncIterator[Announcer]:
    announcer = Announcer(store, group, group, Changes())
    async with announcer:
        await wait_for(lambda: announcer.scans)
        yield announcer


@pytest.fixture
def lists_small_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(announcer_module, "LARGE_BYTES", 1)
    monkeypatch.setattr(announcer_module, "compute_batch_interval_s", lambda _: 0)


def put(store: ObjectStore, key: bytes, body: bytes, *, status: int = 200, flags: int = 0) -> None:
    head = ObjectHead(status=status, headers=[], born=1, expires=2_000, flags=flags)
    fill = store.begin(key, head, len(body))
    fill.write(body)
    fill.publish().release()


@pytest.mark.slow
async def test_a_stored_object_is_announced_with_the_hash_of_its_body(
    store: ObjectStore, group: FakeMetadata, running: Announcer
) -> None:
    body = bytes(range(256)) * 8_192  # This spans several slab pages.
    put(store, b"http://a/b", body)
    name = hash_key(b"http://a/b")
    await wait_for(lambda: name in group.held)
    assert group.held[name] == Announcement(name, hashlib.sha256(body).digest(), len(body), 2_000)
    put(store, b"http://a/b", bytes(MIB))
    await wait_for(lambda: name in group.held and group.held[name].size_bytes == MIB)
    store.delete(b"http://a/b")
    await wait_for(lambda: name not in group.held)


@pytest.mark.slow
async def test_node_without_peers_hashes_no_body_until_it_registers(
    store: ObjectStore, group: FakeMetadata
) -> None:
    group.epoch = 0
    announcer = Announcer(store, group, group, Changes())
    async with announcer:
        await wait_for(lambda: group._listeners)
        put(store, b"http://a/large", bytes(MIB))
        assert not native.poll_changes(store.slab)[0]
        assert not any(announcer.stats().values())
        group.register_again()
        await wait_for(lambda: hash_key(b"http://a/large") in group.held)


@pytest.mark.slow
async def test_a_small_page_is_listed_only_for_its_hits_and_while_it_is_the_same(
    store: ObjectStore, group: FakeMetadata, running: Announcer
) -> None:
    for number in range(100):
        put(store, b"http://a/%d" % number, b"small")
    store.delete(b"http://a/0")
    put(store, b"http://a/large", bytes(MIB))
    for key in (b"http://a/7", b"http://a/large"):
        found = store.find(key)
        assert found is not None
        with found:
            running.record_hits(hash_key(key), found.pinned.handle, 1)
    listed = {hash_key(b"http://a/7"), hash_key(b"http://a/large")}
    await wait_for(lambda: set(group.held) == listed)
    assert (running.announced, group.withdrawn) == (2, 0)
    group.register_again()
    await wait_for(lambda: set(group.held) == listed)
    put(store, b"http://a/7", b"other")
    put(store, b"http://a/large", b"small now")
    await wait_for(lambda: not group.held)
    assert running.stats()["listed"] == 0


async def test_announcements_are_batched_unless_they_would_mislead(
    store: ObjectStore, group: FakeMetadata, running: Announcer
) -> None:
    for key in (b"http://a/gone", b"http://a/alike"):
        put(store, key, bytes(MIB))
    await wait_for(lambda: len(group.held) == 2)
    group.node_count = 100_000  # the next batch is hours away
    store.delete(b"http://a/gone")
    put(store, b"http://a/new", bytes(MIB))
    put(store, b"http://a/alike", b"x" * MIB)
    await wait_for(lambda: hash_key(b"http://a/alike") not in group.held)
    assert set(group.held) == {hash_key(b"http://a/gone")}


@pytest.mark.usefixtures("lists_small_objects")
async def test_evictions_are_withdrawn(
    store: ObjectStore, group: FakeMetadata, running: Announcer
) -> None:
    for number in range(400):
        put(store, b"http://a/%d" % number, bytes(100_000))
        if number % 50 == 0:
            await asyncio.sleep(0.02)
    held = {hash_key(found.key) for found in store.scan()}
    assert 0 < len(held) < 200
    await wait_for(lambda: set(group.held) == held)


@pytest.mark.usefixtures("lists_small_objects")
async def test_markers_and_parts_are_not_announced(
    store: ObjectStore, group: FakeMetadata, running: Announcer
) -> None:
    from neuro.native import VARIANTS

    put(store, b"http://a/marker", b"1 x accept", flags=VARIANTS)
    put(store, b"http://a/part", b"x", status=206)
    put(store, b"http://a/whole", b"x")
    await wait_for(lambda: hash_key(b"http://a/whole") in group.held)
    assert len(group.held) == 1


@pytest.mark.usefixtures("lists_small_objects")
async def test_new_freshness_is_announced_without_rereading_the_body(
    store: ObjectStore, group: FakeMetadata, running: Announcer
) -> None:
    put(store, b"http://a/k", b"body")
    await wait_for(lambda: hash_key(b"http://a/k") in group.held)
    before = running.announced
    found = store.find(b"http://a/k")
    assert found is not None
    with found:
        found.pinned.refresh(5, 9_000, 0, 0)
    await wait_for(lambda: group.held[hash_key(b"http://a/k")].expires_at == 9_000)
    assert running.announced == before
    assert group.held[hash_key(b"http://a/k")].content_hash == hashlib.sha256(b"body").digest()


@pytest.mark.usefixtures("lists_small_objects")
async def test_new_epoch_announces_everything(store: ObjectStore, group: FakeMetadata) -> None:
    for number in range(1_200):  # Stored before the start.
        put(store, b"http://a/%d" % number, b"%d" % number)
    announcer = Announcer(store, group, group, Changes())
    async with announcer:
        await wait_for(lambda: len(group.held) == 1_200)
        group.register_again()
        await wait_for(lambda: len(group.held) == 1_200)
        assert announcer.scans == 2


@pytest.mark.usefixtures("lists_small_objects")
async def test_missed_changes_cause_a_full_announcement(
    store: ObjectStore, group: FakeMetadata, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(announcer_module, "RING_COUNT", 8)
    announcer = Announcer(store, group, group, Changes())
    async with announcer:
        await wait_for(lambda: announcer.scans)
        for number in range(100):
            put(store, b"http://a/%d" % number, b"x")
        for number in range(50):
            store.delete(b"http://a/%d" % number)
        expected = {hash_key(b"http://a/%d" % number) for number in range(50, 100)}
        await wait_for(lambda: set(group.held) == expected)
        assert announcer.overflows
        assert group.epoch > 1
