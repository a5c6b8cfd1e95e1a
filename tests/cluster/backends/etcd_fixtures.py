"""Replicated logs on a `MemoryEtcd`, for tests in virtual time."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from neuro.cluster.backends.etcd.client import EtcdAccess, EtcdClient
from neuro.cluster.backends.etcd.key_layout import KeyLayout
from neuro.cluster.backends.etcd.replicated_log import EtcdLog
from neuro.cluster.backends.etcd.snapshots import store_state
from neuro.cluster.metadata import Op
from tests.cluster.backends.memory_etcd import MemoryEtcd
from tests.cluster.backends.memory_network import MemoryNetwork, replace_network
from tests.cluster.replica_group import run_ready_tasks

LAYOUT = KeyLayout("test")
TTL_S = 10
TIMEOUT_MS = 2_000


class EtcdGroup:
    def __init__(self, network: MemoryNetwork) -> None:
        self.network = network
        self.etcd = MemoryEtcd()
        self.address = network.serve(self.etcd.serve)
        self.stack = contextlib.AsyncExitStack()

    def connect(self) -> EtcdClient:
        return EtcdClient(EtcdAccess((self.address,)), timeout_s=60)

    async def start(self, node: int) -> EtcdLog:
        log = EtcdLog(self.connect(), "test", node, lease_ttl_ms=TTL_S * 1_000 - 1)
        await self.stack.enter_async_context(log)
        await run_ready_tasks()
        return log

    async def start_member(self, node: int) -> EtcdLog:
        log = await self.start(node)
        await join(log)
        return log

    def expire(self, node: int) -> None:
        self.etcd.expire(self.etcd.keys[LAYOUT.node(node)].lease)

    async def store_snapshot(self, log: EtcdLog) -> bool:
        assert log.head is not None
        state = log.machine, log.revision
        return await store_state(self.connect(), LAYOUT, log.head, state, log.node)

    def list_keys(self, prefix: bytes) -> list[bytes]:
        return sorted(key for key in self.etcd.keys if key.startswith(prefix))


@contextlib.asynccontextmanager
async def run_etcd_group() -> AsyncIterator[EtcdGroup]:
    async with replace_network() as network:
        group = EtcdGroup(network)
        async with group.stack:
            yield group


async def join(log: EtcdLog) -> int:
    result = await log.propose(Op.JOIN, 0, b"a:1 a:2", timeout_ms=TIMEOUT_MS)
    await run_ready_tasks()
    return int(result["epoch"])


async def purge(log: EtcdLog, message: bytes) -> int:
    result = await log.propose(Op.PURGE, 0, message, timeout_ms=TIMEOUT_MS)
    await run_ready_tasks()
    return int(result["sequence"])


def list_purges(log: EtcdLog) -> list[bytes]:
    purges, _ = log.machine.purges.after(0)
    return [message for _, message in purges]
