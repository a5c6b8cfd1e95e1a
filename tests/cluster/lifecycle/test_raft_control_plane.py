"""How a node starts and stops its Raft member, with real members in the test's own process."""

from __future__ import annotations

import contextlib
import shutil
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from neuro.cluster.lifecycle import raft_control_plane
from neuro.cluster.lifecycle.membership_record import MembershipRecord, load_membership_record
from neuro.cluster.lifecycle.raft_control_plane import (
    DIRECTORY_NAME,
    RaftControlPlane,
    format_own_address,
)
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import KeyList, get_key_list, get_key_list_path
from neuro.cluster.pki.peer_tls_contexts import MANAGED_RENEW_HINT, RENEW_HINT
from neuro.cluster.pki.revocation_list import revoke_file
from neuro.errors import StartError
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.driver.raft_driver import Driver
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.log.member_identity_file import (
    COPY_NAME,
    NAME,
    load_identity,
    new_identity,
    save_identity,
)
from neuro.telemetry.schemas.kv_stats import Store
from tests.cluster.fake_driver import list_events
from tests.cluster.lifecycle.member_configs import (
    is_served,
    issue_files,
    make_config,
    make_tls_flags,
    record_transports,
)
from tests.support.ports import reserve_ports
from tests.support.waiting import wait_for

REJOINING = "raft log missing, rejoining"
TIMEOUT_MS = 60_000


@pytest.fixture(autouse=True)
def _small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    """Preallocating a log segment of the normal size is most of the cost of a start."""
    monkeypatch.setattr(Driver, "open", partial(Driver.open, segment_bytes=1 << 16))


def make_plane(directory: Path, **flags: str) -> RaftControlPlane:
    return RaftControlPlane(make_config(directory, **flags))


def make_peers(*nodes: int) -> str:
    return ",".join("{}=127.0.0.1:{}/{}".format(node, *reserve_ports(2)) for node in nodes)


def describe(plane: RaftControlPlane) -> Store:
    assert plane.status is not None
    return plane.status.describe()


def record_peer(directory: Path) -> None:
    name = make_config(directory).cluster.name
    MembershipRecord(name, 1, "former", {2: "127.0.0.1:1 127.0.0.1:2"}).save(directory)


async def start_and_stop(directory: Path, **flags: str) -> None:
    async with make_plane(directory, **flags):
        pass


async def refuse_start(directory: Path, **flags: str) -> StartError:
    with pytest.raises(StartError) as caught:
        await start_and_stop(directory, **flags)
    return caught.value


async def test_member_that_has_not_started_reports_nothing(tmp_path: Path) -> None:
    plane = make_plane(tmp_path)
    await plane.resign()
    assert (plane.list_members(), plane.find_faults()) == ((), [])
    assert (plane.has_peers, plane.has_had_peers) == (False, True)


@pytest.mark.parametrize(
    ("nodes", "join", "has_peers"),
    [((1,), "false", False), ((1, 2), "false", True), ((1,), "true", True)],
)
async def test_node_expects_peers_if_it_joins_or_lists_others(
    tmp_path: Path, nodes: tuple[int, ...], join: str, *, has_peers: bool
) -> None:
    assert make_plane(tmp_path, peers=make_peers(*nodes), join=join).has_peers is has_peers


def test_logged_address_is_the_own_entry_of_the_peers_or_a_fixed_bind_address(
    tmp_path: Path,
) -> None:
    def format_address(**flags: str) -> str:
        return format_own_address(make_config(tmp_path, **flags))

    peers = "1=127.0.0.1:11/12,2=127.0.0.1:21/22"
    listed = format_address(id="2", peers=peers, raft_bind="127.0.0.1:5")
    assert listed == "127.0.0.1:21 127.0.0.1:22"
    assert format_address(raft_bind="127.0.0.1:5") == ""
    assert format_address(client_bind="127.0.0.1:6") == ""
    both = format_address(raft_bind="127.0.0.1:5", client_bind="127.0.0.1:6")
    assert both == "127.0.0.1:5 127.0.0.1:6"


async def test_single_node_becomes_ready_and_remembers_a_removed_peer(tmp_path: Path) -> None:
    raft, client = (f"127.0.0.1:{port}" for port in reserve_ports(2))
    async with make_plane(tmp_path, raft_bind=raft, client_bind=client) as plane:
        assert plane.find_faults()
        await wait_for(lambda: not plane.find_faults())
        assert describe(plane)["members"][0]["raft_address"] == raft
        assert (plane.has_had_peers, plane.describe_listener()) == (False, None)
        assert plane.describe_certificates() == []
        async with plane.open_client(TIMEOUT_MS) as kv:
            learner = {"kind": "add_learner", "node": 2, "address": "127.0.0.1:1 127.0.0.1:2"}
            await kv.call("member_change", changes=[learner])
            assert (plane.has_peers, plane.has_had_peers) == (True, True)
            assert plane.describe_listener() == raft
            await wait_for(lambda: getattr(load_membership_record(tmp_path), "peers", None))
            await kv.call("member_change", changes=[{"kind": "remove", "node": 2}])
        assert (plane.has_peers, plane.has_had_peers) == (False, True)


async def test_leader_that_resigns_gives_up_leadership_and_can_restart(tmp_path: Path) -> None:
    peers = make_peers(1, 2)
    first, second = (make_plane(tmp_path / node, id=node, peers=peers) for node in "12")
    async with second, first:
        await wait_for(lambda: describe(first)["ready"] and describe(second)["ready"])
        leader, follower = (first, second) if describe(first)["leader"] == 1 else (second, first)
        await wait_for(lambda: all(row["lag"] == 0 for row in describe(leader)["members"]))
        await follower.resign()
        successor = describe(follower)["node"]
        for _ in range(30):  # On a slow host, a transfer may time out.
            await leader.resign()
            if describe(leader)["leader"] != describe(leader)["node"]:
                break
        assert describe(leader)["leader"] in (0, successor)
    await start_and_stop(tmp_path / "1", peers=peers)  # Its `--peers` are still acceptable.


async def test_node_that_lost_its_log_rejoins_with_a_higher_incarnation(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with make_plane(tmp_path) as plane:
        incarnation = describe(plane)["incarnation"]
    shutil.rmtree(tmp_path / DIRECTORY_NAME)
    record_peer(tmp_path)
    # The incarnations of a new directory start at the time in milliseconds.
    await wait_for(lambda: time.time() * 1_000 > incarnation + 1)
    async with make_plane(tmp_path) as plane:
        assert (plane.list_members(), plane.has_peers) == ((), True)
        assert describe(plane)["incarnation"] > incarnation
    assert [event["peers"] for event in list_events(caplog, REJOINING)] == [[2]]


@pytest.mark.parametrize(
    ("changes", "is_rejoining"),
    [
        pytest.param({}, False, id="voting"),
        pytest.param({"is_voteless": True, "vote_floor": 1}, False, id="older copy"),
        pytest.param({"is_voteless": True, "vote_floor": 0}, True, id="never voted"),
    ],
)
async def test_record_decides_only_for_a_member_that_has_never_voted(
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    changes: dict[str, Any],
    *,
    is_rejoining: bool,
) -> None:
    await start_and_stop(tmp_path)
    with contextlib.closing(RealDisk(tmp_path / DIRECTORY_NAME)) as disk:
        identity = load_identity(disk)
        assert identity is not None
        save_identity(disk, replace(identity, **changes))
    record_peer(tmp_path)
    await start_and_stop(tmp_path)
    assert bool(list_events(caplog, REJOINING)) is is_rejoining


async def test_interrupted_first_start_does_not_count_as_a_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    transports = record_transports(monkeypatch, raft_control_plane)
    name = make_config(tmp_path).cluster.name
    with contextlib.closing(RealDisk(tmp_path / DIRECTORY_NAME)) as disk:
        save_identity(disk, new_identity(name, 1, is_voteless=False))
    record_peer(tmp_path)
    async with make_plane(tmp_path) as plane:
        assert plane.list_members() == ()
        assert transports[0].settings.member.incarnation == describe(plane)["incarnation"]


@pytest.mark.parametrize("join", ["false", "true"])
async def test_transport_announces_the_own_address_and_the_stored_incarnation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, join: str
) -> None:
    transports = record_transports(monkeypatch, raft_control_plane)
    peers = make_peers(1, 2)
    await start_and_stop(tmp_path, id="2", peers=peers, join=join)
    async with make_plane(tmp_path, id="2", peers=peers, join=join) as plane:
        settings = transports[-1].settings
        assert settings.member.incarnation == describe(plane)["incarnation"]
    assert f"2={settings.advertise}/" in peers
    assert settings.waits_for_peers is (join == "false")


async def test_joining_node_does_not_consult_the_record(tmp_path: Path) -> None:
    (tmp_path / "members.json").write_text("damaged")
    async with make_plane(tmp_path, peers=make_peers(1, 2), join="true") as plane:
        assert plane.list_members() == ()


async def test_locked_and_damaged_directories_are_reported_with_their_own_fix(
    tmp_path: Path,
) -> None:
    async with make_plane(tmp_path):
        assert "stop that process" in (await refuse_start(tmp_path)).hint
    for name in (NAME, COPY_NAME):
        (tmp_path / DIRECTORY_NAME / name).write_text("damaged")
    assert "ctl cluster verify" in (await refuse_start(tmp_path)).hint


async def test_saved_key_list_is_enforced_from_the_start_but_only_with_a_managed_ca(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    transports = record_transports(monkeypatch, raft_control_plane)
    files = issue_files(tmp_path / "tls")
    certificate, key = ca.read_ca(tmp_path / "tls")
    saved = replace(KeyList.start(certificate), serial=7).sign(key)
    get_key_list_path(files).write_bytes(saved.encoded)
    async with make_plane(tmp_path, **make_tls_flags(files)) as plane:
        assert plane.content_tls is not None
        assert get_key_list(plane.content_tls.trust) is None
        assert {row["fix"] for row in plane.describe_certificates()} == {RENEW_HINT}
        async with plane.open_client(TIMEOUT_MS) as kv:
            with pytest.raises(ClientError, match="cannot manage join tokens"):
                await kv.call("join_token_revoke")
    async with make_plane(tmp_path, cluster__managed_ca="true", **make_tls_flags(files)) as plane:
        assert plane.content_tls is not None
        assert get_key_list(plane.content_tls.trust) == saved
        assert [each.key_lists for each in transports] == [[], [saved]]
        assert {row["fix"] for row in plane.describe_certificates()} == {MANAGED_RENEW_HINT}
        async with plane.open_client(TIMEOUT_MS) as kv:
            assert (await kv.call("join_token_revoke"))["revoked"] == 0
            assert (await kv.call("rotate", if_due=True))["managed_ca"]


async def test_kv_port_rejects_a_revoked_certificate(tmp_path: Path) -> None:
    files = issue_files(tmp_path / "tls")
    revoked = ca.issue_client(tmp_path / "tls", "former")
    revoke_file(tmp_path / "tls", revoked.certificate)
    async with make_plane(tmp_path, **make_tls_flags(files)) as plane:
        assert await is_served(plane.client_address, files)
        assert not await is_served(plane.client_address, revoked)
