"""Complete control planes on an etcd in memory that is slow, frozen or sends no events."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cluster.backends.etcd.client import BLOCKED_TOKEN_S, REQUEST_S, EtcdAccess, EtcdClient
from neuro.cluster.backends.etcd.replicated_log import RETRY_S_MAX, EtcdLog
from neuro.cluster.coordination.control_plane import ClusterControlPlane
from neuro.cluster.metadata import Op
from neuro.config import load_config
from neuro.server.reports.member_monitor import SILENT_MS_MAX, MemberMonitor
from neuro.util.units import Address
from tests.cluster.backends.cluster_fixtures import KEY, holding, purge_of
from tests.cluster.backends.etcd_fixtures import LAYOUT, TTL_S, EtcdGroup, run_etcd_group
from tests.cluster.backends.memory_etcd import UNAVAILABLE, GatewayError
from tests.cluster.backends.memory_network import Request
from tests.cluster.replica_group import ReplicaGroup, run_ready_tasks
from tests.support.steady_loop import LoopClock

pytestmark = pytest.mark.virtual_time

NO_ORIGINS: Any = SimpleNamespace(
    down=(), confirmed_up=(), are_all_down=False, watch=lambda *_, **__: None
)


class Nodes:
    def __init__(self, group: EtcdGroup) -> None:
        self.group = group
        self.etcd = group.etcd
        self.logs: dict[int, EtcdLog] = {}
        self._transports = ReplicaGroup()

    def add_endpoint(self) -> Address:
        """Return the address of another member of etcd."""
        return self.group.network.serve(self.etcd.serve)

    async def start(self, node: int, *endpoints: Address) -> ClusterControlPlane:
        client = EtcdClient(EtcdAccess(endpoints or (self.group.address,)))
        log = self.logs[node] = EtcdLog(client, "test", node, lease_ttl_ms=TTL_S * 1_000)
        await self.group.stack.enter_async_context(log)
        await run_ready_tasks()
        plane = ClusterControlPlane(log, self._transports.add_transport(node), f"content:{node}")
        await self.group.stack.enter_async_context(plane)
        await run_ready_tasks()
        return plane

    async def monitor(self, node: int, plane: ClusterControlPlane) -> None:
        def find_faults() -> list[str]:
            return ["etcd_unreachable"] if self.logs[node].last_error else []

        config = load_config({"--id": str(node)}, {}).config
        control: Any = SimpleNamespace(plane=plane, status=None, find_faults=find_faults)
        await self.group.stack.enter_async_context(
            MemberMonitor(
                config, control, NO_ORIGINS, LoopClock(), find_reasons=find_faults, dns=None
            )
        )


@pytest.fixture
async def nodes() -> AsyncIterator[Nodes]:
    async with run_etcd_group() as group:
        yield Nodes(group)


async def test_purge_succeeds_although_the_current_member_is_frozen(nodes: Nodes) -> None:
    frozen = nodes.add_endpoint()
    plane = await nodes.start(1, frozen, nodes.add_endpoint())

    async def freeze(request: Request) -> None:
        if request.port == frozen.port:
            await asyncio.Event().wait()

    nodes.etcd.intercept = freeze
    nodes.etcd.stall_watches()
    assert await plane.purges.append(purge_of(b"a")) >= 1


async def test_node_that_keeps_its_lease_without_a_watch_reports_that_to_the_others(
    nodes: Nodes,
) -> None:
    faulty = nodes.add_endpoint()
    first = await nodes.start(1)
    await nodes.monitor(2, await nodes.start(2, faulty))
    await asyncio.sleep(TTL_S)
    assert first.read_reports()[2].reasons == ()

    async def reject_watch(request: Request) -> None:
        if (request.port, request.path) == (faulty.port, "/v3/watch"):
            raise GatewayError(UNAVAILABLE, "no watch")

    nodes.etcd.intercept = reject_watch
    nodes.etcd.break_watches()
    await asyncio.sleep(SILENT_MS_MAX / 1_000 + TTL_S)
    assert 2 in first.list_leases()
    assert first.read_reports()[2].reasons == ("etcd_unreachable",)
    nodes.etcd.intercept = None
    await asyncio.sleep(2 * RETRY_S_MAX)
    assert first.read_reports()[2].reasons == ()


async def test_node_reconnects_to_a_restored_etcd_that_blocks_its_old_token(nodes: Nodes) -> None:
    access = EtcdAccess((nodes.group.address,))
    access.login.token = "from before the restore"
    log = EtcdLog(EtcdClient(access), "test", 1, lease_ttl_ms=TTL_S * 1_000)
    await nodes.group.stack.enter_async_context(log)
    await run_ready_tasks()

    async def block_token(request: Request) -> None:
        if request.token:
            await asyncio.Event().wait()

    nodes.etcd.intercept = block_token
    nodes.etcd.break_watches()
    await asyncio.sleep(2 * REQUEST_S)
    assert "does not respond" in log.last_error
    await asyncio.sleep(BLOCKED_TOKEN_S + RETRY_S_MAX)
    await log.propose(Op.JOIN, 0, b"a:1 a:2", timeout_ms=1_000)


async def test_slow_commits_are_not_repeated_indefinitely(nodes: Nodes) -> None:
    plane = await nodes.start(1)

    async def delay_writes(request: Request) -> None:
        if request.path == "/v3/kv/txn" and "request_put" in request.body["success"][0]:
            await asyncio.sleep(3 * REQUEST_S)

    nodes.etcd.intercept = delay_writes
    entry_count = len(nodes.group.list_keys(LAYOUT.log))
    for key in (KEY, bytes(len(KEY))):
        plane.announce(holding(key))
        await asyncio.sleep(10 * REQUEST_S)
    # Only the first announcement is repeated, until the timeout has doubled twice.
    assert len(nodes.group.list_keys(LAYOUT.log)) == entry_count + 4
    assert plane.member.batches_sent == 2


async def test_requests_to_a_failing_etcd_slow_down(nodes: Nodes) -> None:
    plane = await nodes.start(1)

    async def fail(_request: Request) -> None:
        raise GatewayError(UNAVAILABLE, "overloaded")

    nodes.etcd.intercept = fail
    nodes.etcd.break_watches()
    plane.announce(holding())
    await asyncio.sleep(TTL_S)
    nodes.group.network.requests.clear()
    await asyncio.sleep(TTL_S)
    assert len(nodes.group.network.requests) < 2 * TTL_S
    nodes.etcd.intercept = None
    await asyncio.sleep(2 * RETRY_S_MAX)
    assert plane.find(KEY) is not None
