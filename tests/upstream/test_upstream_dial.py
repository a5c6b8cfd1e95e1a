"""Tests of origin connections: address selection and fair sharing among clients."""

from __future__ import annotations

import asyncio
import socket
import tempfile
import time
from dataclasses import replace
from typing import Any

import pytest
import uvloop

from neuro.engine.settings import OriginSettings
from neuro.upstream.dial import Dialer
from neuro.upstream.fair_queue import FairQueue, SlotHolder
from tests.upstream.upstream_fixtures import (
    CALM,
    OK,
    fetch,
    make_pool,
    open_pool,
    run_engine,
)
from tests.waiting import wait_for


class Link:
    """Stands for a connection."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.is_closed = False

    def close(self) -> None:
        self.is_closed = True


def name(monkeypatch: pytest.MonkeyPatch, *addresses: str) -> Dialer:
    async def look_up(*_args: object, **_options: object) -> list[Any]:
        families = [socket.AF_INET6 if ":" in each else socket.AF_INET for each in addresses]
        pairs = zip(families, addresses, strict=True)
        return [(family, 1, 6, "", (address, 80)) for family, address in pairs]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
    return Dialer("origin.test", 80)


async def test_a_silent_address_is_passed_over_and_tried_last_from_then_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tried: list[str] = []

    async def connect(address: str) -> Any:
        tried.append(address)
        if address == "192.0.2.1":
            await asyncio.Event().wait()
        return Link(address)

    dialer = name(monkeypatch, "192.0.2.1", "192.0.2.2")
    for _ in range(2):
        async with asyncio.timeout(10):
            assert (await dialer.dial(connect)).address == "192.0.2.2"  # type: ignore[attr-defined]
    assert tried == ["192.0.2.1", "192.0.2.2", "192.0.2.2"]


async def test_refused_addresses_are_passed_over_at_once_and_the_last_error_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def connect(address: str) -> Any:
        if address.startswith("192."):
            raise ConnectionRefusedError(address)
        return Link(address)

    dialer = name(monkeypatch, "192.0.2.1", "192.0.2.2", "2001:db8::1")
    assert (await dialer.dial(connect)).address == "2001:db8::1"  # type: ignore[attr-defined]
    with pytest.raises(ConnectionRefusedError):
        await name(monkeypatch, "192.0.2.1", "192.0.2.2").dial(connect)


async def test_a_connection_that_comes_too_late_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    links: list[Link] = []

    async def connect(address: str) -> Any:
        if not links:
            links.append(Link(address))
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                return links[0]  # it stood at that very moment
        links.append(Link(address))
        return links[-1]

    won: Any = await name(monkeypatch, "192.0.2.1", "192.0.2.2").dial(connect)
    async with asyncio.timeout(10):
        while not links[0].is_closed:
            await asyncio.sleep(0)
    assert (won, won.is_closed) == (links[1], False)


async def test_a_name_is_looked_up_again_after_a_minute(
    origin: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Where its address changes, requests follow; a numeric address means the same for ever."""
    monkeypatch.setattr("neuro.upstream.pool.DNS_CONNECTION_LIFETIME_S", 0)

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
    taken = [
        take_all(shares, SlotHolder(f"192.0.2.{index}", is_upload=False)) for index in range(3)
    ]
    assert taken[0] == 205
    assert all(taken)
    assert sum(taken) < 256


def test_uploads_leave_a_quarter_for_requests_without_a_body() -> None:
    shares = FairQueue(256)
    count = sum(
        take_all(shares, SlotHolder(f"192.0.2.{index}", is_upload=True)) for index in range(99)
    )
    assert count == 192
    assert shares.try_acquire(SlotHolder("192.0.2.1", is_upload=False))


@pytest.mark.parametrize("limit", [1, 2, 3])
def test_a_small_pool_is_used_whole(limit: int) -> None:
    assert take_all(FairQueue(limit), SlotHolder("192.0.2.1", is_upload=False)) == limit


async def test_clients_take_turns_and_one_that_left_is_passed_over() -> None:
    shares = FairQueue(1)
    greedy, modest = (
        SlotHolder("192.0.2.1", is_upload=False),
        SlotHolder("192.0.2.2", is_upload=False),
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


async def test_cancelled_request_gets_no_connection() -> None:
    shares = FairQueue(1)
    first = SlotHolder("192.0.2.1", is_upload=False)
    assert shares.try_acquire(first)
    left = SlotHolder("192.0.2.1", is_upload=False, is_left=lambda: True)
    present = SlotHolder("192.0.2.1", is_upload=False, is_left=lambda: False)
    pending = [asyncio.create_task(shares.wait(party, 30)) for party in (left, present)]
    await asyncio.sleep(0)
    assert shares.fail_abandoned(ValueError()) == 1
    shares.release(first)
    results = await asyncio.gather(*pending, return_exceptions=True)
    assert [type(result) for result in results] == [ValueError, type(None)]


async def test_an_origin_is_not_blamed_while_the_node_itself_is_busy(origin: Any) -> None:
    origin.says(OK)
    pool = make_pool(origin, timeouts=replace(CALM, connect_ms=100))
    pending = asyncio.create_task(fetch(pool))
    asyncio.get_running_loop().call_soon(time.sleep, 0.15)  # thousands who came at the same time
    assert await pending == (200, b"hello", True)
    pool.close()


def test_a_socket_whose_queue_is_full_is_waited_for() -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK)
        writer.close()

    async def acquire(listener: socket.socket) -> None:
        with run_engine():
            pool = open_pool(OriginSettings(url=f"unix:{listener.getsockname()}", timeouts=CALM))
            pending = asyncio.gather(*(fetch(pool) for _ in range(5)))
            await wait_for(
                lambda: pool.read_stats()["connects"] > 0
            )  # all have tried, one was taken
            async with await asyncio.start_unix_server(respond, sock=listener):
                assert await pending == [(200, b"hello", True)] * 5
            pool.close()

    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{folder}/socket")
        listener.listen(0)
        uvloop.run(acquire(listener))
