"""Tests of reloading, validating and reporting a node's certificates and session ticket keys."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import socket
import ssl
import stat
import time
from collections.abc import Awaitable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from neuro.cluster.pki.ca import init_ca
from neuro.cluster.system.local_table import LocalTable
from neuro.config import Config, load_config
from neuro.engine.settings import Certificate, ClientVerification
from neuro.errors import ConfigError
from neuro.features.tls import internal_ca, session_tickets
from neuro.features.tls.certificate_store import CertificateStore
from neuro.features.tls.pem import read_certificates
from neuro.features.tls.session_tickets import KEY_BYTES, KEY_COUNT, ROTATE_S, TicketKeys
from neuro.kvstore.mtls.certificates import CertificateError
from tests.config.flags import make_flags
from tests.engine.engine_driver import EngineDriver
from tests.support.certificate_files import issue, write
from tests.support.lifecycle import enter_service, exit_service
from tests.support.ports import reserve_port
from tests.support.waiting import wait_for


class RecordingEngine:
    """Takes certificates as the engine does: what OpenSSL refuses is a ValueError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.served: list[Certificate] = []
        self.clients: ClientVerification | None = None

    def accepts_certificates(self, *_: Any, **__: Any) -> bool:
        return True

    def set_certificates(
        self, certificates: Sequence[Certificate], clients: ClientVerification | None = None
    ) -> None:
        for each in certificates:
            file = write(self._directory / "engine.pem", each.chain_pem, each.key_pem)
            try:
                ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(file)
            except ssl.SSLError as error:
                raise ValueError(str(error)) from error
        self.served, self.clients = list(certificates), clients

    def open_http3(self) -> None:
        pass

    def set_ticket_keys(self, keys: Sequence[bytes]) -> None:
        raise NotImplementedError

    def set_challenges(self, challenges: Mapping[str, Certificate]) -> None:
        raise NotImplementedError


def config_of(tmp_path: Path, **flags: str) -> Config:
    words = make_flags(**flags)
    return load_config(words, {}, directory=tmp_path).config


async def test_a_udp_port_in_use_is_reported_until_it_is_free(tmp_path: Path) -> None:
    with EngineDriver(port=reserve_port()) as driver:
        manager = CertificateStore(driver.engine, tmp_path, poll_s=0.005)
        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.bind(("127.0.0.1", driver.engine.port))
            manager.install(await manager.prepare(config_of(tmp_path)))
            await enter_service(manager)
            assert manager.describe()["http3_error"] == "Address already in use"
        await wait_for(lambda: manager.describe()["http3_error"] is None)
        await exit_service(manager)


async def test_replaced_file_is_served_and_an_invalid_one_is_ignored(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    old = issue("a.example", names=("a.example",))
    file, key = write(tmp_path / "a.pem", old.pem), write(tmp_path / "a.key", old.key_pem())
    engine = RecordingEngine(tmp_path)
    manager = CertificateStore(engine, tmp_path, poll_s=0.005)
    manager.install(await manager.prepare(config_of(tmp_path, tls="a.pem,a.key")))
    assert engine.served[0].chain_pem == old.pem
    async with manager:

        async def until_told(text: str) -> None:
            async with asyncio.timeout(30):
                while text not in str(manager.describe()["error"]):
                    await asyncio.sleep(0.005)

        new = issue("a.example", names=("a.example",), days=200)
        write(file, new.pem)
        await until_told("does not match")
        over = issue("a.example", names=("a.example",), days=-1, key=old.key)
        write(file, over.pem)
        await until_told("expired on")
        assert engine.served[0].chain_pem == old.pem
        write(file, new.pem)
        write(key, new.key_pem())
        async with asyncio.timeout(30):
            while engine.served[0].chain_pem != new.pem:
                await asyncio.sleep(0.005)
        assert manager.describe()["error"] is None
        assert manager.describe()["certificates"][0]["days_left"] == pytest.approx(200, abs=0.2)
    assert sum("keeping current certificates" in record.message for record in caplog.records) >= 2


async def test_expired_replacement_is_rejected_alone(tmp_path: Path) -> None:
    def renew(host: str, days: int) -> bytes:
        issued = issue(host, names=(host,), days=days)
        write(tmp_path / "new", issued.pem, issued.key_pem()).rename(tmp_path / f"{host}.pem")
        return issued.pem

    valid, _ = renew("a.test", 30), renew("b.test", 30)
    engine, config = RecordingEngine(tmp_path), config_of(tmp_path, tls="a.test.pem,b.test.pem")
    manager = CertificateStore(engine, tmp_path)
    manager.install(await manager.prepare(config))
    _, newer = renew("a.test", -1), renew("b.test", 90)
    manager.install(await manager.prepare(config))  # The recovery of any site does this.
    assert [each.chain_pem for each in engine.served] == [valid, newer]
    assert "expired on" in str(manager.describe()["error"])


async def test_expiring_certificate_is_logged_once_a_day(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    good, late = issue("a", names=("a.test",)), issue("b", names=("b.test",), days=0.1)
    for at, each in enumerate((good, late)):
        write(tmp_path / "served" / f"{at}.pem", each.pem, each.key_pem())
    write(tmp_path / "clients.pem", issue("clients", is_authority=True, days=0.1).pem)
    words = {
        "https__client_certificates": "optional",
        "https__client_ca_file": str(tmp_path / "clients.pem"),
    }
    manager = CertificateStore(RecordingEngine(tmp_path), tmp_path, poll_s=0.005)
    manager.install(await manager.prepare(config_of(tmp_path, tls="served", **words)))
    async with manager:
        async with asyncio.timeout(30):
            while not caplog.records:
                await asyncio.sleep(0.005)
        await asyncio.sleep(0.05)  # several looks
    told = [vars(each)["from"] for each in caplog.records if "expire" in each.message]
    assert told == [str(tmp_path / "served" / "1.pem:1"), str(tmp_path / "clients.pem")]


async def test_an_expired_certificate_does_not_count_as_one_of_an_acme_server(
    tmp_path: Path,
) -> None:
    """A node that was off for months waits for the cluster's certificates."""
    manager = CertificateStore(RecordingEngine(tmp_path), tmp_path)
    for days, is_valid in ((-1, False), (30, True)):
        issued = issue("a", names=("a.test",), days=days)
        write(tmp_path / "a.pem", issued.pem, issued.key_pem())
        manager.set_acme_certificates(read_certificates([tmp_path / "a.pem"]))
        assert manager.has_acme is is_valid


async def test_missing_file_is_a_fault_that_belongs_to_no_single_site(tmp_path: Path) -> None:
    manager = CertificateStore(RecordingEngine(tmp_path), tmp_path)
    fault, *_ = manager.find_site_faults(config_of(tmp_path, tls="gone.pem"))
    assert not fault.site and fault.is_error and "No such file" in fault.reason
    manager.install(await manager.prepare(config_of(tmp_path, tls="off")))
    assert manager.served == ()


async def test_local_ca_is_created_once_and_reissues_its_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = RecordingEngine(tmp_path)
    manager = CertificateStore(engine, tmp_path, poll_s=0.005)
    config = config_of(tmp_path, tls="auto", https__names="shop.test,10.0.0.5")
    manager.install(await manager.prepare(config))
    authority = internal_ca.get_local_ca_path(tmp_path)
    assert stat.S_IMODE(authority.with_suffix(".key").stat().st_mode) == 0o600
    first = engine.served[0]
    expected = {"localhost", "127.0.0.1", "::1", "shop.test", "10.0.0.5"}
    assert expected <= set(first.names)
    before = authority.read_bytes()
    # As after two months.
    old = manager.served[0]
    aged = replace(old, not_after=datetime.now(UTC) + timedelta(days=20))
    manager._current = replace(manager._current, certificates=(aged,))
    async with manager:
        async with asyncio.timeout(30):
            while engine.served[0] == first:
                await asyncio.sleep(0.005)
    assert authority.read_bytes() == before
    # A client that trusts the authority accepts it for this machine.
    _handshake(engine.served[0], authority, "localhost", tmp_path)
    shutil.rmtree(authority.parent)
    with pytest.raises(ssl.SSLCertVerificationError):
        manager.install(await manager.prepare(config))
        _handshake(first, authority, "localhost", tmp_path)


def test_local_ca_is_created_again_after_a_full_disk(tmp_path: Path) -> None:
    authority = internal_ca.get_local_ca_path(tmp_path)
    write(authority, b"")
    write(authority.with_suffix(".key"), b"x")
    internal_ca.issue_local(tmp_path, ())
    assert authority.read_bytes()


def test_renewed_local_ca_is_accepted_with_its_old_and_its_new_certificate(tmp_path: Path) -> None:
    authority = internal_ca.get_local_ca_path(tmp_path)
    old = init_ca(authority.parent, days=internal_ca.DAYS - 1).read_bytes()
    before = write(tmp_path / "trusted.pem", old)
    issued = internal_ca.issue_local(tmp_path, ())
    new = authority.read_bytes()
    assert new != old
    for trusted in (before, authority):
        _handshake(issued.served, trusted, "localhost", tmp_path)
    replaced = internal_ca.find_replaced_ca(tmp_path)
    assert replaced is not None and replaced.read_bytes() == old
    _handshake(internal_ca.issue_local(tmp_path, ()).served, before, "localhost", tmp_path)
    assert authority.read_bytes() == new


def test_local_ca_with_an_empty_key_is_an_error_with_a_fix(tmp_path: Path) -> None:
    authority = internal_ca.ensure_local_ca(tmp_path)
    authority.with_suffix(".key").write_bytes(b"")
    with pytest.raises(CertificateError, match=f"delete `{authority.parent}` to get a new CA"):
        internal_ca.issue_local(tmp_path, ())


def _handshake(served: Certificate, authority: Path, name: str, directory: Path) -> None:
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    both = write(directory / "served.pem", served.chain_pem, served.key_pem)
    server_context.load_cert_chain(both)
    client_context = ssl.create_default_context(cafile=str(authority))
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server, server_hostname=name)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(3):
        for side in (client, server):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
    assert client.version() == "TLSv1.3"


async def test_cas_of_clients_are_followed(tmp_path: Path) -> None:
    first, second = (issue("Clients", is_authority=True) for _ in range(2))
    file = write(tmp_path / "clients.pem", b"# ours\n", first.pem)
    options = {"https__client_ca_file": str(file), "https__client_certificates": "optional"}
    engine = RecordingEngine(tmp_path)
    manager = CertificateStore(engine, tmp_path, poll_s=0.005)
    manager.install(await manager.prepare(config_of(tmp_path, **options)))
    assert engine.clients == ClientVerification(first.pem, is_required=False)
    async with manager:
        write(file, b"no PEM")
        async with asyncio.timeout(30):
            while "no PEM certificate found" not in str(manager.describe()["error"]):
                await asyncio.sleep(0.005)
        assert engine.clients == ClientVerification(first.pem, is_required=False)
        write(file, second.pem)
        async with asyncio.timeout(30):
            while engine.clients != ClientVerification(second.pem, is_required=False):
                await asyncio.sleep(0.005)


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ({"https__client_certificates": "required"}, "--set https.client_ca_file=FILE"),
        ({"https__client_ca_file": "ca.pem"}, "--set https.client_certificates=required"),
        (
            {
                "https__client_ca_file": "ca.pem",
                "https__client_certificates": "required",
                "tls": "off",
            },
            "--tls off",
        ),
    ],
)
def test_half_of_the_options_for_clients_is_rejected(
    tmp_path: Path, flags: dict[str, str], text: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        config_of(tmp_path, **flags)
    assert text in caught.value.faults[0]


async def test_an_expired_certificate_is_not_offered_beside_a_valid_one(tmp_path: Path) -> None:
    over = issue("a.example", names=("a.example",), days=-1)
    valid = issue("a.example", names=("a.example",))
    alone = issue("b.example", names=("b.example",), days=-1)
    write(tmp_path / "all.pem", *(each.pem + each.key_pem() for each in (over, valid, alone)))
    engine = RecordingEngine(tmp_path)
    manager = CertificateStore(engine, tmp_path)
    manager.install(await manager.prepare(config_of(tmp_path, tls="all.pem")))
    assert [each.chain_pem for each in engine.served] == [valid.pem, alone.pem]


# -- Session ticket keys are shared and rotated on time, even if they cannot be stored.


class KeyEngine:
    """Fake engine that records the active ticket keys."""

    def __init__(self) -> None:
        self.keys: list[bytes] = []

    def accepts_certificates(self, *_: Any, **__: Any) -> bool:
        return True

    def set_certificates(
        self, certificates: Sequence[Certificate], clients: ClientVerification | None = None
    ) -> None:
        raise NotImplementedError

    def open_http3(self) -> None:
        raise NotImplementedError

    def set_ticket_keys(self, keys: Sequence[bytes]) -> None:
        assert all(len(key) == KEY_BYTES for key in keys)
        self.keys = list(keys)

    def set_challenges(self, challenges: Mapping[str, Certificate]) -> None:
        raise NotImplementedError


class StartingCluster(LocalTable):
    """System table of a cluster that has no leader at first."""

    has_leader = False

    async def put(self, name: str, value: bytes | None) -> None:
        if not self.has_leader:
            raise OSError("no leader")
        await super().put(name, value)


async def test_nodes_that_start_before_their_cluster_agree_once_it_is_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session_tickets, "RETRY_INTERVAL_S", 0.005)
    group = StartingCluster(tmp_path)
    engines = [KeyEngine(), KeyEngine()]
    nodes = [TicketKeys(group, engine) for engine in engines]
    stack = contextlib.AsyncExitStack()
    for node in nodes:
        await stack.enter_async_context(node.rotate())
    # Until then each can at least take up its own sessions.
    await wait_for(lambda: all(engine.keys for engine in engines))
    assert engines[0].keys != engines[1].keys
    group.has_leader = True
    await wait_for(lambda: engines[0].keys == engines[1].keys)
    await stack.aclose()


class SlowCluster(LocalTable):
    """System table whose writes take effect one at a time, when the test permits."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.pending: list[tuple[asyncio.Event, asyncio.Event]] = []

    async def put(self, name: str, value: bytes | None) -> None:
        await self._delay(LocalTable.put(self, name, value))

    async def create(self, name: str, value: bytes) -> None:
        async def write() -> None:
            if name not in self.items(name):
                await LocalTable.put(self, name, value)

        await self._delay(write())

    async def _delay(self, write: Awaitable[None]) -> None:
        may_start, is_done = asyncio.Event(), asyncio.Event()
        self.pending.append((may_start, is_done))
        await may_start.wait()
        await write
        is_done.set()


async def test_late_first_key_of_another_node_does_not_replace_the_one_in_use(
    tmp_path: Path,
) -> None:
    store, shared = SlowCluster(tmp_path), list[bytes]()
    nodes = [TicketKeys(store, KeyEngine(), shared.extend) for _ in range(2)]
    stack = contextlib.AsyncExitStack()
    for node in nodes:
        await stack.enter_async_context(node.rotate())
    await wait_for(lambda: len(store.pending) == 2)
    for may_start, is_done in store.pending:
        may_start.set()
        await is_done.wait()
    assert len(set(shared)) == 1
    await stack.aclose()


async def test_a_key_is_replaced_twice_a_day_and_forgotten_a_day_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = time.time()
    monkeypatch.setattr(session_tickets, "_now_s", lambda: int(now))
    engine, seen = KeyEngine(), list[bytes]()
    for _ in range(KEY_COUNT + 2):
        node = TicketKeys(LocalTable(tmp_path), engine)  # a restart keeps them
        async with node.rotate():
            await wait_for(lambda: engine.keys and engine.keys[0] not in seen)
            seen.insert(0, engine.keys[0])
            assert engine.keys == seen[:KEY_COUNT]
        now += ROTATE_S


async def test_a_start_gives_the_engine_no_keys_after_the_first(tmp_path: Path) -> None:
    """Each time it would copy all certificates again."""
    for _ in ("the first start", "the next"):
        engine, table = KeyEngine(), LocalTable(tmp_path)
        node = TicketKeys(LocalTable(tmp_path), engine)
        node.install_initial()
        first = engine.keys
        async with node.rotate(table):
            await wait_for(partial(table.items, "tickets"))
        assert first and engine.keys is first


def test_key_of_the_local_ca_is_kept_if_its_certificate_is_lost(tmp_path: Path) -> None:
    authority = internal_ca.ensure_local_ca(tmp_path)
    key = authority.with_suffix(".key").read_bytes()
    authority.write_bytes(b"")
    assert internal_ca.ensure_local_ca(tmp_path).stat().st_size
    assert authority.with_name("ca.key.unreadable-1").read_bytes() == key
