"""Fair scheduling of the requests that start in each event loop iteration."""

from __future__ import annotations

import asyncio
import socket
import time
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.engine.event_dispatcher import (
    BATCH_SIZE_MAX,
    BUSY_BATCH_SIZE_MAX,
    ITERATION_TARGET_S,
    FairRequestQueue,
)
from neuro.engine.settings import EdgeLimits
from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

CROWD_COUNT = 200
DEADLINE_S = 30
FORWARDED = b"X-Forwarded-For: %b"


def exchange(client: bytes, number: int, network: bytes = b"") -> Any:
    networks = network or client, client
    return SimpleNamespace(request=SimpleNamespace(client_networks=networks, request=number))


def take_all(turns: FairRequestQueue) -> list[int]:
    taken = []
    while turns:
        taken += [exchange.request.request for exchange in turns.pop_batch(0)]
    return taken


def test_clients_are_served_round_robin() -> None:
    turns = FairRequestQueue()
    for number in range(4):
        turns.add(exchange(b"many", number))
    turns.add(exchange(b"one", 10))
    turns.add(exchange(b"two", 20))
    turns.add(exchange(b"two", 21))
    assert take_all(turns) == [0, 10, 20, 1, 21, 2, 3]
    assert not turns


def test_disconnected_client_is_skipped() -> None:
    turns = FairRequestQueue()
    waiting = [exchange(b"many", number) for number in range(3)]
    one = exchange(b"one", 10)
    for item in (*waiting, one):
        turns.add(item)
    turns.drop(waiting[0])
    turns.drop(one)
    assert take_all(turns) == [1, 2]


def test_clients_of_one_network_share_its_turn() -> None:
    turns = FairRequestQueue()
    for number in range(4):
        turns.add(exchange(b"many", number, b"network"))
    for item in (exchange(b"neighbour", 10, b"network"), exchange(b"one", 20)):
        turns.add(item)
    turns.add(exchange(b"one", 21))
    assert take_all(turns) == [0, 20, 10, 21, 1, 2, 3]


def counts_of(request_s: float, other_s: float) -> list[int]:
    """Return how many requests start in each iteration of a loop that also has other work."""
    turns = FairRequestQueue()
    for number in range(20_000):
        turns.add(exchange(b"many", number))
    now_s, counts = 100.0, []
    for _ in range(200):
        counts.append(len(turns.pop_batch(now_s)))
        turns.begin(now_s + other_s)
        now_s += other_s + counts[-1] * request_s
    return counts[100:]


@pytest.mark.slow
def test_expensive_requests_begin_one_by_one_and_cheap_ones_together() -> None:
    assert set(counts_of(ITERATION_TARGET_S * 2, 0)) == {1}
    assert set(counts_of(ITERATION_TARGET_S / 100, 0)) == {BATCH_SIZE_MAX}


def test_requests_begin_while_the_loop_has_other_work() -> None:
    counts = counts_of(0.000_3, ITERATION_TARGET_S * 1.5)
    assert set(counts) == {BUSY_BATCH_SIZE_MAX}
    assert set(counts_of(ITERATION_TARGET_S * 2, ITERATION_TARGET_S * 1.5)) <= {1, 2}


# -- Requests that wait for an origin connection are scheduled round-robin by client.


def send_request(
    edge: Edge, target: bytes, *lines: bytes, address: str = "127.0.0.1"
) -> socket.socket:
    """Send a request without yielding to the loop, so that all wait for the next iteration."""
    client = socket.create_connection(("127.0.0.1", edge.service.port), source_address=(address, 0))
    head = (b"GET %b HTTP/1.1" % target, b"Host: site.test", *lines)
    client.sendall(b"\r\n".join(head) + b"\r\n\r\n")
    return client


def wait_for_requests(edge: Edge, count: int) -> None:
    end_s = time.monotonic() + DEADLINE_S
    while edge.service.stats()["requests_in_flight"] != count:
        assert time.monotonic() < end_s
        time.sleep(0.001)


@pytest.mark.slow
@pytest.mark.parametrize("is_behind_proxy", [False, True])
async def test_one_request_goes_ahead_of_the_hundredth_of_another_client(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until, is_behind_proxy: bool
) -> None:
    origin.gives(b"/page", b"here", b"Cache-Control: no-store")
    trusted = ("127.0.0.1",) if is_behind_proxy else ()
    async with start_edge(origin.url, trusted_proxies=trusted, connections_max=1) as edge:
        clients = []
        for number in range(CROWD_COUNT):
            # An IPv6 network counts as one client, however many addresses it uses.
            name = FORWARDED % (b"2001:db8:7:%x::1" % number)
            clients.append(send_request(edge, b"/page?%d" % number, name))
        wait_for_requests(edge, CROWD_COUNT)
        if is_behind_proxy:
            clients.append(send_request(edge, b"/page?other", FORWARDED % b"2001:db8:8::1"))
        else:
            clients.append(send_request(edge, b"/page?other", address="127.0.0.2"))
        wait_for_requests(edge, CROWD_COUNT + 1)
        await until(lambda: len(origin.requests) == CROWD_COUNT + 1)
        order = [request.target for request in origin.requests]
        assert order.index(b"/page?other") < CROWD_COUNT / 4
        for client in clients:
            client.close()


async def test_a_queued_request_whose_client_has_left_is_never_sent(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    all_left = asyncio.Event()

    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        await all_left.wait()
        await request.respond(b"here", b"Cache-Control: no-store")

    async with start_edge(origin.url, connections_max=1) as edge:
        first = asyncio.create_task(edge.get(b"/page?first"))
        await until(lambda: origin.requests)
        clients = [send_request(edge, b"/page?%d" % number) for number in range(CROWD_COUNT)]
        await until(lambda: edge.begun_count == CROWD_COUNT + 1)
        for client in clients:
            client.close()
        await until(lambda: edge.begun_count == 1)
        all_left.set()
        assert (await first).status == (await edge.get(b"/page?last")).status == 200
        assert [request.target for request in origin.requests] == [b"/page?first", b"/page?last"]


async def test_collapsed_requests_resume_in_turns(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    all_wait = asyncio.Event()

    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        await all_wait.wait()
        # Each follower now fetches for itself, so the origin sees the order in which they resume.
        await request.respond(b"here", b"Cache-Control: no-store")

    limits = EdgeLimits(collapse_wait_ms=60_000)
    async with start_edge(origin.url, limits=limits, connections_max=1) as edge:
        clients = [send_request(edge, b"/page") for _ in range(CROWD_COUNT)]
        await until(lambda: edge.begun_count == CROWD_COUNT)
        clients.append(send_request(edge, b"/page", address="127.0.0.2"))
        await until(lambda: edge.begun_count == CROWD_COUNT + 1)
        all_wait.set()
        await until(lambda: len(origin.requests) == CROWD_COUNT + 1)
        order = [request.get(b"x-forwarded-for") for request in origin.requests]
        assert order.index(b"127.0.0.2") < CROWD_COUNT / 2
        for client in clients:
            client.close()
