"""Tests of etcd-specific failures: restarts, compaction, lost leases and stored snapshots."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from neuro.cluster.backends.etcd import snapshots
from neuro.cluster.backends.etcd.client import EtcdAccess, EtcdClient, EtcdCompacted
from neuro.cluster.backends.etcd.key_layout import EtcdStateWrong, Head, KeyLayout
from neuro.cluster.backends.etcd.snapshots import load_state, put, store_state
from neuro.cluster.backends.replicated_log import LogUnavailable
from neuro.cluster.metadata import MetadataStateMachine, Op, make_command, object_table
from neuro.cluster.metadata.commands import pack_system_value
from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, hash_key
from neuro.kvstore.replica.feature_versions import FIRST_VERSIONS, HEAD_BYTES, VERSION
from neuro.util.units import parse_address
from tests.cluster.backends.cluster_fixtures import (
    KEY,
    OTHER_KEY,
    SHORT_PURGE_TIMEOUT,
    EtcdCluster,
    holding,
    purge_of,
    session,
    wait_for_holders,
)
from tests.support.lifecycle import enter_service, exit_service
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = pytest.mark.needs("etcd", "etcdctl")


@pytest.fixture
async def group(tmp_path: Path) -> AsyncIterator[EtcdCluster]:
    made = EtcdCluster(tmp_path)
    yield made
    await made.close()


async def start(group: EtcdCluster, *nodes: int) -> None:
    for node in nodes:
        await group.start(node)
    await wait_for(
        lambda: all(len(p.metadata.nodes()) == len(group.planes) for p in group.planes.values())
    )


@pytest.mark.slow
async def test_etcd_may_be_killed_and_come_back(group: EtcdCluster) -> None:
    await start(group, 1, 2)
    group.planes[1].metadata.announce(holding())
    await wait_for_holders(group, (1,))
    before = await group.planes[1].purges.append(purge_of(b"a"))
    group.server.kill()
    await wait_for(lambda: group.logs[1].last_error)
    assert group.planes[2].metadata.find(KEY) is not None, "what was known is known"
    group.planes[2].metadata.announce(holding(OTHER_KEY))
    await asyncio.to_thread(group.server.start)
    await wait_for_holders(group, (2,), OTHER_KEY)
    assert await group.planes[2].purges.append(purge_of(b"b")) == before + 1
    await wait_for(lambda: group.planes[1].purges.last_sequence == before + 1)
    assert [log.restore_count for log in group.logs.values()] == [1, 1], "the watch went on"


async def test_a_command_that_some_node_may_not_know_is_rejected(
    group: EtcdCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await start(group, 1)
    monkeypatch.setitem(FIRST_VERSIONS, make_command(Op.PURGE, 1, 0)[:HEAD_BYTES], VERSION)
    with pytest.raises(PurgeRejected, match="do not negotiate versions"):
        await group.planes[1].purges.append(purge_of(b"a"))


@pytest.mark.slow
async def test_a_node_may_begin_before_etcd(group: EtcdCluster) -> None:
    group.starts_server, group.settings = False, SHORT_PURGE_TIMEOUT
    plane = await group.start(1)
    await wait_for(lambda: "cannot connect to etcd" in group.logs[1].last_error)
    assert plane.purges.identity == bytes(16)
    assert not plane.purges.is_current
    with pytest.raises(PurgeRejected, match="cannot connect to etcd"):
        await plane.purges.append(purge_of(b"a"))
    await asyncio.to_thread(group.server.start)
    await wait_for(lambda: plane.purges.is_current and plane.membership.own)
    assert plane.purges.identity != bytes(16)


@pytest.mark.slow
async def test_watch_survives_compaction(group: EtcdCluster) -> None:
    # The maintenance node now stores a snapshot constantly, even while its watch is down.
    group.log_bytes_min = 1
    await start(group, 1, 2)
    group.planes[2].metadata.announce(holding())
    await wait_for_holders(group, (2,))
    deaf = group.logs[1]
    await exit_service(deaf)
    group.planes[2].metadata.withdraw(KEY)
    group.planes[2].metadata.announce(holding(OTHER_KEY))
    sequence = await group.planes[2].purges.append(purge_of(b"a"))
    await wait_for(lambda: group.planes[2].metadata.find(OTHER_KEY))
    revision = await asyncio.to_thread(group.server.revision)
    await asyncio.to_thread(group.server.control, "compact", str(revision))
    await enter_service(deaf)
    await wait_for_holders(group, (2,), OTHER_KEY)
    await wait_for_holders(group, ())
    assert deaf.restore_count == 2
    await start(group, 3)
    for plane in group.planes.values():
        assert [p.sequence for p in plane.purges.replay(0).purges] == [sequence]
    await wait_for_holders(group, (2,), OTHER_KEY)


async def test_lost_lease_is_detected_and_objects_are_announced_again(group: EtcdCluster) -> None:
    await start(group, 1, 2)
    epochs: list[int] = []
    group.planes[2].membership.watch_epoch(epochs.append)
    group.planes[2].metadata.announce(holding())
    await wait_for_holders(group, (2,))
    text = await asyncio.to_thread(
        group.server.control, "get", "/neurocache/test/nodes/2", "--write-out", "fields"
    )
    lease = next(int(line.split(":")[1]) for line in text.splitlines() if "Lease" in line)
    await asyncio.to_thread(group.server.control, "lease", "revoke", f"{lease:x}")
    await wait_for(lambda: len(epochs) == 2)
    await wait_for_holders(group, ())
    await wait_for(lambda: len(group.planes[1].metadata.nodes()) == 2)
    group.planes[2].metadata.announce(holding())
    await wait_for_holders(group, (2,))


@pytest.mark.slow
async def test_long_log_is_compacted_without_losing_announcements(group: EtcdCluster) -> None:
    group.log_bytes_min = 100_000
    await start(group, 1, 2)
    group.planes[1].patterns.share([session(1)])
    await wait_for(lambda: list(group.planes[2].patterns.recent()))
    keys = [hash_key(b"%d" % number) for number in range(5_000)]
    size = 0
    while group.stored_count < 3:
        size += 1
        for number, key in enumerate(keys):
            group.planes[1 + number % 2].metadata.announce(holding(key, size=size))
        await wait_for(functools.partial(_have_size, group, keys[-2:], size))
        assert await group.planes[2].purges.append(purge_of(b"%d" % size)) == size
    await start(group, 3)
    for number, key in enumerate(keys):
        for plane in group.planes.values():
            entry = plane.metadata.find(key)
            assert entry is not None
            assert (entry.nodes, entry.size_bytes) == ((1 + number % 2,), size)
    assert list(group.planes[3].patterns.recent()) == [(session(1),)]
    replay = group.planes[3].purges.replay(0)
    assert [purge.selectors[0].text for purge in replay.purges] == [
        b"%d" % (n + 1) for n in range(size)
    ]
    listed = await asyncio.to_thread(
        group.server.control, "get", "/neurocache/test/", "--prefix", "--keys-only"
    )
    assert len(listed.split()) < 200, "old words and old states are gone"


def _have_size(group: EtcdCluster, keys: list[bytes], size: int) -> bool:
    entries = [plane.metadata.find(key) for plane in group.planes.values() for key in keys]
    return all(entry is not None and entry.size_bytes == size for entry in entries)


async def test_of_two_writers_of_a_state_one_wins_and_it_is_whole(group: EtcdCluster) -> None:
    await start(group, 1, 2)
    group.planes[1].metadata.announce(holding())
    await wait_for_holders(group, (1,))
    client = EtcdClient(EtcdAccess((parse_address(group.server.address),)))
    log = group.logs[1]
    assert log.head is not None
    record = object_table.ObjectRecord(b"1", b'"1"', 1, 100, 2, (1, 2))
    write = object_table.pack_write(b"cache:/a", b"1", record, object_table.Preconditions(), 0)
    await log.propose(Op.OBJECTS, 0, write, timeout_ms=60_000)
    writers = (
        store_state(client, log.layout, log.head, (log.machine, log.revision), writer)
        for writer in (1, 2)
    )
    assert sorted(await asyncio.gather(*writers)) == [False, True]
    page = await client.read(log.layout.head)
    head = Head.from_bytes(page.items[0].value)
    loaded = await load_state(client, log.layout, head, page.revision)
    assert loaded.find(KEY) is not None
    assert loaded.objects.get(b"cache:/a") == record
    piece = log.layout.state_of(head.generation, head.writer) + b"000001"
    damaged = bytearray((await client.read(piece)).items[0].value)
    damaged[-1] ^= 1
    _, revision = await client.txn([], [put(piece, bytes(damaged))])
    with pytest.raises(EtcdStateWrong):
        await load_state(client, log.layout, head, revision)
    client.close()


async def test_a_writer_that_has_not_heard_of_its_success_leaves_the_state_whole(
    group: EtcdCluster,
) -> None:
    await start(group, 1)
    group.planes[1].metadata.announce(holding())
    await wait_for_holders(group, (1,))
    client = EtcdClient(EtcdAccess((parse_address(group.server.address),)))
    log = group.logs[1]
    known = log.head
    assert known is not None
    assert await store_state(client, log.layout, known, (log.machine, log.revision), 1)
    group.planes[1].metadata.announce(holding(OTHER_KEY))
    await wait_for_holders(group, (1,), OTHER_KEY)
    assert not await store_state(client, log.layout, known, (log.machine, log.revision), 1)
    page = await client.read(log.layout.head)
    head = Head.from_bytes(page.items[0].value)
    assert (await load_state(client, log.layout, head, page.revision)).find(KEY) is not None
    client.close()


@pytest.mark.slow
async def test_wiped_cluster_starts_a_new_log(group: EtcdCluster) -> None:
    await start(group, 1, 2)
    purges = group.planes[1].purges
    purges.mark_applied(await purges.append(purge_of(b"a")))
    before = purges.identity
    await asyncio.to_thread(group.server.control, "del", "--prefix", "/neurocache/")
    await wait_for(lambda: purges.identity not in {before, bytes(16)})
    await wait_for(lambda: group.planes[2].purges.identity == purges.identity)
    assert purges.position == 0
    await wait_for(lambda: len(group.planes[1].metadata.nodes()) == 2)
    assert await purges.append(purge_of(b"b")) == 1


@pytest.mark.slow
async def test_a_backup_that_is_restored_is_noticed_and_its_purges_are_replayed(
    group: EtcdCluster, tmp_path: Path
) -> None:
    await start(group, 1)
    purges = group.planes[1].purges
    purges.mark_applied(await purges.append(purge_of(b"a")))
    group.server.kill()
    group.server.save(tmp_path / "backup")
    await asyncio.to_thread(group.server.start)
    # Write more than the node writes before it resumes watching. A restored backup is detected by a
    # revision lower than the last one seen.
    for _ in range(100):
        purges.mark_applied(await purges.append(purge_of(b"b")))
    before = purges.locate(purges.position)
    group.server.kill()
    group.server.restore(tmp_path / "backup")
    await asyncio.to_thread(group.server.start)
    await wait_for(lambda: purges.has_lost(before))
    assert purges.position == 0
    assert [purge.selectors[0].text for purge in purges.replay(0).purges] == [b"a"]
    assert await purges.append(purge_of(b"c")) == 2


@pytest.mark.slow
async def test_a_restore_is_noticed_after_etcd_has_reused_the_revisions(
    group: EtcdCluster, tmp_path: Path
) -> None:
    await start(group, 1)
    purges = group.planes[1].purges
    group.server.kill()
    group.server.save(tmp_path / "backup")
    await asyncio.to_thread(group.server.start)
    purges.mark_applied(await purges.append(purge_of(b"lost")))
    before = purges.locate(purges.position)
    await exit_service(group.logs[1])
    group.server.kill()
    group.server.restore(tmp_path / "backup")
    await asyncio.to_thread(group.server.start)
    other = await group.start(2)
    for _ in range(10):
        await other.purges.append(purge_of(b"new"))
    assert 1 not in (await other.purges.wait_applied(1, 0.2)).applied
    await enter_service(group.logs[1])
    await wait_for(lambda: purges.has_lost(before))
    assert purges.position == 0


@pytest.mark.slow
async def test_a_node_whose_watch_has_missed_a_purge_does_not_count_as_current(
    group: EtcdCluster,
) -> None:
    await start(group, 1, 2)
    await exit_service(deaf := group.logs[1])
    await group.planes[2].purges.append(purge_of(b"a"))
    with pytest.raises(LogUnavailable):
        await deaf.renew(timeout_ms=300)
    await enter_service(deaf)
    now_s = asyncio.get_running_loop().time()
    await wait_for(lambda: group.planes[1].purges.synced_at_s > now_s)
    assert group.planes[1].purges.last_sequence


async def test_history_is_forgotten_after_a_while(group: EtcdCluster) -> None:
    group.history_s = 0.3
    await start(group, 1)
    client = EtcdClient(EtcdAccess((parse_address(group.server.address),)))
    async with asyncio.timeout(DEADLINE_S):
        with pytest.raises(EtcdCompacted):
            while True:
                await client.read(b"k", revision=2)
                await asyncio.sleep(0.05)
    client.close()
    group.planes[1].metadata.announce(holding())
    await wait_for_holders(group, (1,))
    assert group.logs[1].restore_count == 1, "those that follow do not notice"


async def test_another_version_of_the_format_is_rejected_by_name(group: EtcdCluster) -> None:
    group.server.start()
    head = '{"version": 1, "identity": "00"}'
    await asyncio.to_thread(group.server.control, "put", "/neurocache/test/head", head)
    await group.start(1)
    await wait_for(
        lambda: "has format 1, but this build supports format 4" in group.logs[1].last_error
    )
    assert not group.planes[1].purges.is_current


# -- Snapshots. These tests need no etcd.


@dataclass
class Pieces:
    """An etcd that holds one state."""

    values: list[bytes]

    async def read(self, key: bytes, *, revision: int) -> Any:
        assert revision
        return SimpleNamespace(items=[SimpleNamespace(value=self.values[int(key[-6:])])])


@pytest.mark.parametrize("has_secret", [False, True])
async def test_a_state_round_trips_with_or_without_secrets(has_secret: bool) -> None:
    machine = MetadataStateMachine()
    if has_secret:
        machine.apply(1, 1, make_command(Op.SYSTEM, 1, 0, pack_system_value("a", b"b", 0)))
    pieces = list(snapshots._freeze(machine))
    digest = blake2b(b"".join(pieces), digest_size=16).hexdigest()
    head = Head("test", revision=1, piece_count=len(pieces), digest=digest)
    client = cast("Any", Pieces(pieces))
    loaded = await snapshots.load_state(client, KeyLayout("test"), head, 1)
    assert loaded.system.items("") == machine.system.items("")
    assert loaded.chain == machine.chain
