"""Batches on the event loop end by CPU time, whatever their items cost.

The thread's clock is replaced by one that advances only with the items, each of which takes a whole
time slice. `make bench NAME=event-loop` measures real floods.
"""

from __future__ import annotations

import asyncio
import socket
import time
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from neuro.engine.event_dispatcher import POLL_COUNT
from neuro.features.learning.pipeline import STEP_RECORDS
from neuro.server.admin import server
from neuro.server.admin.lazy_app import LazyApp
from tests.support.admin_node import run_admin
from tests.support.edge import Edge, poll_until, run_edge
from tests.support.loop_meter import Meter
from tests.support.prefetch import AGENT, GENEROUS
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_toml import read_site

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

COUNT = 100


@pytest.fixture
def meter(monkeypatch: pytest.MonkeyPatch) -> Meter:
    return Meter(monkeypatch)


@pytest.fixture
async def edge(origin: ScriptedOrigin) -> AsyncIterator[Edge]:
    """An edge with cached pages that only a bot has requested."""
    origin.gives(b"/page", b"", b"Content-Type: text/html", b"Cache-Control: max-age=600")
    rules = read_site("predictive_delivery = true")
    async with run_edge(origin.url, prediction=GENEROUS, rules=rules) as running:
        for number in range(COUNT):
            await running.get(b"/page?%d" % number)
        yield running


def send_while_blocking(port: int, target: bytes, *lines: bytes, waits: bool = True) -> Any:
    """Send requests from many clients without running the loop, so that their work piles up."""
    connections = []
    for number in range(COUNT):
        source = f"127.0.1.{number + 1}", 0
        connections.append(each := socket.create_connection(("127.0.0.1", port), 60, source))
        head = b"GET %b HTTP/1.1" % (target % number), b"Host: site.test", *lines
        each.sendall(b"\r\n".join((*head, b"", b"")))
        if waits:
            assert each.recv(1)
    return connections


@pytest.mark.slow
async def test_burst_of_hits_is_learned_in_slices(edge: Edge, meter: Meter) -> None:
    meter.watch(edge.prediction.predictor.objects, "read")
    for connection in send_while_blocking(edge.service.port, b"/page?%d", AGENT):
        connection.close()
    assert await meter.find_longest_run(COUNT) <= STEP_RECORDS


@pytest.mark.slow
async def test_objects_are_examined_for_refresh_in_slices(edge: Edge, meter: Meter) -> None:
    refresh_ahead = edge.prediction.expiring.policy
    for connection in send_while_blocking(edge.service.port, b"/page?%d", AGENT):
        connection.close()
    await poll_until(lambda: len(refresh_ahead) == COUNT)
    meter.watch(refresh_ahead, "examine_next")
    edge.prediction.scheduler._clock = edge.prediction._clock = SimpleNamespace(
        wall_ms=lambda: 1_000 * (time.time() + 3_600)
    )
    edge.service.access.wake()
    assert await meter.find_longest_run(COUNT) == 1


@pytest.mark.parametrize(("name", "run_max"), [("serve", POLL_COUNT), ("_admit", 1), ("_send", 1)])
@pytest.mark.slow
async def test_queries_for_rules_are_served_in_slices(
    edge: Edge, meter: Meter, name: str, run_max: int
) -> None:
    queries = edge.service.queries
    if name == "serve":
        meter.watch(queries, "dispatch")
    else:
        meter.watch(edge.prediction.speculation, name)
    target = b"/.well-known/neurocache/next/%%2Fpage%%3F%d"
    connections = send_while_blocking(edge.service.port, target, AGENT, waits=False)
    try:
        assert await meter.find_longest_run(COUNT) <= run_max
    finally:
        for connection in connections:
            connection.close()


@pytest.mark.slow
async def test_admin_port_starts_one_request_per_iteration(tmp_path: Path, meter: Meter) -> None:
    async with run_admin(tmp_path) as admin:
        streams = [await asyncio.open_connection("127.0.0.1", admin.port) for _ in range(10)]
        meter.watch(LazyApp, "_monitor")
        for _, writer in streams:
            writer.write(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n" * (COUNT // 10))
        assert await meter.find_longest_run(COUNT) == 1
        for _, writer in streams:
            writer.close()


@pytest.mark.slow
async def test_admin_port_parses_tiny_chunks_in_slices(tmp_path: Path, meter: Meter) -> None:
    async with run_admin(tmp_path) as admin:
        meter.watch(server._Protocol, "parse_piece")
        reader, writer = await asyncio.open_connection("127.0.0.1", admin.port)
        writer.write(b"GET /healthz HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
        writer.write(b"1\r\na\r\n" * 20_000 + b"0\r\n\r\n")
        writer.write(b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        assert (await reader.read()).count(b"HTTP/1.1 ") == 2
        writer.close()
        assert await meter.find_longest_run(COUNT) <= 2  # The first piece of a read does not wait.
