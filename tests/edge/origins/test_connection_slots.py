"""The engine and the fair queue share an origin's connection limit, and never lose a slot."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import threading
from pathlib import Path

import pytest

from tests.support.crowded_site import open_crowded_site
from tests.support.edge import Edge, poll_until, run_edge
from tests.support.node_process import wait_until
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

LIMIT = 4
NO_STORE = b"Cache-Control: no-store"


def are_all_slots_free(edge: Edge) -> bool:
    (pool,) = edge.service._pools.values()
    pool.slots.synchronize()
    queue, claims = pool.slots.queue, edge.service._slot_queries._tasks
    return (queue.limit, queue.count, queue.waiting_count, claims) == (LIMIT, 0, 0, {})


async def test_requests_below_the_limit_do_not_use_the_queue(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    async with open_crowded_site(origin, tmp_path) as site:
        await site.hold(20)
        assert not site.edge.service._slot_queries._tasks


@pytest.mark.slow
async def test_only_the_connection_limit_applies_while_python_is_stalled() -> None:
    may_respond, workers = threading.Event(), threading.Semaphore(LIMIT)

    def respond(request: RecordedRequest) -> None:
        if has_worker := workers.acquire(blocking=False):
            may_respond.wait(60)
            workers.release()
        request.send(build_response(b"", NO_STORE, status=b"200 OK" if has_worker else b"429 No"))

    def request_without_yielding(port: int) -> list[bytes]:
        with contextlib.ExitStack() as stack:
            clients = [
                stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=60))
                for _ in range(3 * LIMIT)
            ]
            for index, client in enumerate(clients):
                client.sendall(b"GET /%d HTTP/1.1\r\nHost: site.test\r\n\r\n" % index)
            wait_until(lambda: len(origin.requests) > LIMIT, "all connections in use")
            may_respond.set()
            return [client.recv(12) for client in clients]

    with RecordingOrigin() as origin:
        async with run_edge(origin.url, connections_max=LIMIT) as edge:
            await edge.get(b"/open-the-site")
            origin.default = respond
            assert set(request_without_yielding(edge.service.port)) == {b"HTTP/1.1 200"}
            edge.count("requests_in_flight")  # Reads the backlog of messages.
            await poll_until(lambda: are_all_slots_free(edge))


async def test_disconnects_and_origin_failures_leak_no_slot(origin: ScriptedOrigin) -> None:
    generator = random.Random(1)

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await asyncio.sleep(generator.random() / 200)
        if generator.random() < 0.2:
            await request.send(b"invalid\r\n\r\n")
        else:
            await request.respond(b"body", NO_STORE)

    async def visit(edge: Edge) -> None:
        for _ in range(10):
            client = await edge.connect()
            client.send(generator.choice((b"GET", b"POST")), b"/?%d" % generator.randrange(50))
            if generator.random() < 0.5:
                await client.read_head()
            await asyncio.sleep(generator.random() / 100)
            client.close()

    async with run_edge(origin.url, connections_max=LIMIT) as edge:
        await asyncio.gather(*(visit(edge) for _ in range(20)))
        await poll_until(lambda: are_all_slots_free(edge))
