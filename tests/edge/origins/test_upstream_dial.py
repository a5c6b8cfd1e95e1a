"""Tests of origin connections: address selection and fair sharing among clients."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
import uvloop

from neuro.edge.origins.fair_queue import FairQueue, SlotHolder
from neuro.edge.origins.pool import OriginPool
from neuro.engine.settings import OriginSettings
from neuro.errors import UpstreamError, UpstreamTimeout
from neuro.util.served_directory import ServedSocket
from tests.edge.origins.proxy_fixtures import StartProxy, fetch_error
from tests.edge.origins.upstream_fixtures import (
    CALM,
    OK,
    fetch,
    make_pool,
    open_pool,
    run_engine,
)
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.waiting import wait_for

SECOND_ADDRESS = "127.3.2.1"
"""No client uses it, so no socket in TIME_WAIT can occupy the origin's port on this address."""
CLOSING = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\nhello"


class FakeDns:
    """Resolves names under `.test`. One without addresses fails, and an unknown one hangs."""

    def __init__(self) -> None:
        self.names: dict[str, list[str]] = {}
        self.counts: Counter[str] = Counter()
        self.is_over = threading.Event()
        self._real = socket.getaddrinfo

    def getaddrinfo(self, host: str, *args: Any, **options: Any) -> list[Any]:
        if not host.endswith(".test"):
            return self._real(host, *args, **options)
        self.counts[host] += 1
        if host not in self.names:
            self.is_over.wait()
        if not self.names.get(host):
            raise socket.gaierror(socket.EAI_AGAIN, "SERVFAIL")
        return [row for each in self.names[host] for row in self._real(each, *args, **options)]


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeDns]:
    fake = FakeDns()
    monkeypatch.setattr(socket, "getaddrinfo", fake.getaddrinfo)
    yield fake
    fake.is_over.set()


def open_named(name: str, port: int, **timeouts: int) -> OriginPool:
    return open_pool(OriginSettings(f"http://{name}:{port}", timeouts=replace(CALM, **timeouts)))


@contextlib.contextmanager
def silent_listener(host: str, port: int) -> Iterator[None]:
    """Listen with a full backlog, so that the kernel drops every SYN."""
    with socket.create_server((host, port), backlog=0), socket.create_connection((host, port)):
        yield


async def test_a_silent_address_is_skipped_and_not_tried_first_again(
    origin: ScriptedOrigin, dns: FakeDns
) -> None:
    origin.says(CLOSING)
    dns.names["app.test"] = [SECOND_ADDRESS, "127.0.0.1"]
    pool = open_named("app.test", origin.port)
    with silent_listener(SECOND_ADDRESS, origin.port):
        assert (await fetch(pool))[0] == 200
    assert pool.read_stats()["connections_open"] == 0  # Including the attempt that lost.
    with socket.create_server((SECOND_ADDRESS, origin.port)):  # It would never respond.
        assert (await fetch(pool))[0] == 200


async def test_refused_addresses_are_skipped(origin: ScriptedOrigin, dns: FakeDns) -> None:
    origin.says(OK)
    dns.names["app.test"] = [SECOND_ADDRESS, "::1", "127.0.0.1"]
    assert (await fetch(open_named("app.test", origin.port)))[0] == 200


@pytest.mark.parametrize(
    ("addresses", "error_type"),
    [([SECOND_ADDRESS, "127.0.0.3"], "connection_refused"), ([], "dns_error")],
)
async def test_the_cause_of_a_failed_connection_is_reported(
    origin: ScriptedOrigin,
    dns: FakeDns,
    addresses: list[str],
    error_type: str,
    start_proxy: StartProxy,
) -> None:
    dns.names["app.test"] = addresses
    assert await fetch_error(await start_proxy(f"http://app.test:{origin.port}")) == error_type


@pytest.mark.parametrize("host", [SECOND_ADDRESS, "hangs.test"])
async def test_connecting_times_out(origin: ScriptedOrigin, dns: FakeDns, host: str) -> None:
    with silent_listener(SECOND_ADDRESS, origin.port), pytest.raises(UpstreamTimeout) as caught:
        await fetch(open_named(host, origin.port, connect_ms=50))
    assert (caught.value.phase, caught.value.timeout_ms) == ("connect", 50)


async def test_a_name_that_hangs_does_not_delay_other_names(
    origin: ScriptedOrigin, dns: FakeDns
) -> None:
    origin.says(OK)
    dns.names["app.test"] = ["127.0.0.1"]
    pools = [open_named(f"hangs{number % 40}.test", origin.port) for number in range(80)]
    stuck = asyncio.gather(*map(fetch, pools), return_exceptions=True)
    await wait_for(lambda: len(dns.counts) == 40)
    assert (await fetch(open_named("app.test", origin.port)))[0] == 200
    assert set(dns.counts.values()) == {1}
    for pool in pools:
        pool.close()
    dns.is_over.set()
    assert all(isinstance(each, UpstreamError) for each in await stuck)


async def test_the_last_addresses_outlive_a_dns_outage(
    origin: ScriptedOrigin, dns: FakeDns, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("neuro.edge.origins.pool.ADDRESS_TTL_MS", 0)
    monkeypatch.setattr("neuro.edge.origins.resolver.LOOKUP_INTERVAL_S", 0)
    origin.says(CLOSING)
    pool = open_named("app.test", origin.port, connect_ms=600_000)
    states: list[dict[str, list[str]]] = [{"app.test": ["127.0.0.1"]}, {"app.test": []}, {}]
    for names in states:
        dns.names = names
        assert (await fetch(pool))[0] == 200
    await wait_for(lambda: dns.counts["app.test"] > 1)


async def test_addresses_are_cached_until_a_connection_fails(
    origin: ScriptedOrigin, dns: FakeDns, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("neuro.edge.origins.pool.ADDRESS_TTL_MS", 600_000)
    monkeypatch.setattr("neuro.edge.origins.resolver.LOOKUP_INTERVAL_S", 0)
    origin.says(CLOSING)
    pool = open_named("app.test", origin.port)
    dns.names["app.test"] = [SECOND_ADDRESS]
    assert "refused" in await pool.probe()
    dns.names["app.test"] = ["127.0.0.1"]
    async with asyncio.timeout(30):
        while await pool.probe():
            pass
    dns.counts.clear()
    assert [(await fetch(pool))[0] for _ in range(5)] == [200] * 5
    assert not dns.counts


async def test_a_name_is_looked_up_again_after_a_minute(
    origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Where its address changes, requests follow; a numeric address means the same for ever."""
    monkeypatch.setattr("neuro.edge.origins.pool.DNS_CONNECTION_LIFETIME_S", 0)

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while await origin.read_head(reader):
            await asyncio.sleep(0.005)  # the engine counts ages in milliseconds
            writer.write(OK)

    origin.scripts.append(script)
    for host, connections in (("127.0.0.1", 1), ("localhost", 3)):
        pool = open_pool(OriginSettings(url=origin.url.replace("127.0.0.1", host), timeouts=CALM))
        for _ in range(2):
            assert (await fetch(pool))[0] == 200
        pool.close()
        assert origin.connection_count == connections


# -- How the connections to one origin are shared among clients.


def take_all(shares: FairQueue, party: SlotHolder) -> int:
    count = 0
    while shares.try_acquire(party):
        count += 1
    return count


def test_one_client_leaves_some_for_others_and_so_do_three() -> None:
    shares = FairQueue(256)
    taken = [take_all(shares, SlotHolder(f"192.0.2.{index}", has_body=False)) for index in range(3)]
    assert taken[0] == 205
    assert all(taken)
    assert sum(taken) < 256


def test_uploads_leave_a_quarter_for_requests_without_a_body() -> None:
    shares = FairQueue(256)
    count = sum(
        take_all(shares, SlotHolder(f"192.0.2.{index}", has_body=True)) for index in range(99)
    )
    assert count == 192
    assert shares.try_acquire(SlotHolder("192.0.2.1", has_body=False))


@pytest.mark.parametrize("limit", [1, 2, 3])
def test_a_small_pool_is_used_whole(limit: int) -> None:
    assert take_all(FairQueue(limit), SlotHolder("192.0.2.1", has_body=False)) == limit


async def test_clients_take_turns_and_one_that_left_is_passed_over() -> None:
    shares = FairQueue(1)
    greedy, modest = (
        SlotHolder("192.0.2.1", has_body=False),
        SlotHolder("192.0.2.2", has_body=False),
    )
    assert shares.try_acquire(greedy)
    served: list[str] = []

    async def acquire(party: SlotHolder) -> None:
        await shares.wait(party, 30)
        served.append(party.client)
        shares.release(party)

    pending = [asyncio.create_task(acquire(party)) for party in (greedy, greedy, greedy, modest)]
    await asyncio.sleep(0)
    pending[0].cancel()
    shares.release(greedy)
    await asyncio.gather(*pending, return_exceptions=True)
    assert served == ["192.0.2.1", "192.0.2.2", "192.0.2.1"] or served == [
        "192.0.2.2",
        "192.0.2.1",
        "192.0.2.1",
    ]
    assert (shares.waiting_count, take_all(shares, modest)) == (0, 1)


async def test_an_origin_is_not_blamed_while_the_node_itself_is_busy(
    origin: ScriptedOrigin,
) -> None:
    origin.says(OK)
    pool = make_pool(origin, timeouts=replace(CALM, connect_ms=100))
    pending = asyncio.create_task(fetch(pool))
    asyncio.get_running_loop().call_soon(time.sleep, 0.15)  # thousands who came at the same time
    assert await pending == (200, b"hello")
    pool.close()


def test_a_socket_whose_queue_is_full_is_waited_for() -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK)
        writer.close()

    async def acquire(listener: socket.socket) -> None:
        with run_engine():
            path = listener.getsockname()
            served = ServedSocket(path, permitted=(path,))
            pool = open_pool(OriginSettings(url=f"unix:{path}", socket=served, timeouts=CALM))
            pending = asyncio.gather(*(fetch(pool) for _ in range(5)))
            await wait_for(
                lambda: pool.read_stats()["connects"] > 0
            )  # all have tried, one was taken
            async with await asyncio.start_unix_server(respond, sock=listener):
                assert await pending == [(200, b"hello")] * 5
            pool.close()

    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{folder}/socket")
        listener.listen(0)
        uvloop.run(acquire(listener))
