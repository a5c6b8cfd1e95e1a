"""Nodes that must not take part: a clone, a node of another cluster, one denied by its own CA."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from pathlib import Path

import pytest

from neuro.cluster.lifecycle.raft_control_plane import RaftControlPlane
from neuro.cluster.metadata import owners
from neuro.cluster.pki import ca
from neuro.config import load_config
from neuro.errors import StartError
from neuro.kvstore.mtls.certificates import make_client_context
from tests.cluster.join.in_process_members import (  # noqa: F401  (a fixture)
    Host,
    InProcessMembers,
    group,
    is_admitted_as_peer,
    make_control_plane,
    remove,
    running,
)
from tests.config.flags import make_flags
from tests.support.lifecycle import enter_service, exit_service
from tests.support.waiting import wait_for

# ruff: noqa: F811


def make_member(host: Host, peers: str, **more: str) -> RaftControlPlane:
    flags = {"--id": host.node, "--data": host.place, "--peers": peers}
    flags |= {"--raft-bind": host.raft, "--client-bind": host.join_address}
    flags |= {"cluster.tls_ca_file": host.files.ca, "cluster.tls_key_file": host.files.key}
    flags |= {"cluster.tls_certificate_file": host.files.certificate}
    flags |= make_flags(**more)
    return make_control_plane(load_config({k: str(v) for k, v in flags.items()}, {}).config)


@pytest.mark.parametrize("transport", ["tcp", "quic"])
@pytest.mark.real_deadlines
async def test_clone_is_rejected_and_its_original_stays(
    tmp_path: Path, transport: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("neuro.cluster.lifecycle.split_brain_guard.CLONE_CHECK_S", 0.2)
    async with running(tmp_path, transport) as cluster:
        original, copy = await cluster.grow(), cluster.make_machine()
        await exit_service(cluster.running.pop(original.node))
        shutil.copytree(original.place, copy.place, dirs_exist_ok=True)
        copy.node = original.node
        options = {"join": "true", "cluster__managed_ca": "true", "cluster__transport": transport}

        early = cluster.running[99] = make_member(copy, original.peers, **options)
        await enter_service(early)  # Its original is down, so it cannot tell yet.
        await cluster.start(original)
        assert "is a clone of it" in await asyncio.wait_for(early.ended, 60)
        await exit_service(cluster.running.pop(99))

        with pytest.raises(StartError, match=f"node 2 is already running at `{original.raft}`"):
            await enter_service(make_member(copy, original.peers, **options))
        await original.call(original, "scan")  # Unlike a write, a read waits for an election.
        await original.call(original, "put", key="needs", value="both members")


async def test_node_of_a_recreated_cluster_is_rejected_with_a_reason(
    group: InProcessMembers, caplog: pytest.LogCaptureFixture
) -> None:
    old, first = await group.grow(), group.first
    await group.stop()
    shutil.rmtree(first.place)
    ca.init_ca(first.place)
    issued = ca.issue_node(first.place, 1)
    issued.certificate.replace(first.files.certificate)
    issued.key.replace(first.files.key)
    await group.start(first)
    await group.create_token()
    await group.start(old)
    await group.wait_while_campaigning(
        old.node, lambda: "peer belongs to another cluster" in caplog.messages
    )
    assert [each["node"] for each in group.describe()["members"]] == [1]
    assert not group.describe(old.node)["ready"]


async def test_removed_member_is_denied_with_an_operators_own_ca(tmp_path: Path) -> None:
    cluster = InProcessMembers(tmp_path)
    hosts = first, staying, leaving = cluster.first, cluster.make_machine(), cluster.make_machine()
    for node, host in enumerate(hosts[1:], 2):
        host.node, host.files = node, ca.issue_node(first.place, node)
    peers = ",".join(f"{host.node}={host.raft}/{host.join_address.port}" for host in hosts)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(cluster.stop)
        for host in hosts:
            cluster.running[host.node] = make_member(host, peers)
            await enter_service(cluster.running[host.node])
        await wait_for(lambda: all(cluster.describe(host.node)["ready"] for host in hosts))
        tls = make_client_context(leaving.files)
        reader, writer = await asyncio.open_connection(*first.join_address, ssl=tls)
        assert await is_admitted_as_peer(cluster, leaving)

        await remove(cluster, leaving.node, first)
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            assert not await asyncio.wait_for(reader.read(), 60)
        for host, is_accepted in ((staying, True), (leaving, False)):
            assert await host.is_admitted(first) == is_accepted
            assert await is_admitted_as_peer(cluster, host) == is_accepted
        await cluster.wait_until_told_of_removal(leaving.node)
        kept, left = (cluster.running[host.node].plane for host in (staying, leaving))
        await wait_for(lambda: kept.system.find(owners.GENERATION.prefix)[1])
        assert not left.system.find(owners.GENERATION.prefix)[1]
