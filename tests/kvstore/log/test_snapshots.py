"""Tests of snapshot files: round trips, corruption, injected faults and resumed transfers."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from neuro.kvstore.log.filesystem_interface import SYNC_CHUNK_BYTES, DiskFile, DiskFull, RealDisk
from neuro.kvstore.log.snapshot_format import CHUNK_BYTES_MAX, SnapshotCorrupt
from neuro.kvstore.log.snapshots import SnapshotStore, StoredSnapshot
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.raft import Configuration, SnapshotMeta
from neuro.raft.messages import InstallSnapshot
from tests.kvstore.log.fault_disk import FaultDisk

CONTROL: dict[str, object] = {"alarms": [[2, "nospace"]]}


def meta(index: int) -> SnapshotMeta:
    return SnapshotMeta(index, 3, Configuration(voters=(1, 2, 3)))


def state(store: SnapshotStore) -> bytes:
    assert store.latest is not None
    return b"".join(store.read(store.latest))


def offer_of(stored: StoredSnapshot) -> SnapshotOffer:
    message = InstallSnapshot(1, 2, 5, stored.meta, 7)
    return SnapshotOffer(message, stored.size_bytes, stored.head.id)


@pytest.mark.parametrize("size", [0, 1, 1000, CHUNK_BYTES_MAX, 2 * CHUNK_BYTES_MAX + 17])
def test_a_snapshot_reads_back_as_it_was(size: int) -> None:
    disk = FaultDisk()
    data = Random(size).randbytes(size)
    chunks = [data[at : at + 70_000] for at in range(0, size, 70_000)]
    SnapshotStore(disk).write(meta(9), CONTROL, chunks)
    again = SnapshotStore(disk)
    assert again.latest is not None
    assert (again.latest.meta, again.latest.head.control) == (meta(9), CONTROL)
    assert state(again) == data


def test_the_newest_snapshot_stays_and_the_older_goes() -> None:
    disk = FaultDisk()
    store = SnapshotStore(disk)
    store.write(meta(5), {}, [b"old"])
    store.write(meta(9), {}, [b"new"])
    assert len(disk.names()) == 1
    assert store.write(meta(7), {}, [b"late"]).meta == meta(9)
    assert state(SnapshotStore(disk)) == b"new"


def test_a_long_snapshot_is_synced_in_pieces() -> None:
    """A WAL sync waits for all earlier writes to the same disk."""
    disk = FaultDisk()
    SnapshotStore(disk).write(meta(9), {}, [b"state"])
    short_syncs = disk.counts["sync"]
    chunks = [
        Random(at).randbytes(CHUNK_BYTES_MAX)
        for at in range(4 * SYNC_CHUNK_BYTES // CHUNK_BYTES_MAX)
    ]
    SnapshotStore(disk).write(meta(10), {}, chunks)
    assert disk.counts["sync"] - short_syncs >= 4


def test_any_flipped_bit_is_rejected() -> None:
    disk = FaultDisk()
    stored = SnapshotStore(disk).write(meta(9), CONTROL, [b"some state " * 20])
    content = disk.content(stored.name)
    for offset in range(len(content)):
        content[offset] ^= 4
        with pytest.raises(SnapshotCorrupt):
            state(SnapshotStore(disk))
        content[offset] ^= 4
    assert state(SnapshotStore(disk)) == b"some state " * 20


def test_a_snapshot_cut_or_grown_anywhere_is_rejected() -> None:
    disk = FaultDisk()
    stored = SnapshotStore(disk).write(meta(9), {}, [b"some state " * 20])
    content = disk.content(stored.name)
    whole = bytes(content)
    for cut in range(len(whole)):
        content[:] = whole[:cut]
        with pytest.raises(SnapshotCorrupt):
            state(SnapshotStore(disk))
    content[:] = whole + b"\0"
    with pytest.raises(SnapshotCorrupt):
        state(SnapshotStore(disk))


def test_every_failing_operation_leaves_the_old_snapshot_or_the_new_one() -> None:
    failing = 0
    while True:
        failing += 1
        disk = FaultDisk()
        store = SnapshotStore(disk)
        store.write(meta(5), {}, [b"old" * 400])
        disk.operation_count, disk.fail_at = 0, failing
        try:
            store.write(meta(9), {}, [b"new" * 400])
            is_done = True
        except OSError:
            is_done = False
        reached = disk.operation_count
        disk.lose_power(Random(failing))
        content = state(SnapshotStore(disk))
        assert content == b"new" * 400 or (content == b"old" * 400 and not is_done)
        if reached < failing:
            break
    assert failing > 6


def test_a_full_disk_leaves_nothing_behind() -> None:
    disk = FaultDisk(capacity_bytes=20_000)
    store = SnapshotStore(disk)
    store.write(meta(5), {}, [b"old"])
    before = disk.names()
    with pytest.raises(DiskFull):
        store.write(meta(9), {}, [Random(1).randbytes(50_000)])
    assert disk.names() == before
    assert state(store) == b"old"


def test_a_snapshot_that_would_touch_the_reserve_is_given_up() -> None:
    """The WAL needs the reserved space long before the disk is full."""
    disk = FaultDisk(capacity_bytes=4 * SYNC_CHUNK_BYTES)
    store = SnapshotStore(disk)
    chunks = [
        Random(at).randbytes(CHUNK_BYTES_MAX)
        for at in range(3 * SYNC_CHUNK_BYTES // CHUNK_BYTES_MAX)
    ]
    with pytest.raises(DiskFull):
        store.write(meta(9), {}, chunks, reserve_bytes=2 * SYNC_CHUNK_BYTES)
    assert disk.names() == []
    assert store.write(meta(9), {}, chunks, reserve_bytes=SYNC_CHUNK_BYTES // 2).meta == meta(9)


def test_parts_may_be_repeated_lost_and_resumed_over_a_restart() -> None:
    source_disk = FaultDisk()
    data = Random(1).randbytes(30_000)
    stored = SnapshotStore(source_disk).write(meta(9), CONTROL, [data])
    offer = offer_of(stored)
    source = SnapshotStore(source_disk).open_source(offer.message)
    assert source is not None
    assert source.offer == offer
    disk = FaultDisk()
    random = Random(2)
    store = SnapshotStore(disk)
    assert store.begin_incoming(offer) == 0
    held = store.write_incoming(offer, 0, source.read(0, 100))
    assert held == 100
    for _ in range(2_000):
        at = random.randrange(offer.size_bytes)
        size = random.randrange(1, 4_000)
        held = store.write_incoming(offer, at, source.read(at, size))
        if random.randrange(50) == 0:
            store = SnapshotStore(disk)
            assert store.begin_incoming(offer) == held
    assert held == offer.size_bytes
    store.verify_incoming(offer)
    store.install(offer)
    disk.lose_power(random)
    assert state(SnapshotStore(disk)) == data
    source.close()
    source.close()


def test_an_incoming_snapshot_corrupt_anywhere_is_thrown_away() -> None:
    stored_disk = FaultDisk()
    stored = SnapshotStore(stored_disk).write(meta(9), {}, [b"some state " * 20])
    offer = offer_of(stored)
    whole = bytes(stored_disk.content(stored.name))
    for offset in range(len(whole)):
        store = SnapshotStore(FaultDisk())
        store.begin_incoming(offer)
        damaged = bytearray(whole)
        damaged[offset] ^= 1
        store.write_incoming(offer, 0, bytes(damaged))
        with pytest.raises(SnapshotCorrupt):
            store.verify_incoming(offer)
        assert store.begin_incoming(offer) == 0
        assert store.write_incoming(offer, 0, whole) == len(whole)
        store.verify_incoming(offer)


def test_a_new_offer_takes_the_place_of_an_unfinished_one() -> None:
    first = offer_of(SnapshotStore(FaultDisk()).write(meta(9), {}, [b"first"]))
    second = offer_of(SnapshotStore(FaultDisk()).write(meta(12), {}, [b"second"]))
    disk = FaultDisk()
    store = SnapshotStore(disk)
    store.begin_incoming(first)
    store.write_incoming(first, 0, b"half")
    assert store.begin_incoming(second) == 0
    assert len(disk.names()) == 1
    assert store.write_incoming(first, 4, b"late") == 0


def test_transfer_resumes_if_the_remainder_fits() -> None:
    offer = offer_of(SnapshotStore(FaultDisk()).write(meta(9), {}, [Random(1).randbytes(10_000)]))
    disk = FaultDisk(capacity_bytes=offer.size_bytes)
    store = SnapshotStore(disk)
    assert store.begin_incoming(offer) == 0
    store.write_incoming(offer, 0, bytes(7_000))
    assert store.begin_incoming(offer) == 7_000
    disk.capacity_bytes -= 1
    with pytest.raises(DiskFull):
        store.begin_incoming(offer)


def test_unfinished_transfer_does_not_use_the_space_of_the_next() -> None:
    first = offer_of(SnapshotStore(FaultDisk()).write(meta(9), {}, [Random(1).randbytes(9_000)]))
    second = offer_of(SnapshotStore(FaultDisk()).write(meta(12), {}, [Random(2).randbytes(9_500)]))
    disk = FaultDisk(capacity_bytes=10_000)
    store = SnapshotStore(disk)
    store.begin_incoming(first)
    store.write_incoming(first, 0, bytes(8_000))
    assert store.begin_incoming(second) == 0
    disk.capacity_bytes = 9_000
    with pytest.raises(DiskFull):
        store.begin_incoming(second)


def test_a_new_offer_leaves_what_is_verified_and_about_to_be_installed() -> None:
    source, disk = SnapshotStore(FaultDisk()), FaultDisk()
    target = SnapshotStore(disk)
    first = source.write(meta(5), {}, [b"first"])
    first_bytes = b"".join(source.read_file(first))
    second = source.write(meta(9), {}, [b"second"])
    target.begin_incoming(offer_of(first))
    target.write_incoming(offer_of(first), 0, first_bytes)
    target.verify_incoming(offer_of(first))
    target.begin_incoming(offer_of(second))
    assert target.install(offer_of(first)).meta == meta(5)
    assert state(target) == b"first"
    target.discard_verified()
    assert len([name for name in disk.names() if name.startswith("incoming-")]) == 1


class BusyDisk(RealDisk):
    """A disk that runs a callback whenever a file is read."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.meanwhile: Callable[[], object] = lambda: None

    def open(self, name: str) -> DiskFile:
        return _BusyFile(super().open(name), self)

    def create(self, name: str) -> DiskFile:
        return _BusyFile(super().create(name), self)


class _BusyFile:
    def __init__(self, file: DiskFile, disk: BusyDisk) -> None:
        self._file = file
        self._disk = disk

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    def read(self, offset: int, size_bytes: int) -> bytes:
        self._disk.meanwhile()
        return self._file.read(offset, size_bytes)


def test_new_offer_during_verification_is_not_a_disk_failure(tmp_path: Path) -> None:
    source, disk = SnapshotStore(FaultDisk()), BusyDisk(tmp_path)
    target = SnapshotStore(disk)
    first = source.write(meta(5), {}, [b"first"])
    target.begin_incoming(offer_of(first))
    target.write_incoming(offer_of(first), 0, b"".join(source.read_file(first)))
    second = offer_of(source.write(meta(9), {}, [b"second"]))
    disk.meanwhile = lambda: target.begin_incoming(second)
    target.verify_incoming(offer_of(first))
    assert not target.is_verified(offer_of(first))
    assert len(disk.names()) == 1


def test_unused_verified_snapshot_is_deleted() -> None:
    source, disk = SnapshotStore(FaultDisk()), FaultDisk()
    target = SnapshotStore(disk)
    stored = source.write(meta(5), {}, [b"old news"])
    offer = offer_of(stored)
    target.begin_incoming(offer)
    target.write_incoming(offer, 0, b"".join(source.read_file(stored)))
    target.verify_incoming(offer)
    target.discard_verified()
    assert disk.names() == []


def test_a_snapshot_that_is_not_held_any_more_is_not_offered() -> None:
    store = SnapshotStore(FaultDisk())
    store.write(meta(9), {}, [b"x"])
    assert store.open_source(InstallSnapshot(1, 2, 5, meta(5), 7)) is None


def test_a_snapshot_that_cannot_be_read_back_takes_the_place_of_none() -> None:
    def refuse(chunks: Iterable[bytes]) -> None:
        assert b"".join(chunks) == b"new"
        raise ValueError("a row is too long")

    disk = FaultDisk()
    store = SnapshotStore(disk)
    store.write(meta(5), {}, [b"old"])
    with pytest.raises(SnapshotCorrupt, match="a row is too long"):
        store.write(meta(9), {}, [b"new"], verify=refuse)
    assert state(store) == b"old"
    assert len(disk.names()) == 1
    target = SnapshotStore(FaultDisk())
    offer = offer_of(store.write(meta(9), {}, [b"new"]))
    target.begin_incoming(offer)
    target.write_incoming(offer, 0, b"".join(store.read_file(store.latest)))  # type: ignore[arg-type]
    with pytest.raises(SnapshotCorrupt, match="a row is too long"):
        target.verify_incoming(offer, refuse)
