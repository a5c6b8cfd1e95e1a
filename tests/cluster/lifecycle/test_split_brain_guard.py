"""The membership record, the decision to rejoin, and the detection of clones."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from neuro.cluster.lifecycle.membership_record import (
    MembershipRecord,
    load_membership_record,
)
from neuro.cluster.lifecycle.split_brain_guard import (
    CLONE_CHECK_S,
    RETRY_S,
    MembershipRecorder,
    find_peers_to_rejoin,
    reject_clone,
    stop_if_cloned,
)
from neuro.cluster.pki.key_list import get_key_list_path
from neuro.config.data_files import MEMBERS
from neuro.errors import StartError
from neuro.raft import Configuration
from neuro.util.service import run_tasks
from tests.cluster.fake_driver import (
    FakeDriver,
    FakeTransport,
    list_events,
    make_address,
    make_configuration,
)
from tests.cluster.lifecycle.member_configs import issue_files, make_config, make_tls_flags

pytestmark = pytest.mark.virtual_time

INITIAL = make_configuration(1, 2, 3, bootstrap_id="first")
ORIGINAL = make_address(1).split()[0]
ELSEWHERE = "10.0.0.9:7001"


# -- Bootstrapping or rejoining


@pytest.mark.parametrize(
    ("bootstrap_id", "peers", "may_bootstrap"),
    [
        ("other", (), True),
        ("first", (2,), True),
        ("first", (2, 3), True),
        ("first", (2, 4), False),
        ("other", (2, 3), False),
    ],
)
def test_node_rejoins_if_a_recorded_peer_could_run_the_cluster_without_it(
    tmp_path: Path, bootstrap_id: str, peers: tuple[int, ...], *, may_bootstrap: bool
) -> None:
    config = make_config(tmp_path)
    addresses = {node: make_address(node) for node in peers}
    MembershipRecord(config.cluster.name, 1, bootstrap_id, addresses).save(tmp_path)
    assert find_peers_to_rejoin(config, INITIAL) == (None if may_bootstrap else addresses)


@pytest.mark.parametrize("owner", [{"cluster_id": "other"}, {"node": 5}])
def test_record_of_another_member_is_ignored(tmp_path: Path, owner: dict[str, Any]) -> None:
    config = make_config(tmp_path)
    record = MembershipRecord(config.cluster.name, 1, "other", {2: make_address(2)})
    replace(record, **owner).save(tmp_path)
    assert find_peers_to_rejoin(config, INITIAL) is None


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"peers": []}', '{"peers": {"x": ""}}'])
def test_damaged_record_prevents_a_bootstrap(tmp_path: Path, text: str) -> None:
    (tmp_path / MEMBERS.pattern).write_text(text)
    with pytest.raises(StartError, match="the node has no Raft log"):
        find_peers_to_rejoin(make_config(tmp_path), INITIAL)


def test_saved_key_list_of_a_managed_ca_shows_that_the_node_was_a_member(tmp_path: Path) -> None:
    files = issue_files(tmp_path / "tls")
    managed = make_config(tmp_path, cluster__managed_ca="true", **make_tls_flags(files))
    assert find_peers_to_rejoin(managed, INITIAL) is None
    get_key_list_path(files).touch()
    assert find_peers_to_rejoin(managed, INITIAL) == {}
    assert find_peers_to_rejoin(make_config(tmp_path, **make_tls_flags(files)), INITIAL) is None


# -- Clones


def make_clone(configuration: Configuration = INITIAL) -> tuple[Any, Any]:
    """Return the driver and transport of a copy of node 1 whose original runs."""
    transport = FakeTransport(ELSEWHERE)
    transport.duplicates = {ORIGINAL, ""}
    return FakeDriver(1, configuration), transport


async def test_clone_does_not_start_and_stays_muted() -> None:
    driver, transport = make_clone(make_configuration(1, learners=(2,)))
    with pytest.raises(StartError, match=f"node 1 is already running at `{ORIGINAL}`"):
        await reject_clone(driver, transport)
    assert transport.was_muted_during_probe
    assert transport.is_muted


@pytest.mark.parametrize(
    "configuration",
    [
        pytest.param(make_configuration(1), id="only member"),
        pytest.param(Configuration(voters=(1, 2)), id="no address in the log"),
    ],
)
async def test_node_without_peers_or_an_address_is_no_clone(configuration: Configuration) -> None:
    driver, transport = make_clone(configuration)
    await reject_clone(driver, transport)
    assert not transport.is_muted


async def test_process_at_the_logged_address_is_the_original() -> None:
    driver, transport = make_clone()
    transport.address = ORIGINAL
    await reject_clone(driver, transport)


async def test_clone_without_a_leader_ends_when_its_original_starts() -> None:
    driver, transport = make_clone()
    transport.duplicates = set()
    await reject_clone(driver, transport)
    async with run_tasks(partial(stop_if_cloned, driver, transport)):
        await asyncio.sleep(1.5 * CLONE_CHECK_S)
        transport.duplicates = {ORIGINAL}
        driver.set_leader(2)
        await asyncio.sleep(CLONE_CHECK_S)
        assert not driver.is_over
        driver.set_leader(0)
        await asyncio.sleep(CLONE_CHECK_S)
    assert isinstance(driver.failure, StartError)
    assert transport.is_isolated


# -- The recorder


@pytest.fixture
async def driver(tmp_path: Path) -> AsyncIterator[FakeDriver]:
    """A driver whose membership has been recorded in `tmp_path`."""
    fake: Any = FakeDriver(1, INITIAL)
    async with run_tasks(MembershipRecorder(fake, tmp_path).run):
        await asyncio.sleep(1)
        yield fake
    assert fake.listeners == []


def list_recorded_peers(directory: Path) -> list[int]:
    record = load_membership_record(directory)
    assert record is not None
    return list(record.peers)


async def apply(driver: FakeDriver, configuration: Configuration) -> None:
    driver.set_configuration(configuration)
    for listener in driver.listeners:
        listener.on_applied(1)
    await asyncio.sleep(1)


async def test_record_is_written_at_the_start_and_then_only_for_a_change(
    driver: FakeDriver, tmp_path: Path
) -> None:
    peers = {node: make_address(node) for node in (2, 3)}
    assert load_membership_record(tmp_path) == MembershipRecord("test", 1, "first", peers)
    (tmp_path / MEMBERS.pattern).unlink()
    await apply(driver, INITIAL)
    assert load_membership_record(tmp_path) is None
    await apply(driver, make_configuration(1, 2, learners=(4,)))
    assert list_recorded_peers(tmp_path) == [2, 4]


async def test_snapshot_and_election_also_update_the_record(
    driver: FakeDriver, tmp_path: Path
) -> None:
    (listener,) = driver.listeners
    driver.set_configuration(make_configuration(1, 4))
    listener.on_restored(1)
    await asyncio.sleep(1)
    assert list_recorded_peers(tmp_path) == [4]
    driver.set_configuration(make_configuration(1, 5))
    listener.on_leadership(2, 5, False)
    await asyncio.sleep(1)
    assert list_recorded_peers(tmp_path) == [5]


async def test_configurations_that_are_replayed_during_catch_up_are_not_recorded(
    driver: FakeDriver, tmp_path: Path
) -> None:
    driver.vote_gate.is_voteless = True
    await apply(driver, make_configuration(1))
    assert list_recorded_peers(tmp_path) == [2, 3]
    driver.vote_gate.is_decided = True
    await apply(driver, make_configuration(1, 4))
    assert list_recorded_peers(tmp_path) == [4]


async def test_failed_write_is_repeated(
    driver: FakeDriver, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / f".{MEMBERS.pattern}.new"  # The temporary file.
    file.mkdir()
    await apply(driver, make_configuration(1, 4))
    assert len(list_events(caplog, "membership record write failed")) == 1
    file.rmdir()
    await asyncio.sleep(RETRY_S)
    assert list_recorded_peers(tmp_path) == [4]
