"""End-to-end overload protection, as seen by the operator and by browsers."""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from neuro.cluster.system.local_table import LocalTable
from neuro.overload.client_history import QueueCookies
from neuro.tls.session_tickets import TicketKeys
from tests.engine.overload.overloaded_edge import BROWSER, OverloadedSite
from tests.operations.web.browser import find_accessibility_violations, open_browser, open_page
from tests.support.edge import Client, Edge, poll_until
from tests.support.manual_clock import ManualClock
from tests.support.node_process import ServedNode, clean_environment, served
from tests.support.repository import ROOT
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin


def ctl(node: ServedNode, *args: str) -> str:
    command = [sys.executable, "-m", "neuro.cli.main", "ctl", *args, "--admin", str(node.admin)]
    ran = subprocess.run(
        command, capture_output=True, text=True, env=clean_environment(), check=True
    )
    return ran.stdout


async def flood(node: ServedNode, stack: contextlib.ExitStack) -> None:
    """Send requests until one gets the waiting page."""
    for index in range(10_000):
        client = Client(*await asyncio.open_connection(node.edge.host, node.edge.port))
        stack.callback(client.close)
        client.send(b"GET", b"/slow?%d" % index, BROWSER)
        if index % 20 == 19:
            await asyncio.sleep(0.3)
            if node.get_json("/api/v1/overload")[1]["origins"][0]["counts"]["waiting_page"]:
                return


@pytest.fixture
def node(origin: ScriptedOrigin, tmp_path: Path) -> Iterator[ServedNode]:
    """Yield a node whose origin has one worker and used to be 10 times as fast."""
    worker = asyncio.Lock()

    @origin.on(b"/slow")
    async def work(request: OriginRequest) -> None:
        async with worker:
            await asyncio.sleep(0.1)
        await request.respond(b"page")

    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "baseline-latency").write_text(json.dumps({origin.url: [0.01, 0, 0.01]}))
    with served(tmp_path, "--origin", origin.url, "--no-cluster") as running:
        yield running


async def test_node_that_starts_during_a_surge_detects_and_reports_it(
    origin: ScriptedOrigin, node: ServedNode
) -> None:
    with contextlib.ExitStack() as stack:
        await flood(node, stack)
    assert "overloaded since" in (said := ctl(node, "site", "overload"))
    assert "with the waiting page" in said
    assert (
        b'neurocache_origin_overloaded{origin="%b"} 1' % origin.url.encode()
        in (node.get("/metrics", admin=True)[2])
    )
    assert any("origin overloaded" in line["event"] for line in node.log())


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
            clients[-1].send(b"GET", b"/%d" % index, BROWSER)
        await poll_until(lambda: all(origin.counts[b"/%d" % each] for each in range(count)))
        node.process.send_signal(signal.SIGSTOP)
        stack.callback(node.process.send_signal, signal.SIGCONT)
        await asyncio.sleep(0.05)  # The origin's latency.
        is_stopped.set()
        await poll_until(lambda: len(responded_s) >= count)
        await asyncio.sleep(0.8)
        node.process.send_signal(signal.SIGCONT)
        assert {(await client.read()).status for client in clients} == {200}

        def read_state() -> Any:
            return node.get_json("/api/v1/overload")[1]["origins"][0]

        await poll_until(lambda: read_state()["latency_s"] is not None)
        measured_s = max(read_state()[name] for name in ("latency_s", "page_baseline_s"))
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


@pytest.mark.needs("chromium")
async def test_dashboard_shows_a_surge(node: ServedNode) -> None:
    async with open_browser() as browser:
        page = await open_page(browser, f"http://{node.admin}/", width=390)
        with contextlib.ExitStack() as stack:
            await flood(node, stack)
        await page.get_by_text("is overloaded:").wait_for()
        await page.goto(f"http://{node.admin}/#/traffic")
        panel = page.get_by_role("region", name="Overload protection for 127.0.0.1")
        await panel.get_by_text("got the waiting page").wait_for()
        assert not await find_accessibility_violations(page)


@pytest.mark.slow
@pytest.mark.needs("chromium")
async def test_browser_retries_with_queue_and_js_cookies(site: OverloadedSite) -> None:
    async with open_browser() as browser:
        page = await browser.new_page()
        await site.fill()  # Not earlier, because held requests time out on the real clock.
        # With a fragment, the browser must reload and not merely scroll.
        url = f"http://127.0.0.1:{site.edge.service.port}/page#part"
        opening = asyncio.create_task(page.goto(url))
        await poll_until(lambda: site.controller.limiter.waiting_count == 1)
        site.clock.pass_s(1)
        await poll_until(lambda: site.controller.counts.waiting_page == 1)
        site.clock.pass_s(3)
        await opening
        await poll_until(lambda: site.controller.limiter.waiting_count == 1)
        (claim,) = [
            each.holder.admission for queue in site.controller._queues for each in queue._waiters()
        ]
        assert claim is not None
        assert claim.priority is not None
        assert claim.priority.reason == "retried and passed the JavaScript check"
        site.held[0].set()
        await poll_until(lambda: site.origin.counts[b"/page"] == 1)


async def test_nodes_sharing_secrets_accept_each_others_queue_cookies(
    tmp_path: Path, edge: Edge
) -> None:
    table, nodes = (
        LocalTable(tmp_path),
        [QueueCookies(ManualClock()), QueueCookies(ManualClock())],
    )
    rotators = [TicketKeys(table, edge.service.engine, node.set_keys) for node in nodes]
    assert nodes[1].find_age_s(nodes[0].make()) is None
    stack = contextlib.AsyncExitStack()
    for rotator in rotators:
        await stack.enter_async_context(rotator.rotate())
    await poll_until(lambda: nodes[1].find_age_s(nodes[0].make()) == 0)
    await stack.aclose()


@pytest.mark.root
@pytest.mark.needs("ip")
def test_search_engine_is_verified_by_dns(tmp_path: Path) -> None:
    """Runs in its own network namespace, where the system resolver uses the test's DNS server."""
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    script = (
        f"ip link set lo up && mount --bind {tmp_path}/resolv.conf /etc/resolv.conf && "
        f"{sys.executable} -m tests.engine.overload.name_server {tmp_path}"
    )
    command = ["unshare", "--net", "--mount", "sh", "-c", script]
    ran = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=200, check=False
    )
    assert ran.stdout.splitlines() == [
        "66.249.66.1 priority class returning (verified search engine bot)",
        "192.0.2.2 priority class non-browser (new client)",
        "192.0.2.3 priority class non-browser (new client)",
        "192.0.2.4 priority class non-browser (new client)",
        "192.0.2.5 priority class non-browser (new client)",
        "asked again: 0",
    ], ran.stderr
