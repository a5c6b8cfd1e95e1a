"""Tests that the node configures its Raft member from its settings."""

from __future__ import annotations

import asyncio
import shutil
import socket
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from neuro.cluster.lifecycle.membership_record import MembershipRecord
from neuro.cluster.lifecycle.raft_control_plane import RaftControlPlane
from neuro.config import load_config
from neuro.errors import StartError
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.log.member_identity_file import make_bootstrap_id
from neuro.kvstore.log.offline_recovery import force_new
from tests.config.flags import make_flags
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from pathlib import Path


# Not the default ports, on which `make serve` may be running.
PEERS = [f"{node}=127.0.0.1:{reserve_port()}" for node in (1, 2, 3)]
THREE = ",".join(PEERS)


async def start_member(directory: Path, **flags: str) -> None:
    """Start and stop the Raft member of a node with these flags."""
    given = {"--raft-bind": "127.0.0.1:0", "--client-bind": "127.0.0.1:0"}
    given |= make_flags(**flags)
    plane = RaftControlPlane(load_config(given, {}, directory=directory).config)
    async with plane:
        pass


async def refuse_start(directory: Path, **flags: str) -> StartError:
    """Return the error with which a node fails to start on this directory with these flags."""
    with pytest.raises(StartError) as caught:
        await start_member(directory, data=str(directory), **flags)
    return caught.value


@pytest.mark.parametrize(
    ("flags", "remedy"),
    [
        ({"id": "5"}, "`--set cluster.name=rescued`"),
        ({"id": "6", "cluster__name": "rescued"}, "`--id 5`"),
        ({"id": "6"}, "`--set cluster.name=rescued --id 5`"),
    ],
)
async def test_a_directory_of_another_member_is_led_to_its_flags(
    tmp_path: Path, flags: dict[str, str], remedy: str
) -> None:
    await start_member(tmp_path, data=str(tmp_path), id="5", cluster__name="rescued")
    error = await refuse_start(tmp_path, **flags)
    assert error.hint.startswith(f"start it with {remedy},")


async def test_node_with_the_log_of_a_standalone_node_does_not_bootstrap_a_cluster(
    tmp_path: Path,
) -> None:
    await start_member(tmp_path, data=str(tmp_path), id="1")
    peers = ",".join(PEERS[:2])
    error = await refuse_start(tmp_path, id="1", peers=peers)
    assert f"neurocache ctl members add {PEERS[1].replace('=', ' ')} " in error.hint
    error = await refuse_start(tmp_path, id="1", peers=peers, join="true")
    assert error.hint == f"to start without that data, add `--data {tmp_path}-new`"
    await start_member(tmp_path, data=str(tmp_path), id="1", peers=PEERS[0])


async def test_peers_that_were_removed_since_are_no_reason_not_to_start(tmp_path: Path) -> None:
    await start_member(tmp_path, data=str(tmp_path), id="1", peers=THREE)
    with closing(RealDisk(tmp_path / "raft")) as disk:
        force_new(disk, "rescued")
    await start_member(tmp_path, data=str(tmp_path), id="1", peers=THREE, cluster__name="rescued")


async def list_members_after_start(directory: Path, **flags: str) -> list[int]:
    """Start node 1 on the directory. No members means that it waits to rejoin its cluster."""
    given = {"--raft-bind": "127.0.0.1:0", "--client-bind": "127.0.0.1:0", "--id": "1"}
    given |= make_flags(**flags)
    plane = RaftControlPlane(load_config(given | {"--data": str(directory)}, {}).config)
    async with plane:
        return list(plane.list_members())


@pytest.mark.parametrize(
    ("former_peers", "flags", "members"),
    [
        pytest.param((), {}, [1], id="always alone"),
        pytest.param((2,), {}, [], id="had a peer"),
        pytest.param((2,), {"cluster__name": "other"}, [1], id="another cluster"),
        pytest.param((2, 3), {"peers": THREE}, [1, 2, 3], id="the initial members"),
        pytest.param((2, 3, 4), {"peers": THREE}, [], id="grown since"),
    ],
)
@pytest.mark.slow
async def test_a_node_without_a_log_bootstraps_only_if_no_other_cluster_can_exist(
    tmp_path: Path, former_peers: tuple[int, ...], flags: dict[str, str], members: list[int]
) -> None:
    peers = dict.fromkeys(former_peers, "127.0.0.1:1")
    MembershipRecord("neurocache", 1, make_bootstrap_id("neurocache", (1, 2, 3)), peers).save(
        tmp_path
    )
    for _ in range(2):  # The decision holds after a restart.
        assert await list_members_after_start(tmp_path, **flags) == members


async def test_a_corrupt_membership_record_matters_only_without_a_log(tmp_path: Path) -> None:
    assert await list_members_after_start(tmp_path) == [1]
    (tmp_path / "members.json").write_text("[")
    assert await list_members_after_start(tmp_path) == [1]
    (tmp_path / "members.json").write_text("[")
    shutil.rmtree(tmp_path / "raft")
    assert "members.json" in (await refuse_start(tmp_path, id="1")).message


@pytest.mark.parametrize("flag", ["raft_bind", "client_bind"])
async def test_a_member_leaves_no_task_or_lock_after_it_fails_or_exits(
    tmp_path: Path, flag: str
) -> None:
    before = asyncio.all_tasks()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        error = await refuse_start(tmp_path, **{flag: address})
    assert "is in use" in error.message
    assert asyncio.all_tasks() == before
    await start_member(tmp_path, data=str(tmp_path))
    assert asyncio.all_tasks() == before
