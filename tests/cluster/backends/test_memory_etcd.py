"""Contract tests that the etcd client passes against both the real etcd and `MemoryEtcd`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from pathlib import Path

import pytest

from neuro.cluster.backends.etcd.client import (
    EtcdAccess,
    EtcdClient,
    EtcdCompacted,
    EtcdRejected,
    Item,
    Page,
)
from neuro.cluster.backends.etcd.snapshots import delete, has_lease, is_unchanged, put
from neuro.util.units import parse_address
from tests.cluster.backends.memory_etcd import MemoryEtcd
from tests.cluster.backends.memory_network import replace_network
from tests.support.etcd_server import EtcdServer


@pytest.fixture(params=["memory", pytest.param("etcd", marks=pytest.mark.needs("etcd"))])
async def client(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[EtcdClient]:
    async with AsyncExitStack() as stack:
        if request.param == "memory":
            network = await stack.enter_async_context(replace_network())
            address = network.serve(MemoryEtcd().serve)
        else:
            server = EtcdServer(tmp_path)
            server.start()
            stack.callback(server.kill)
            address = parse_address(server.address)
        made = EtcdClient(EtcdAccess((address,)), timeout_s=60)
        stack.callback(made.close)
        yield made


async def test_transactions_leases_watches_and_compaction(client: EtcdClient) -> None:
    await client.check_version()
    assert not await client.has_alarm()
    lease = await client.grant_lease(600)
    writes = [put(b"k/a", b"1", lease), put(b"k/b", b"")]
    assert await client.txn([is_unchanged(b"k/a", 0)], writes) == (True, 2)
    assert await client.txn([is_unchanged(b"k/a", 0)], writes) == (False, 2)
    assert await client.txn([is_unchanged(b"k/a", 2)], [delete(b"none/")]) == (True, 2)
    written = [Item(b"k/a", b"1", 2), Item(b"k/b", b"", 2)]
    is_leased = [has_lease(b"k/a", lease)]
    found = await client.read_and_count(is_leased, b"k/a", (b"k/", b"k0"))
    assert found == (Page(2, written[:1]), 2)

    assert await client.renew_lease(lease)
    await client.revoke_lease(lease)
    assert not await client.renew_lease(lease)
    with pytest.raises(EtcdRejected):
        await client.revoke_lease(lease)
    assert await client.read_and_count(is_leased, b"k/a", (b"k/", b"k0")) is None

    changes: list[Item] = []
    async with aclosing(client.watch(b"k/", b"k0", 2)) as watch:
        while len(changes) < 3:
            changes += (await anext(watch)).items
    assert changes == [*written, Item(b"k/a", b"", 3, is_deleted=True)]

    assert await client.read(b"k/", b"k0", revision=2) == Page(2, written)
    await client.delete(b"k/", b"k0")
    assert await client.read(b"k/", b"k0") == Page(4, [])
    await client.compact(4)
    await client.compact(3)
    for revision in (3, 5):
        with pytest.raises(EtcdCompacted):
            await client.read(b"k/a", revision=revision)
    with pytest.raises(EtcdCompacted):
        async for _ in client.watch(b"k/", b"k0", 2):
            pass
