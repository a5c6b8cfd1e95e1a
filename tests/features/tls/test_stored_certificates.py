"""Tests of the system table on a single node and when it joins a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from neuro.cluster.backends.replicated_log import CommandRejected
from neuro.cluster.metadata import owners
from neuro.cluster.system import mirrored_table
from neuro.cluster.system.local_table import DIRECTORY_NAME, LocalTable
from neuro.cluster.system.mirrored_table import MirroredTable
from neuro.cluster.system.table import is_cluster_traffic_private
from neuro.config import load_config
from neuro.features.tls.acme_challenges import AcmeFailed, ChallengeResponses
from neuro.features.tls.acme_issuer import AcmeIssuer
from neuro.features.tls.certificate_cleanup import CertificateCleanup, is_newer_certificate
from neuro.features.tls.pem import ServerCertificate
from neuro.util.service import cancel_tasks
from tests.cluster.backends.cluster_fixtures import (
    KINDS,
    PlaneCluster,
    RaftCluster,
    running_cluster,
)
from tests.support.certificate_files import issue
from tests.support.https import NoEngine
from tests.support.lifecycle import enter_service, exit_service
from tests.support.waiting import wait_for

CERTIFICATE = "certificate/acme.test/a.test"
OTHER = "certificate/acme.test/b.test"


async def stop_issuer(issuer: AcmeIssuer) -> None:
    await exit_service(issuer)
    await cancel_tasks(issuer.order)


@pytest.mark.parametrize("host", ["example.org", "docs.new", "xn--bcher-kva.example"])
async def test_a_restart_finds_the_certificate_of_every_host(tmp_path: Path, host: str) -> None:
    await LocalTable(tmp_path).put(f"certificate/acme.test/{host}", b"pem")
    (tmp_path / "https/secrets/certificate/acme.test/.12345").write_bytes(b"cut")
    assert LocalTable(tmp_path).items("") == {f"certificate/acme.test/{host}": b"pem"}


@pytest.mark.parametrize("server", ["acme.test", "10.0.0.1:14000", "[2001:db8::1]:14000"])
async def test_an_account_has_a_place_forevery_server(tmp_path: Path, server: str) -> None:
    config = load_config({"https.acme_directory": f"https://{server}/directory"}, {}).config.https
    table = LocalTable(tmp_path)
    manager = AcmeIssuer(
        config,
        ["a.test"],
        table,
        ChallengeResponses(table, NoEngine()),
        lambda _: None,
    )
    await table.put(f"account/{manager._server_key}", b"key")
    assert len(table.items("account/")) == 1


def test_only_the_owner_can_read_a_local_secret(tmp_path: Path) -> None:
    asyncio.run(LocalTable(tmp_path).put(CERTIFICATE, b"key"))
    directory = tmp_path / DIRECTORY_NAME
    modes = [path.stat().st_mode & 0o777 for path in (directory, directory / CERTIFICATE)]
    assert modes == [0o700, 0o600]


async def test_corrupt_certificate_is_requested_again(tmp_path: Path) -> None:
    config = load_config({"https.acme_directory": "https://127.0.0.1:1/dir"}, {}).config.https
    table = LocalTable(tmp_path)
    await table.put("certificate/127.0.0.1-1/a.test", b"-----BEGIN PRIVATE KEY-----")
    manager = AcmeIssuer(
        config,
        ["a.test"],
        table,
        ChallengeResponses(table, NoEngine()),
        lambda _: None,
    )
    await enter_service(manager)
    (state,) = manager.describe()
    await stop_issuer(manager)
    assert not state["has_certificate"]


async def test_what_is_read_ahead_is_handed_over_by_the_start(tmp_path: Path) -> None:
    config = load_config({"https.acme_directory": "https://127.0.0.1:1/dir"}, {}).config.https
    table, one = LocalTable(tmp_path), issue("a", names=("a.test",))
    await table.put("certificate/127.0.0.1-1/a.test", one.pem + one.key_pem())
    given: list[ServerCertificate] = []
    manager = AcmeIssuer(
        config, ["a.test"], table, ChallengeResponses(table, NoEngine()), given.extend
    )
    await enter_service(manager)
    assert manager.describe()[0]["has_certificate"]
    await stop_issuer(manager)
    assert [each.served.chain_pem for each in given] == [one.pem]


class OthersTurn(LocalTable):
    """System table of a node while another node of the cluster holds the lock."""

    async def try_lock(self, seconds: int) -> bool:
        return seconds < 0


async def test_nodes_share_the_acme_backoff(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requested = asyncio.Event()

    async def refuse(_: AcmeIssuer) -> None:
        requested.set()
        raise AcmeFailed("no such name", is_counted=True)

    monkeypatch.setattr(AcmeIssuer, "_get_client", refuse)
    config = load_config({"https.acme_directory": "https://127.0.0.1:1/dir"}, {}).config.https
    table, other = LocalTable(tmp_path), OthersTurn(tmp_path)
    other._values, other._listeners = table._values, table._listeners
    managers = [
        AcmeIssuer(config, ["a.test"], each, ChallengeResponses(table, NoEngine()), lambda _: None)
        for each in (other, table)
    ]
    for manager in managers:
        await enter_service(manager)
    async with asyncio.timeout(30):
        await requested.wait()
        while not table.items("failure/"):
            await asyncio.sleep(0.01)
    ((theirs,), (ours,)) = (manager.describe() for manager in managers)
    for manager in managers:
        await stop_issuer(manager)
    assert (ours["failures"], ours["reason"]) == (1, "no such name")
    assert theirs == ours


class Joining(LocalTable):
    """System table of a node that receives the cluster's state only after it starts."""

    async def wait_current(self) -> None:
        await self.put("failure/127.0.0.1-1/a.test", b"2 4000000000 connection refused")


async def test_joining_node_retries_failed_orders_immediately(
    tmp_path: Path,
) -> None:
    config = load_config({"https.acme_directory": "https://127.0.0.1:1/dir"}, {}).config.https
    table = Joining(tmp_path)
    manager = AcmeIssuer(
        config,
        ["a.test"],
        table,
        ChallengeResponses(table, NoEngine()),
        lambda _: None,
    )
    await enter_service(manager)
    await table.wait_current()
    # Its own failure: the port is closed.
    await wait_for(lambda: manager.describe()[0]["failures"] == 1)
    await stop_issuer(manager)


@pytest.mark.parametrize(
    ("flags", "is_private"),
    [
        ({}, True),
        ({"--raft-bind": "10.0.0.1:7001"}, False),
        ({"--client-bind": "10.0.0.1:3001"}, False),
        ({"cluster.control_plane": "etcd://127.0.0.1:2379"}, True),
        ({"cluster.control_plane": "etcd://10.0.0.9:2379"}, False),
    ],
)
def test_keys_are_shared_only_over_authenticated_connections(
    flags: dict[str, str], is_private: bool
) -> None:
    config = load_config({"--insecure": "true", **flags}, {}).config
    assert is_cluster_traffic_private(config) is is_private


# -- Secrets of a node that becomes one of several, or is one already when it starts.


def make_cleanup(directory: Path, *hosts: str) -> CertificateCleanup:
    site = '[[site]]\nhosts = ["%s"]\norigins = ["http://127.0.0.1:9"]\n'
    (directory / "neurocache.toml").write_text("".join(site % host for host in hosts))
    cleanup = CertificateCleanup()
    cleanup.configure(load_config({}, {}, directory=directory).config)
    return cleanup


def test_certificate_that_was_issued_later_is_newer() -> None:
    new, old = (each.key_pem() + each.pem for each in (issue("a"), issue("a", days=-30)))
    assert is_newer_certificate("certificate/ca/a.test", new, old)
    for one, other in (old, new), (new, new), (b"corrupt", old):
        assert not is_newer_certificate("certificate/ca/a.test", one, other)
    assert not is_newer_certificate("account/ca", new, old)


async def test_only_expired_entries_of_names_without_a_site_are_deleted(tmp_path: Path) -> None:
    valid, expired = (each.key_pem() + each.pem for each in (issue("a"), issue("a", days=-1)))
    kept = {
        "certificate/ca/a.test": expired,
        "certificate/ca/_.b.test": expired,
        "certificate/ca/valid.test": valid,
        "failure/ca/a.test": b"1 5 reason",
        "failure/ca/backoff.test": b"1 9000000000 reason",
        "account/ca": b"key",
    }
    unused = {"certificate/ca/x": expired, "certificate/ca/y": b"?", "failure/ca/x": b"1 5 reason"}
    table = LocalTable(tmp_path)
    for name, value in (kept | unused).items():
        await table.put(name, value)
    await make_cleanup(tmp_path).delete_obsolete(table)
    assert table.items("") == kept | unused, "a node without sites deletes nothing"
    await make_cleanup(tmp_path, "a.test", "*.b.test").delete_obsolete(table)
    assert LocalTable(tmp_path).items("") == kept


@pytest.fixture(params=KINDS)
async def group(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[PlaneCluster]:
    async with running_cluster(request.param, tmp_path) as made:
        yield made


async def test_single_node_secrets_move_to_the_cluster_and_stay_local(
    group: PlaneCluster, tmp_path: Path
) -> None:
    secrets, company = group.planes[1].system, asyncio.Event()
    first = MirroredTable(LocalTable(tmp_path / "a"), secrets, company)
    await first.__aenter__()
    await first.put(CERTIFICATE, b"new")
    await first.put("acme-challenge/http/x", b"text")
    assert await first.try_lock(60)
    assert not secrets.items("")
    await secrets.put(CERTIFICATE, b"what another one brings along")

    company.set()
    await first.wait_current()
    assert first.items("acme-challenge/") == {"acme-challenge/http/x": b"text"}
    # The order is still running, so no other node may start one.
    assert secrets.items("lock")["lock"].startswith(b"1 ")
    await first.unlock()
    assert not secrets.items("lock")
    await first.put("acme-challenge/http/x", None)
    assert first.items("") == secrets.items("") == {CERTIFICATE: b"new"}

    own = LocalTable(tmp_path / "b")
    await own.put(CERTIFICATE, b"what node 2 had")
    await own.put(OTHER, b"other")
    second = MirroredTable(own, group.planes[2].system, None)
    assert second.items(CERTIFICATE) == {CERTIFICATE: b"what node 2 had"}
    await second.__aenter__()
    await second.wait_current()
    both = {CERTIFICATE: b"new", OTHER: b"other"}
    assert second.items("") == both
    await wait_for(lambda: LocalTable(tmp_path / "a").items("") == both)
    await wait_for(lambda: LocalTable(tmp_path / "b").items("") == both)
    for table in (first, second):
        await table.__aexit__()


@pytest.mark.slow
async def test_single_node_moves_secrets_out_of_its_log(
    group: PlaneCluster, tmp_path: Path
) -> None:
    """Otherwise the node would request everything again, and the keys would stay in its log."""
    secrets, own = group.planes[1].system, LocalTable(tmp_path / "a")
    await own.put(OTHER, b"renewed since")
    for name, value in ((CERTIFICATE, b"pem"), (OTHER, b"old"), ("account/acme.test", b"key")):
        await secrets.put(name, value)
    expected = {CERTIFICATE: b"pem", OTHER: b"renewed since", "account/acme.test": b"key"}
    table = MirroredTable(own, secrets, asyncio.Event())
    await table.__aenter__()
    # A node contacts the ACME server only under the lock, after checking the store again.
    assert await table.try_lock(60)
    assert table.items("") == LocalTable(tmp_path / "a").items("") == expected
    await wait_for(lambda: not secrets.items(""))
    if isinstance(group, RaftCluster):
        # A node that joins now does not receive the earlier secrets either.
        log, record = group._drivers[1].node, group.states[1].metadata.system
        await wait_for(lambda: log.first_index > record.revision)
    await table.__aexit__()


@pytest.mark.slow
async def test_deletion_lasts_only_if_no_node_has_the_name(
    group: PlaneCluster, tmp_path: Path
) -> None:
    first, second = (group.planes[node].system for node in (1, 2))
    cleanup, other = make_cleanup(tmp_path, "c.test"), make_cleanup(tmp_path, "a.test")
    files = [LocalTable(tmp_path / name) for name in "ab"]
    for name in (CERTIFICATE, OTHER):
        await first.put(name, b"corrupt")
    await wait_for(lambda: second.get(OTHER))
    async with (
        MirroredTable(files[0], first, None, cleanup.is_obsolete) as table,
        MirroredTable(files[1], second, None, other.is_obsolete),
    ):
        await wait_for(lambda: all(len(each.items("")) == 2 for each in files))
        await table.discard(OTHER, b"the value before a renewal")
        assert first.get(OTHER)
        await cleanup.delete_obsolete(table)
        await wait_for(lambda: all([*each.items("")] == [CERTIFICATE] for each in (first, *files)))


@pytest.mark.slow
async def test_entry_over_the_quota_stays_local_until_there_is_space(
    group: PlaneCluster, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    shared, own, large = group.planes[1].system, LocalTable(tmp_path / "a"), bytes(64_000)
    for number in range(owners.ACME_ACCOUNTS.bytes_max // len(large)):
        await shared.put(f"account/{number}", large)
    await shared.put("account/small", b"x")
    assert shared.list_full() == [owners.ACME_ACCOUNTS]
    assert "system table quota reached" in caplog.text
    await own.put("account/old", large)
    async with MirroredTable(own, shared, None) as table:
        await table.put("account/new", large)
        with pytest.raises(CommandRejected, match="quota of `account/`"):
            await table.put("account/small", large)
        await table.put(CERTIFICATE, large)
        assert shared.get(CERTIFICATE) == table.get("account/new") == large
        await wait_for(lambda: len(table._left_out) == 2 and not table._pending)
        for number in range(3):
            await table.put(f"account/{number}", None)
        await wait_for(lambda: shared.get("account/old") and shared.get("account/new"))
        assert not shared.list_full()


@pytest.mark.slow
async def test_a_cluster_that_has_lost_its_log_gets_them_back(
    group: PlaneCluster, tmp_path: Path
) -> None:
    secrets = group.planes[1].system
    table = MirroredTable(LocalTable(tmp_path / "a"), secrets, None)
    await table.__aenter__()
    await table.put(CERTIFICATE, b"pem")
    await wait_for(lambda: LocalTable(tmp_path / "a").items("") == {CERTIFICATE: b"pem"})
    await group.planes[2].system.put(CERTIFICATE, None)
    await wait_for(lambda: group.planes[3].system.items("") == {CERTIFICATE: b"pem"})
    await table.__aexit__()


@pytest.mark.slow
async def test_without_a_quorum_what_was_known_is_served_and_nothing_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirrored_table, "_WAIT_S", 0.01)
    own = LocalTable(tmp_path / "a")
    await own.put(CERTIFICATE, b"pem")
    async with running_cluster("raft", tmp_path) as group:
        await group.cut()
        table = MirroredTable(own, group.planes[1].system, None)
        await table.__aenter__()
        with pytest.raises(TimeoutError):
            await table.put(CERTIFICATE, b"newer")
        assert table.items("") == {CERTIFICATE: b"pem"}
        await group.heal()
        await table.wait_current()
        await table.put(CERTIFICATE, b"newer")
        assert group.planes[1].system.items("") == {CERTIFICATE: b"newer"}
        await table.__aexit__()


@pytest.mark.slow
async def test_initial_member_waits_for_the_secrets_of_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the node would order certificates that another node is about to supply."""
    monkeypatch.setattr(mirrored_table, "_BOOTSTRAP_WAIT_S", 4.0)
    own = LocalTable(tmp_path / "a")
    await own.put(CERTIFICATE, b"pem")
    async with running_cluster("raft", tmp_path) as group:
        late = MirroredTable(own, group.planes[1].system, None)
        early = MirroredTable(LocalTable(tmp_path / "b"), group.planes[2].system, None)
        await early.__aenter__()
        await asyncio.sleep(0.1)
        await late.__aenter__()
        await early.wait_current()
        assert early.items("certificate/") == {CERTIFICATE: b"pem"}
        await late.__aexit__()
        await early.__aexit__()
