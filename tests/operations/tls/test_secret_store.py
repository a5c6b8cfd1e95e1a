"""Tests of the secret store on a single node and when it joins a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest

from neuro.cluster.backends.replicated_log import CommandRejected
from neuro.cluster.metadata import limits
from neuro.cluster.secrets import replicated_store
from neuro.cluster.secrets.local_store import DIRECTORY_NAME, LocalSecretStore
from neuro.cluster.secrets.replicated_store import ReplicatedSecretStore
from neuro.config import load_config
from neuro.tls.acme_challenges import AcmeFailed, ChallengeResponses
from neuro.tls.acme_issuer import AcmeIssuer
from neuro.tls.pem import ServerCertificate
from neuro.tls.service import is_cluster_traffic_private
from tests.cluster.backends.cluster_fixtures import (
    KINDS,
    PlaneCluster,
    RaftCluster,
    running_cluster,
)
from tests.support.certificate_files import issue
from tests.support.https import NoEngine
from tests.support.waiting import wait_for

CERTIFICATE = "certificate/acme.test/a.test"
OTHER = "certificate/acme.test/b.test"


@pytest.mark.parametrize("host", ["example.org", "docs.new", "xn--bcher-kva.example"])
async def test_a_restart_finds_the_certificate_of_every_host(tmp_path: Path, host: str) -> None:
    await LocalSecretStore(tmp_path).put(f"certificate/acme.test/{host}", b"pem")
    (tmp_path / "https/secrets/certificate/acme.test/.12345").write_bytes(b"cut")
    assert LocalSecretStore(tmp_path).items("") == {f"certificate/acme.test/{host}": b"pem"}


@pytest.mark.parametrize("server", ["acme.test", "10.0.0.1:14000", "[2001:db8::1]:14000"])
async def test_an_account_has_a_place_forevery_server(tmp_path: Path, server: str) -> None:
    config = load_config({"https.acme_directory": f"https://{server}/directory"}, {}).config.https
    secret_store = LocalSecretStore(tmp_path)
    manager = AcmeIssuer(
        config,
        ["a.test"],
        secret_store,
        ChallengeResponses(secret_store, NoEngine()),
        lambda _: None,
    )
    await secret_store.put(f"account/{manager._server_key}", b"key")
    assert len(secret_store.items("account/")) == 1


def test_only_the_owner_can_read_a_local_secret(tmp_path: Path) -> None:
    asyncio.run(LocalSecretStore(tmp_path).put(CERTIFICATE, b"key"))
    directory = tmp_path / DIRECTORY_NAME
    modes = [path.stat().st_mode & 0o777 for path in (directory, directory / CERTIFICATE)]
    assert modes == [0o700, 0o600]


async def test_corrupt_certificate_is_requested_again(tmp_path: Path) -> None:
    config = load_config({"https.acme_directory": "https://127.0.0.1:1/dir"}, {}).config.https
    secret_store = LocalSecretStore(tmp_path)
    await secret_store.put("certificate/127.0.0.1-1/a.test", b"-----BEGIN PRIVATE KEY-----")
    manager = AcmeIssuer(
        config,
        ["a.test"],
        secret_store,
        ChallengeResponses(secret_store, NoEngine()),
        lambda _: None,
    )
    manager.start()
    (state,) = manager.describe()
    await manager.close()
    assert not state["has_certificate"]


async def test_what_is_read_ahead_is_handed_over_by_the_start(tmp_path: Path) -> None:
    config = load_config({"https.acme_directory": "https://127.0.0.1:1/dir"}, {}).config.https
    secret_store, one = LocalSecretStore(tmp_path), issue("a", names=("a.test",))
    await secret_store.put("certificate/127.0.0.1-1/a.test", one.pem + one.key_pem())
    given: list[ServerCertificate] = []
    manager = AcmeIssuer(
        config, ["a.test"], secret_store, ChallengeResponses(secret_store, NoEngine()), given.extend
    )
    await manager.preload()
    assert manager.describe()[0]["has_certificate"] and not given
    manager.start()
    await manager.close()
    assert [each.served.chain_pem for each in given] == [one.pem]


class OthersTurn(LocalSecretStore):
    """Secret store of a node while another node of the cluster holds the lock."""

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
    secret_store, other = LocalSecretStore(tmp_path), OthersTurn(tmp_path)
    other._values, other._on_change = secret_store._values, secret_store._on_change
    managers = [
        AcmeIssuer(
            config, ["a.test"], each, ChallengeResponses(secret_store, NoEngine()), lambda _: None
        )
        for each in (other, secret_store)
    ]
    for manager in managers:
        manager.start()
    async with asyncio.timeout(30):
        await requested.wait()
        while not secret_store.items("failure/"):
            await asyncio.sleep(0.01)
    ((theirs,), (ours,)) = (manager.describe() for manager in managers)
    for manager in managers:
        await manager.close()
    assert (ours["failures"], ours["reason"]) == (1, "no such name")
    assert theirs == ours


class Joining(LocalSecretStore):
    """Secret store of a node that receives the cluster's state only after it starts."""

    async def wait_current(self) -> None:
        await self.put("failure/127.0.0.1-1/a.test", b"2 4000000000 connection refused")


async def test_joining_node_retries_failed_orders_immediately(
    tmp_path: Path,
) -> None:
    config = load_config({"https.acme_directory": "https://127.0.0.1:1/dir"}, {}).config.https
    secret_store = Joining(tmp_path)
    manager = AcmeIssuer(
        config,
        ["a.test"],
        secret_store,
        ChallengeResponses(secret_store, NoEngine()),
        lambda _: None,
    )
    manager.start()
    await secret_store.wait_current()
    # Its own failure: the port is closed.
    await wait_for(lambda: manager.describe()[0]["failures"] == 1)
    await manager.close()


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


def has_tickets(own: LocalSecretStore, value: bytes) -> bool:
    return own.items("tickets") == {"tickets": value}


@pytest.fixture(params=KINDS)
async def group(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[PlaneCluster]:
    async with running_cluster(request.param, tmp_path) as made:
        yield made


async def test_single_node_secrets_move_to_the_cluster_and_stay_local(
    group: PlaneCluster, tmp_path: Path
) -> None:
    secrets, company = group.planes[1].secrets, asyncio.Event()
    first = ReplicatedSecretStore(LocalSecretStore(tmp_path / "a"), secrets, company)
    first.start()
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

    own = LocalSecretStore(tmp_path / "b")
    await own.put(CERTIFICATE, b"what node 2 had")
    await own.put(OTHER, b"other")
    second = ReplicatedSecretStore(own, group.planes[2].secrets, None)
    assert second.items(CERTIFICATE) == {CERTIFICATE: b"what node 2 had"}
    second.start()
    await second.wait_current()
    both = {CERTIFICATE: b"new", OTHER: b"other"}
    assert second.items("") == both
    await wait_for(lambda: LocalSecretStore(tmp_path / "a").items("") == both)
    await wait_for(lambda: LocalSecretStore(tmp_path / "b").items("") == both)
    for secret_store in (first, second):
        await secret_store.close()


@pytest.mark.slow
async def test_single_node_moves_secrets_out_of_its_log(
    group: PlaneCluster, tmp_path: Path
) -> None:
    """Otherwise the node would request everything again, and the keys would stay in its log."""
    secrets, own = group.planes[1].secrets, LocalSecretStore(tmp_path / "a")
    await own.put(OTHER, b"renewed since")
    for name, value in ((CERTIFICATE, b"pem"), (OTHER, b"old"), ("account/acme.test", b"key")):
        await secrets.put(name, value)
    expected = {CERTIFICATE: b"pem", OTHER: b"renewed since", "account/acme.test": b"key"}
    secret_store = ReplicatedSecretStore(own, secrets, asyncio.Event())
    secret_store.start()
    # A node contacts the ACME server only under the lock, after checking the store again.
    assert await secret_store.try_lock(60)
    assert secret_store.items("") == LocalSecretStore(tmp_path / "a").items("") == expected
    await wait_for(lambda: not secrets.items(""))
    if isinstance(group, RaftCluster):
        # A node that joins now does not receive the earlier secrets either.
        log, record = group._drivers[1].node, group.states[1].metadata.secrets
        await wait_for(lambda: log.first_index > record.revision)
    await secret_store.close()


@pytest.mark.slow
async def test_secret_that_does_not_fit_is_offered_once_and_stays_local(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(limits, "SECRETS_BYTES_MAX", 20)
    own = LocalSecretStore(tmp_path / "a")
    for name in (CERTIFICATE, OTHER):
        await own.put(name, bytes(30))
    async with running_cluster("raft", tmp_path) as group:
        secrets, offered = group.planes[1].secrets, []
        bring = secrets.import_secret

        async def count(name: str, value: bytes, *, is_newest: bool) -> bool:
            offered.append(name)
            return await bring(name, value, is_newest=is_newest)

        monkeypatch.setattr(secrets, "import_secret", count)
        secret_store = ReplicatedSecretStore(own, secrets, None)
        secret_store.start()
        await secret_store.wait_current()
        for value in (b"1", b"2"):
            await group.planes[2].secrets.put("tickets", value)
            await wait_for(partial(has_tickets, own, value))
        assert sorted(offered) == [CERTIFICATE, OTHER]
        # One that was just issued is not lost, either.
        await secret_store.put("certificate/acme.test/c.test", bytes(25))
        assert len(secret_store.items("certificate/")) == 3
        with pytest.raises(CommandRejected):
            await secret_store.put("tickets", bytes(25))
        await secret_store.close()
    assert sum("secret store full" in record.message for record in caplog.records) == 1


@pytest.mark.slow
async def test_a_cluster_that_has_lost_its_log_gets_them_back(
    group: PlaneCluster, tmp_path: Path
) -> None:
    secrets = group.planes[1].secrets
    secret_store = ReplicatedSecretStore(LocalSecretStore(tmp_path / "a"), secrets, None)
    secret_store.start()
    await secret_store.put(CERTIFICATE, b"pem")
    await wait_for(lambda: LocalSecretStore(tmp_path / "a").items("") == {CERTIFICATE: b"pem"})
    await group.planes[2].secrets.put(CERTIFICATE, None)
    await wait_for(lambda: group.planes[3].secrets.items("") == {CERTIFICATE: b"pem"})
    await secret_store.close()


@pytest.mark.slow
async def test_without_a_quorum_what_was_known_is_served_and_nothing_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replicated_store, "_WAIT_S", 0.01)
    own = LocalSecretStore(tmp_path / "a")
    await own.put(CERTIFICATE, b"pem")
    async with running_cluster("raft", tmp_path) as group:
        await group.cut()
        secret_store = ReplicatedSecretStore(own, group.planes[1].secrets, None)
        secret_store.start()
        with pytest.raises(TimeoutError):
            await secret_store.put(CERTIFICATE, b"newer")
        assert secret_store.items("") == {CERTIFICATE: b"pem"}
        await group.heal()
        await secret_store.wait_current()
        await secret_store.put(CERTIFICATE, b"newer")
        assert group.planes[1].secrets.items("") == {CERTIFICATE: b"newer"}
        await secret_store.close()


@pytest.mark.slow
async def test_initial_member_waits_for_the_secrets_of_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the node would order certificates that another node is about to supply."""
    monkeypatch.setattr(replicated_store, "_BOOTSTRAP_WAIT_S", 4.0)
    own = LocalSecretStore(tmp_path / "a")
    await own.put(CERTIFICATE, b"pem")
    async with running_cluster("raft", tmp_path) as group:
        late = ReplicatedSecretStore(own, group.planes[1].secrets, None)
        early = ReplicatedSecretStore(
            LocalSecretStore(tmp_path / "b"), group.planes[2].secrets, None
        )
        early.start()
        await asyncio.sleep(0.1)
        late.start()
        await early.wait_current()
        assert early.items("certificate/") == {CERTIFICATE: b"pem"}
        await late.close()
        await early.close()
