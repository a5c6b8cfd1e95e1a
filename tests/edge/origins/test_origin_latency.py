"""The measured time to first byte excludes the time in which the node does not run."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.edge import Client, poll_until
from tests.support.node_process import ServedNode, served
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin


@pytest.fixture
def node(origin: ScriptedOrigin, tmp_path: Path) -> Iterator[ServedNode]:
    @origin.on(b"/slow")
    async def work(request: OriginRequest) -> None:
        await asyncio.sleep(0.1)
        await request.respond(b"page")

    with served(tmp_path, "--origin", origin.url, "--no-cluster") as running:
        yield running


@pytest.mark.slow
@pytest.mark.parametrize("connections_max", [8_192, 32], ids=["direct slots", "queued slots"])
async def test_time_in_which_the_node_does_not_run_is_not_origin_latency(
    origin: ScriptedOrigin, tmp_path: Path, connections_max: int
) -> None:
    is_stopped, responded_s = asyncio.Event(), list[float]()

    async def respond_while_stopped(request: OriginRequest) -> None:
        await is_stopped.wait()
        await request.respond(b"page")
        responded_s.append(time.monotonic())

    origin.default, count = respond_while_stopped, 32
    options = ["--no-cluster", "--set", f"origin.connections_max={connections_max}"]
    with contextlib.ExitStack() as stack:
        node = stack.enter_context(served(tmp_path, "--origin", origin.url, *options))
        began_s, clients = time.monotonic(), []
        for index in range(count):
            source = (f"127.0.{index}.1", 0)  # One client would not get all connections.
            streams = asyncio.open_connection(node.edge.host, node.edge.port, local_addr=source)
            clients.append(Client(*await streams))
            stack.callback(clients[-1].close)
            clients[-1].send(b"GET", b"/%d" % index)
        await poll_until(lambda: all(origin.counts[b"/%d" % each] for each in range(count)))
        node.process.send_signal(signal.SIGSTOP)
        stack.callback(node.process.send_signal, signal.SIGCONT)
        await asyncio.sleep(0.05)  # The origin's latency.
        is_stopped.set()
        await poll_until(lambda: len(responded_s) >= count)
        await asyncio.sleep(0.8)
        node.process.send_signal(signal.SIGCONT)
        assert {(await client.read()).status for client in clients} == {200}
        (state,) = node.get_json("/api/v1/status")[1]["origins"]
        measured_s = state["first_byte_mean_s"]
        assert measured_s < responded_s[-1] - began_s + 0.3


@pytest.mark.slow
async def test_a_stall_before_the_response_arrives_is_not_origin_latency(
    origin: ScriptedOrigin, node: ServedNode
) -> None:
    stall_s, worker = 1.0, Path(f"/proc/{node.process.worker_pid}/task")

    def is_stopped() -> bool:
        return all("\nState:\tT" in file.read_text() for file in worker.glob("*/status"))

    @origin.on(b"/stalled")
    async def respond_after_a_stall(request: OriginRequest) -> None:
        node.process.send_signal(signal.SIGSTOP)
        await poll_until(is_stopped)
        await asyncio.sleep(stall_s)
        node.process.send_signal(signal.SIGCONT)
        await request.respond(b"page")

    began_s = time.monotonic()
    for path in ("/slow", "/stalled"):
        assert (await asyncio.to_thread(node.get, path))[0] == 200
    running_s = time.monotonic() - began_s - stall_s
    metrics = node.get("/metrics", admin=True)[2].splitlines()
    (line,) = (each for each in metrics if b"origin_first_byte_seconds_sum" in each)
    assert float(line.split()[-1]) <= 2 * running_s  # The first sample replaces the second.
