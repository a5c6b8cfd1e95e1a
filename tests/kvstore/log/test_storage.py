"""Tests of a member's Raft directory: bootstrap, restart, corruption and offline tools."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from neuro.kvstore.log import offline_recovery
from neuro.kvstore.log.filesystem_interface import RealDisk, replace_file
from neuro.kvstore.log.member_identity_file import IdentityError, load_identity, save_identity
from neuro.kvstore.log.snapshot_format import SnapshotCorrupt
from neuro.kvstore.log.snapshots import SnapshotStore
from neuro.kvstore.log.storage import BootstrapOptions, InitialState, Storage
from neuro.kvstore.log.wal import segment_name
from neuro.kvstore.log.wal_format import Base, Reset, WalCorrupt
from neuro.raft import (
    EMPTY_BASE,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    SnapshotMeta,
    bootstrap_snapshot,
)
from tests.kvstore.log.fault_disk import FaultDisk

INITIAL_MEMBERS = Configuration(voters=(1, 2, 3), addresses=((1, "a"), (2, "b"), (3, "c")))
SMALL_BYTES = 8192


def bootstrap(
    node: int = 1, initial_members: Configuration | None = INITIAL_MEMBERS
) -> BootstrapOptions:
    return BootstrapOptions("cluster", node, initial_members, lambda: [b"empty"])


def open_storage(
    disk: FaultDisk, what: BootstrapOptions | None = None
) -> tuple[Storage, InitialState]:
    return Storage.open(disk, what or bootstrap(), SMALL_BYTES)


def entry(index: int, data: bytes = b"data") -> Entry:
    return Entry(index, 2, EntryKind.COMMAND, data)


def test_initial_member_starts_empty_and_without_a_vote() -> None:
    storage, opened = open_storage(FaultDisk())
    assert opened.base == bootstrap_snapshot(INITIAL_MEMBERS)
    assert (list(opened.entries), opened.hard_state) == ([], HardState())
    assert storage.snapshots.latest is not None
    assert list(storage.snapshots.read(storage.snapshots.latest)) == [b"empty"]
    assert storage.identity.is_voteless
    assert storage.identity.incarnation == 1


def test_a_member_that_joins_begins_with_nothing() -> None:
    storage, opened = open_storage(FaultDisk(), bootstrap(4, None))
    assert opened.base == EMPTY_BASE
    assert storage.snapshots.latest is None
    assert storage.identity.is_voteless


def test_sole_initial_member_may_vote_immediately() -> None:
    storage, _ = open_storage(FaultDisk(), bootstrap(1, Configuration(voters=(1,))))
    assert not storage.identity.is_voteless


@pytest.mark.parametrize("failing", range(1, 12))
def test_a_write_after_an_interrupted_rollover_survives_a_power_failure(failing: int) -> None:
    for seed in range(8):
        disk = FaultDisk()
        storage, _ = open_storage(disk)
        storage.commit([HardState(2, 0, 1), entry(2, bytes(SMALL_BYTES // 2))])
        disk.fail_at = disk.operation_count + failing
        with suppress(OSError):
            storage.commit([entry(3, bytes(SMALL_BYTES // 2))])
        disk.fail_at = 0
        storage, opened = open_storage(disk)
        acknowledged = entry(opened.entries[-1].index + 1)
        storage.commit([acknowledged])
        disk.lose_power(Random(seed))
        assert open_storage(disk)[1].entries[-1] == acknowledged


def test_a_restart_counts_and_remembers() -> None:
    disk = FaultDisk()
    storage, _ = open_storage(disk)
    storage.commit([entry(2), entry(3), HardState(2, 1, 2)])
    storage.allow_votes(7)
    disk.lose_power(Random(1))
    again, opened = open_storage(disk)
    assert [each.index for each in opened.entries] == [2, 3]
    assert opened.hard_state == HardState(2, 1, 2)
    assert (again.identity.incarnation, again.identity.is_voteless) == (2, False)
    assert again.identity.vote_floor == 7
    assert again.identity.disk_id == storage.identity.disk_id


@pytest.mark.parametrize(
    "other",
    [
        BootstrapOptions("other", 1, INITIAL_MEMBERS, list),
        BootstrapOptions("cluster", 2, INITIAL_MEMBERS, list),
    ],
)
def test_a_directory_of_another_member_is_rejected(other: BootstrapOptions) -> None:
    disk = FaultDisk()
    open_storage(disk)
    with pytest.raises(IdentityError, match="belongs to node 1"):
        open_storage(disk, other)


def test_a_log_without_its_identity_is_rejected() -> None:
    disk = FaultDisk()
    open_storage(disk)
    disk.remove("identity.json")
    with pytest.raises(IdentityError, match="no `identity.json`"):
        open_storage(disk)


def test_any_flipped_bit_of_the_identity_is_made_good_by_its_copy_or_rejected() -> None:
    disk = FaultDisk()
    open_storage(disk)
    good = load_identity(disk)
    content, copy = disk.content("identity.json"), disk.content("identity-copy.json")
    used_bytes = len(content.rstrip())
    refused = 0
    for offset in range(used_bytes + 1):
        for bit in range(8):
            content[offset] ^= 1 << bit
            assert load_identity(disk) == good
            copy[offset] ^= 1 << bit
            try:
                assert load_identity(disk) == good
            except IdentityError:
                refused += 1
            content[offset] ^= 1 << bit
            assert load_identity(disk) == good
            copy[offset] ^= 1 << bit
    assert refused > 7 * used_bytes


def test_a_member_starts_and_may_vote_again_on_a_full_disk() -> None:
    disk = FaultDisk()
    open_storage(disk)
    disk.capacity_bytes -= disk.free_bytes()
    storage, _ = open_storage(disk)
    assert storage.identity.incarnation == 2
    storage.allow_votes(7)
    again = load_identity(disk)
    assert again is not None
    assert (again.incarnation, again.vote_floor) == (2, 7)


def test_crashes_while_an_identity_is_saved_leave_the_old_one_or_the_new_one() -> None:
    """Also when the next start crashes there as well, and the one after that."""
    disk = FaultDisk()
    open_storage(disk)
    saved = load_identity(disk)
    assert saved is not None
    random = Random(1)
    for _ in range(500):
        disk.operation_count, disk.fail_at = 0, random.randrange(1, 8)
        next_one = saved.started()
        try:
            save_identity(disk, next_one)
            expected = [next_one]
        except OSError:
            expected = [saved, next_one]
        disk.lose_power(random)
        saved = load_identity(disk)
        assert saved in expected
        assert saved is not None
    assert saved.incarnation > 50


def test_identity_without_its_copy_and_padding_is_repaired() -> None:
    disk = FaultDisk()
    open_storage(disk)
    disk.remove("identity-copy.json")
    short = bytes(disk.content("identity.json").rstrip())
    replace_file(disk, "identity.json", short)
    storage, _ = open_storage(disk)
    assert storage.identity.incarnation == 2
    assert disk.content("identity.json") == disk.content("identity-copy.json")


def test_a_corrupt_log_is_rejected_at_start_and_the_directory_left_alone() -> None:
    disk = FaultDisk()
    storage, _ = open_storage(disk)
    storage.commit([entry(2), HardState(2, 1, 1)])
    storage.commit([entry(3)])
    disk.content(segment_name(1))[100] ^= 1
    names = disk.names()
    with pytest.raises(WalCorrupt):
        open_storage(disk)
    assert disk.names() == names


def test_a_crash_between_snapshot_and_reset_is_ended_at_the_next_start() -> None:
    disk = FaultDisk()
    storage, _ = open_storage(disk)
    storage.commit([entry(2), entry(3), HardState(2, 1, 2)])
    arrived = SnapshotMeta(50, 4, INITIAL_MEMBERS)
    storage.snapshots.write(arrived, {}, [b"state"])
    _, opened = open_storage(disk)
    assert (opened.base, list(opened.entries)) == (arrived, [])
    _, again = open_storage(disk)
    assert again.base == arrived


def test_bootstrap_can_be_retried_after_any_failure() -> None:
    failing = 0
    while True:
        failing += 1
        disk = FaultDisk()
        disk.fail_at = failing
        try:
            open_storage(disk)
        except OSError:
            pass
        reached = disk.operation_count
        disk.lose_power(Random(failing))
        _, opened = open_storage(disk)
        assert opened.base == bootstrap_snapshot(INITIAL_MEMBERS)
        if reached < failing:
            break
    assert failing > 20


def test_compaction_frees_segments_and_keeps_what_follows() -> None:
    disk = FaultDisk()
    storage, _ = open_storage(disk)
    for index in range(2, 80):
        storage.commit([entry(index, b"x" * 1000)])
    before = storage.wal.status().segment_count
    snapshot = SnapshotMeta(70, 2, INITIAL_MEMBERS)
    storage.snapshots.write(snapshot, {}, [b"state"])
    storage.commit([Base(SnapshotMeta(60, 2, INITIAL_MEMBERS))])
    assert storage.wal.status().segment_count < before - 5
    _, opened = open_storage(disk)
    assert opened.base.index == 60
    assert [each.index for each in opened.entries] == list(range(61, 80))


# -- offline tools


def used_disk() -> FaultDisk:
    disk = FaultDisk()
    storage, _ = open_storage(disk)
    storage.commit([entry(2), entry(3), HardState(2, 1, 3)])
    storage.commit([Reset(SnapshotMeta(3, 2, INITIAL_MEMBERS)), entry(4)])
    storage.snapshots.write(SnapshotMeta(3, 2, INITIAL_MEMBERS), {}, [b"state"])
    return disk


def test_verify_reads_everything_and_finds_damage_in_any_file() -> None:
    disk = used_disk()
    report = offline_recovery.verify(disk)
    assert (report.first_index, report.last_index, report.snapshot_index) == (4, 4, 3)
    assert report.snapshot_bytes == 5
    for name in disk.names():
        content = disk.content(name)
        middle = len(content.rstrip(b"\0")) // 2
        content[middle] ^= 1
        with pytest.raises((WalCorrupt, SnapshotCorrupt, IdentityError)):
            offline_recovery.verify(disk)
        content[middle] ^= 1
    with pytest.raises(offline_recovery.NotUsable):
        offline_recovery.verify(FaultDisk())


@pytest.mark.parametrize("prefix", ["wal-0", "snapshot-"])
def test_missing_files_are_named_by_a_start_and_by_verify(prefix: str) -> None:
    disk = used_disk()
    for name in [name for name in disk.names() if name.startswith(prefix)]:
        disk.remove(name)
    for read in (offline_recovery.verify, open_storage):
        with pytest.raises((WalCorrupt, IdentityError), match="missing"):
            read(disk)


def test_force_new_leaves_one_voter_and_removes_the_others_forever() -> None:
    disk = used_disk()
    configuration = offline_recovery.force_new(disk, "rescued")
    assert configuration.voters == (1,)
    assert configuration.removed == (2, 3)
    with pytest.raises(IdentityError):
        open_storage(disk)
    rescued = BootstrapOptions("rescued", 1, INITIAL_MEMBERS, list)
    storage, opened = open_storage(disk, rescued)
    assert [each.index for each in opened.entries] == [4, 5]
    assert Configuration.from_bytes(opened.entries[-1].data) == configuration
    assert opened.hard_state == HardState(3, 1, 5)
    assert not storage.identity.is_voteless
    with pytest.raises(offline_recovery.NotUsable, match="cluster ID"):
        offline_recovery.force_new(disk, "rescued")


def test_force_new_can_be_repeated_after_a_crash_at_any_moment() -> None:
    failing, is_cut_short = 0, True
    while is_cut_short:
        failing += 1
        disk = used_disk()
        disk.settle()
        disk.operation_count, disk.fail_at = 0, failing
        try:
            offline_recovery.force_new(disk, "rescued")
            is_cut_short = False
        except OSError:
            disk.lose_power(Random(failing))
            # Refused where all of it was durable before the crash.
            with suppress(offline_recovery.NotUsable):
                offline_recovery.force_new(disk, "rescued")
        disk.fail_at = 0
        storage, opened = open_storage(disk, BootstrapOptions("rescued", 1, INITIAL_MEMBERS, list))
        assert [each.index for each in opened.entries] == [4, 5]
        assert Configuration.from_bytes(opened.entries[-1].data).voters == (1,)
        assert opened.hard_state == HardState(3, 1, 5)
        assert not storage.identity.is_voteless
    assert failing > 8


def test_a_backup_begins_a_new_cluster(tmp_path: Path) -> None:
    source = used_disk()
    store = SnapshotStore(source)
    assert store.latest is not None
    backup = tmp_path / "backup"
    backup.write_bytes(b"".join(store.read_file(store.latest)))
    disk = RealDisk(tmp_path / "data")
    assert offline_recovery.restore(disk, backup, "restored", 7, "host:1") == 3
    with pytest.raises(offline_recovery.NotUsable):
        offline_recovery.restore(disk, backup, "restored", 7)
    storage, opened = Storage.open(disk, BootstrapOptions("restored", 7, None, list))
    assert opened.base.configuration.voters == (7,)
    assert opened.base.configuration.removed == (1, 2, 3)
    assert storage.snapshots.latest is not None
    assert b"".join(storage.snapshots.read(storage.snapshots.latest)) == b"state"
    storage.close()


def test_a_corrupt_backup_is_rejected_before_anything_is_written(tmp_path: Path) -> None:
    store = SnapshotStore(used_disk())
    assert store.latest is not None
    content = bytearray(b"".join(store.read_file(store.latest)))
    content[-30] ^= 1
    backup = tmp_path / "backup"
    backup.write_bytes(content)
    disk = FaultDisk()
    with pytest.raises(SnapshotCorrupt):
        offline_recovery.restore(disk, backup, "restored", 7)
    assert disk.names() == []
