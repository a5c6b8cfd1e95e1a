"""Tests of ACME issuance: reloads during an order, account binding and retry timing."""

from __future__ import annotations

import asyncio
import errno
import threading
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random

import pytest

from neuro.cluster.system.local_table import LocalTable
from neuro.config import load_config
from neuro.features.tls.acme_challenges import AcmeFailed, ChallengeResponse, ChallengeResponses
from neuro.features.tls.acme_client import _read_binding
from neuro.features.tls.acme_issuer import AcmeIssuer, choose_backoff, choose_renewal
from neuro.features.tls.pem import ServerCertificate
from neuro.util.service import cancel_tasks
from tests.support.certificates import make_certificate
from tests.support.https import NoEngine

START = datetime(2026, 1, 1, tzinfo=UTC)
END = START + timedelta(days=90)


class SlowServer:
    """Fake ACME server that issues the requested certificate once it is released."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.is_requested = asyncio.Event()
        self.gate = threading.Event()
        self.requested: list[str] = []

    def obtain(
        self, name: str, method: str, show: Callable[[ChallengeResponse], None]
    ) -> tuple[bytes, bytes]:
        self.requested.append(name)
        self.loop.call_soon_threadsafe(self.is_requested.set)
        self.gate.wait(30)
        made = make_certificate(name)
        return made.chain_pem, made.key_pem


async def test_a_reload_does_not_lose_the_certificate_that_is_on_its_way(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = SlowServer()

    async def find(_: AcmeIssuer) -> SlowServer:
        return server

    monkeypatch.setattr(AcmeIssuer, "_get_client", find)
    config = load_config({"https.acme_directory": "https://127.0.0.1:1/dir"}, {}).config.https
    table = LocalTable(tmp_path)
    proofs = ChallengeResponses(table, NoEngine())
    before = AcmeIssuer(config, ["a.test"], table, proofs, lambda _: None)
    async with before, asyncio.timeout(30):
        await server.is_requested.wait()
    delivered: list[Sequence[ServerCertificate]] = []
    is_delivered = asyncio.Event()

    def deliver(certificates: Sequence[ServerCertificate]) -> None:
        delivered.append(certificates)
        is_delivered.set()

    after = AcmeIssuer(config, ["a.test"], table, proofs, deliver, before.order)
    async with after:
        server.gate.set()
        async with asyncio.timeout(30):
            await is_delivered.wait()
    await cancel_tasks(after.order)
    assert [each.title for each in delivered[0]] == ["a.test"]
    assert server.requested == ["a.test"]


async def test_certificate_is_served_while_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, table = SlowServer(), LocalTable(tmp_path)

    async def find(_: AcmeIssuer) -> SlowServer:
        return server

    async def fail_to_store(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(AcmeIssuer, "_get_client", find)
    monkeypatch.setattr(LocalTable, "put", fail_to_store)
    config = load_config({"https.acme_directory": "https://127.0.0.1:1/dir"}, {}).config.https
    delivered: asyncio.Queue[Sequence[ServerCertificate]] = asyncio.Queue()
    proofs = ChallengeResponses(table, NoEngine())
    issuer = AcmeIssuer(config, ["a.test"], table, proofs, delivered.put_nowait)
    server.gate.set()
    async with issuer, asyncio.timeout(30):
        assert [each.title for each in await delivered.get()] == ["a.test"]
    await cancel_tasks(issuer.order)


@pytest.mark.parametrize("text", ["", "kid-1", "kid-1 key more", "kid-1 \u00e4", "kid-1 ="])
def test_a_file_that_binds_nothing_is_reported(tmp_path: Path, text: str) -> None:
    file = tmp_path / "eab"
    with pytest.raises(AcmeFailed, match="cannot read"):
        _read_binding(file)
    file.write_text(text, encoding="utf-8")
    with pytest.raises(AcmeFailed, match="the key ID and the base64url HMAC key"):
        _read_binding(file)


# -- When certificates are requested, and the backoff after failures.


@pytest.mark.parametrize("seed", range(20))
def test_a_certificate_is_renewed_with_a_third_of_its_life_left(seed: int) -> None:
    day = choose_renewal(START, END, None, Random(seed)) - START
    assert timedelta(days=60) <= day <= timedelta(days=62)


def test_the_servers_wish_counts_unless_it_leaves_no_time_for_failures() -> None:
    random = Random(1)
    early = START + timedelta(days=3)  # certificates are about to be revoked
    assert choose_renewal(START, END, early, random) == early
    assert choose_renewal(START, END, END, random) == END - timedelta(days=9)


def test_no_hour_sees_more_failures_than_the_server_allows() -> None:
    random = Random(1)
    times = [START]
    for count in range(1, 40):
        times.append(times[-1] + choose_backoff(count, random))
    for begin in times:
        assert sum(begin <= time < begin + timedelta(hours=1) for time in times) <= 4
    assert times[-1] - times[-2] <= timedelta(hours=15)
    assert choose_backoff(1, random, is_limited=True) >= timedelta(hours=3)
