"""Under bursts, pauses and slow periods, a default node fails no request that nginx serves.

Each proxy has its own origin, and both get the same seeded traffic at the same time. No client
retries or gives up, so a slow host only makes the backlogs longer.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.crowded_site import BROWSER
from tests.support.edge import Client
from tests.support.nginx import run_nginx, wait_for
from tests.support.node_process import served
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.seeds import choose_seed

PROXY = """
daemon off; master_process off; pid {folder}/pid; error_log {folder}/error.log;
events {{ worker_connections 4096; }}
http {{
  access_log off; client_body_temp_path {folder}/body; proxy_temp_path {folder}/p;
  fastcgi_temp_path {folder}/f; uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;
  server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass ORIGIN; }} }}
}}
"""
WORKERS = 8
OFFICE = "127.1.0.1"
"""An address that many clients share."""


@dataclass(frozen=True)
class Period:
    """Some seconds of traffic, and what the origin does with the requests of that time."""

    seconds: float
    requests_per_s: float
    work_s: float = 0.05
    """How long a request occupies a worker."""
    delay_s: float = 0.0
    """How long it then waits for another service, without a worker."""
    is_paused: bool = False


@dataclass(frozen=True)
class Visit:
    at_s: float
    address: str
    method: bytes
    target: bytes


def draw_periods(rng: random.Random) -> list[Period]:
    calm = Period(2, 20)
    incidents = [
        Period(1, rng.uniform(120, 180), work_s=0.2),
        Period(rng.uniform(2, 3), 30, is_paused=True),
        Period(4, rng.uniform(30, 50), delay_s=rng.uniform(1, 2)),
    ]
    rng.shuffle(incidents)
    return [period for incident in incidents for period in (calm, incident)]


def draw_visits(rng: random.Random, period: Period) -> list[Visit]:
    visits, at_s = [], 0.0
    while (at_s := at_s + rng.expovariate(period.requests_per_s)) < period.seconds:
        own = f"127.{rng.randrange(2, 250)}.{rng.randrange(250)}.9"
        address = rng.choices([own, OFFICE], [4, 1])[0]
        method = rng.choices([b"GET", b"POST"], [9, 1])[0]
        personal = b"/page?token=%x" % rng.getrandbits(64)
        target = rng.choices([personal, b"/popular"], [9, 1])[0]
        visits.append(Visit(at_s, address, method, target))
    return visits


class Application:
    """An origin with a few workers, which behaves as the current period says."""

    def __init__(self) -> None:
        self.server = ScriptedOrigin(is_recording=False)
        self.server.default = self._respond
        self._period = Period(0, 0)
        self._workers = asyncio.Semaphore(WORKERS)
        self._is_running = asyncio.Event()

    def enter(self, period: Period) -> None:
        self._period = period
        if period.is_paused:
            self._is_running.clear()
        else:
            self._is_running.set()

    async def _respond(self, request: OriginRequest) -> None:
        period = self._period
        if request.method == b"POST":
            await request.read_body()
        await self._is_running.wait()
        async with self._workers:
            await asyncio.sleep(period.work_s)
        await asyncio.sleep(period.delay_s)
        await request.respond(request.target, b"Cache-Control: max-age=1")


async def is_served(port: int, visit: Visit) -> bool:
    await asyncio.sleep(visit.at_s)
    try:
        streams = await asyncio.open_connection("127.0.0.1", port, local_addr=(visit.address, 0))
        with contextlib.closing(Client(*streams)) as client:
            body = b"form" if visit.method == b"POST" else b""
            client.send(visit.method, visit.target, BROWSER, body)
            reply = await client.read()
    except ConnectionError, asyncio.IncompleteReadError:
        return False
    return (reply.status, reply.body) == (200, visit.target)


async def list_served(port: int, application: Application, seed: int) -> list[bool]:
    """Send the seed's traffic, and return for each request whether it was served."""
    rng = random.Random(seed)
    tasks: list[asyncio.Task[bool]] = []
    for period in draw_periods(rng):
        application.enter(period)
        tasks += [asyncio.create_task(is_served(port, each)) for each in draw_visits(rng, period)]
        await asyncio.sleep(period.seconds)
    application.enter(Period(0, 0))
    return await asyncio.gather(*tasks)


@pytest.mark.slow
@pytest.mark.needs("nginx")
async def test_default_node_fails_no_request_that_nginx_serves(tmp_path: Path) -> None:
    seed, ours, theirs = choose_seed(1), Application(), Application()
    async with contextlib.AsyncExitStack() as stack:
        for application in (ours, theirs):
            await application.server.start(backlog=1_024)
            stack.push_async_callback(application.server.stop)
        configuration = PROXY.replace("ORIGIN", theirs.server.url)
        nginx = stack.enter_context(run_nginx(tmp_path / "nginx", configuration))
        node = stack.enter_context(served(tmp_path, "--origin", ours.server.url, "--no-cluster"))
        await wait_for(nginx.port)
        by_node, by_nginx = await asyncio.gather(
            list_served(node.edge.port, ours, seed), list_served(nginx.port, theirs, seed)
        )
    assert sum(by_nginx) > len(by_nginx) / 2, "nginx is no reference if it fails most requests"
    pairs = enumerate(zip(by_node, by_nginx, strict=True))
    failed = [number for number, (node_did, nginx_did) in pairs if nginx_did and not node_did]
    assert not failed, f"seed {seed}"
