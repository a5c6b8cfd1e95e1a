"""Tests of origin pools over real sockets: failover, tiers, breakers, retries, health checks."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import socket
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest
import pytest_asyncio

from neuro.abi.constants import Health
from neuro.config.sites.origins import BreakerConfig, HealthConfig, RetryConfig
from neuro.config.sites.site_value_types import StatusRange
from neuro.edge.origins.health_check import HealthState
from neuro.engine.settings import OriginMember, OriginSettings, OriginsSettings
from tests.edge.origins.upstream_fixtures import OK
from tests.support.edge import CALM, Edge, poll_until, run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

if TYPE_CHECKING:
    from neuro.telemetry.schemas.counters import PoolStats

HOUR_MS = 3_600_000
UNREACHABLE = "http://127.0.0.1:1"


def say(text: bytes, status: bytes = b"200 OK") -> bytes:
    return b"HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s" % (status, len(text), text)


@pytest_asyncio.fixture
async def second() -> AsyncIterator[ScriptedOrigin]:
    server = ScriptedOrigin()
    await server.start()
    yield server
    await server.stop()


class Site:
    """A running node with one set of origins."""

    def __init__(self, edge: Edge) -> None:
        self.edge = edge
        (self.origins,) = edge.service._origins.values()

    async def send(self, method: bytes = b"GET", *lines: bytes) -> tuple[int, bytes]:
        """Return the status, and the body or else the error type of Proxy-Status."""
        reply = await self.edge.request(method, b"/", *lines)
        error = reply.get(b"proxy-status")
        return reply.status, error.partition(b"error=")[2] if error else reply.body

    def stats(self, index: int = 0) -> PoolStats:
        self.edge.count("requests")  # Processes the engine's pending reports.
        return self.origins.members[index].pool.read_stats()

    def states(self) -> list[str]:
        self.edge.service.wait_for_engine()
        return [state for _, state, _ in self.origins.states()]


StartSite = Callable[..., Awaitable[Site]]


@pytest_asyncio.fixture
async def start(origin: ScriptedOrigin, second: ScriptedOrigin) -> AsyncIterator[StartSite]:
    async def start_site(*urls: str, members: Any = None, **options: Any) -> Site:
        members = members or tuple(OriginMember(OriginSettings(url, timeouts=CALM)) for url in urls)
        node = run_edge(UNREACHABLE, origins=OriginsSettings(members, **options))
        return Site(await stack.enter_async_context(node))

    async with contextlib.AsyncExitStack() as stack:
        yield start_site


async def test_refused_connection_is_retried_then_reported(start: StartSite) -> None:
    site = await start(UNREACHABLE)
    assert await site.send() == (502, b"connection_refused")
    assert site.stats()["retries"] == 2


async def test_retries_are_bounded(start: StartSite, origin: ScriptedOrigin) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)

    origin.scripts.append(script)
    site = await start(origin.url, retry=RetryConfig(attempts_max=2))
    assert await site.send() == (502, b"connection_terminated")
    assert origin.connection_count == 3


async def test_a_dead_origin_is_hidden_and_then_left_out(
    start: StartSite, origin: ScriptedOrigin
) -> None:
    origin.says(*[OK] * 10)
    site = await start(UNREACHABLE, origin.url, breaker=BreakerConfig(failures=2, open_ms=HOUR_MS))
    for _ in range(8):
        assert await site.send() == (200, b"hello")
    dead, alive = site.stats(0), site.stats(1)
    assert dead["errors"] == {"upstream_unreachable": 2}
    assert (dead["breaker_opens"], alive["failovers"]) == (1, 2)
    assert site.states() == ["open", "up"]


async def test_each_origin_gets_its_own_host_unless_the_site_keeps_it(
    start: StartSite, origin: ScriptedOrigin, second: ScriptedOrigin
) -> None:
    origin.says(OK)
    second.says(OK)
    members = (
        OriginMember(OriginSettings(origin.url, host_header="own.test", timeouts=CALM)),
        OriginMember(OriginSettings(second.url, timeouts=CALM), keeps_host=True),
    )
    site = await start(members=members)
    for _ in range(2):
        await site.send()
    assert b"Host: own.test\r\n" in origin.heads[0]
    assert b"Host: site.test\r\n" in second.heads[0]


async def test_backup_is_used_only_if_no_primary_is_available(
    start: StartSite, origin: ScriptedOrigin, second: ScriptedOrigin
) -> None:
    origin.says(*[say(b"first")] * 4)
    second.says(*[say(b"backup")] * 4)
    members = (
        OriginMember(OriginSettings(origin.url, timeouts=CALM), tier=1),
        OriginMember(OriginSettings(second.url, timeouts=CALM), weight=100, tier=2),
    )
    site = await start(members=members)
    assert [await site.send() for _ in range(3)] == [(200, b"first")] * 3
    site.origins.native.set_health(0, Health.DOWN, 0)
    assert await site.send() == (200, b"backup")


async def test_health_checks_are_ignored_if_all_origins_are_down(
    start: StartSite, origin: ScriptedOrigin
) -> None:
    origin.says(OK)
    site = await start(origin.url)
    site.origins.native.set_health(0, Health.DOWN, 0)
    assert await site.send() == (200, b"hello")


async def test_configured_statuses_are_failures_and_the_last_response_stands(
    start: StartSite, origin: ScriptedOrigin, second: ScriptedOrigin
) -> None:
    origin.says(*[say(b"busy", b"503 Busy")] * 5)
    second.says(say(b"fine"), say(b"busy too", b"503 Busy"))
    site = await start(
        origin.url, second.url, retry=RetryConfig(statuses=(StatusRange(502, 504),), attempts_max=1)
    )
    assert await site.send() == (200, b"fine")
    status, _ = await site.send()
    assert status == 503


async def test_a_post_is_sent_once_whatever_the_response(
    start: StartSite, origin: ScriptedOrigin, second: ScriptedOrigin
) -> None:
    origin.says(say(b"busy", b"503 Busy"))
    site = await start(origin.url, second.url, retry=RetryConfig(statuses=(StatusRange(503, 503),)))
    assert await site.send(b"POST") == (503, b"busy")
    assert second.connection_count == 0


async def test_a_shield_that_saw_a_loop_gives_way_to_the_origin(
    start: StartSite, origin: ScriptedOrigin, second: ScriptedOrigin
) -> None:
    origin.says(*[say(b"loop", b"508 Loop Detected")] * 2)
    second.gives(b"/", b"origin")
    members = (
        OriginMember(OriginSettings(origin.url, timeouts=CALM), is_shield=True, keeps_host=True),
        OriginMember(OriginSettings(second.url, timeouts=CALM), tier=1),
    )
    site = await start(members=members, retry=RetryConfig(attempts_max=0))
    assert await site.send() == (200, b"origin")
    # A POST cannot be sent again, so it skips a shield that may reject it.
    passes = b", ".join([b"neurocache-abc"] * 4)
    assert await site.send(b"POST", b"CDN-Loop: " + passes) == (200, b"origin")
    assert len(origin.heads) == 1


@pytest.mark.parametrize("open_ms", [HOUR_MS, 50])
async def test_open_breakers_fail_fast_and_recover_by_one_trial(
    start: StartSite, origin: ScriptedOrigin, open_ms: int
) -> None:
    origin.says(say(b"x", b"500 Oops"), OK)
    site = await start(
        origin.url,
        breaker=BreakerConfig(failures=1, open_ms=open_ms),
        retry=RetryConfig(statuses=(StatusRange(500, 500),), attempts_max=0),
    )
    assert await site.send() == (500, b"x")
    if open_ms == HOUR_MS:
        assert await site.send() == (503, b"destination_unavailable")
        assert len(origin.heads) == 1
    else:
        await poll_until(lambda: site.states() == ["half-open"])
        assert await site.send() == (200, b"hello")
        assert site.states() == ["up"]


async def test_retries_end_with_the_budget(start: StartSite) -> None:
    site = await start(UNREACHABLE, retry=RetryConfig(attempts_max=10), retry_budget_percent=10)
    began_s = time.monotonic()
    for _ in range(3):
        assert await site.send() == (502, b"connection_refused")
    # The budget also grows by one retry per second.
    assert 10 <= site.stats()["retries"] <= 10.3 + time.monotonic() - began_s
    assert site.stats()["retries_refused"] >= 2


async def test_consecutive_health_checks_change_the_state() -> None:
    probes = HealthState(failures=2, successes=2)
    changes = [
        probes.record(is_ok=ok) for ok in (False, True, False, False, True, False, True, True)
    ]
    assert changes == [False, False, False, True, False, False, False, True]
    assert probes.is_up


async def test_probes_take_an_origin_out_and_bring_it_back(
    start: StartSite, origin: ScriptedOrigin, second: ScriptedOrigin
) -> None:
    origin.says(*[say(b"", b"500 Sick")] * 2, *[say(b"")] * 50, *[OK] * 5)
    second.says(*[say(b"")] * 200)
    health = HealthConfig(path="/up", interval_ms=20)
    site = await start(origin.url, second.url, health=health, probe_failures=2, probe_successes=3)
    async with asyncio.timeout(30):
        while site.states()[0] == "up":
            await asyncio.sleep(0.001)
        while site.states()[0] == "down":
            await asyncio.sleep(0.001)
    assert origin.heads[0].startswith(b"GET /up HTTP/1.1\r\n")
    stats = site.origins.members[0].pool.stats
    assert stats.probe_failures == 2
    assert stats.probes >= 5


@pytest.mark.slow
async def test_the_whole_exchange_has_a_deadline_of_its_own(
    start: StartSite, origin: ScriptedOrigin
) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n")
        while not writer.is_closing():
            writer.write(b"x")
            await asyncio.sleep(0.05)

    origin.scripts.append(script)
    timeouts = replace(CALM, total_ms=2_500)  # The response must start within this time.
    site = await start(members=(OriginMember(OriginSettings(origin.url, timeouts=timeouts)),))
    await site.edge.assert_cut(b"/")


def with_backup(primary: str, backup: str, **timeouts: int) -> dict[str, Any]:
    first = OriginMember(OriginSettings(primary, timeouts=replace(CALM, **timeouts)))
    members = (first, OriginMember(OriginSettings(backup, timeouts=CALM), tier=1))
    return {"members": members, "retry_budget_percent": 0}


async def test_failover_of_an_unsent_request_needs_no_retry_budget(
    start: StartSite, origin: ScriptedOrigin
) -> None:
    origin.says(OK)
    site = await start(**with_backup(UNREACHABLE, origin.url))
    assert await site.send() == (200, b"hello")


async def test_a_url_that_opens_all_breakers_does_not_close_the_site(
    start: StartSite, origin: ScriptedOrigin, second: ScriptedOrigin
) -> None:
    for server in (origin, second):
        server.says(b"", close=True)
        server.says(OK, OK, OK)
    site = await start(
        UNREACHABLE, origin.url, second.url, breaker=BreakerConfig(failures=1, open_ms=HOUR_MS)
    )
    assert await site.send() == (502, b"connection_terminated")
    assert set(site.states()) == {"open"}
    assert [await site.send() for _ in range(3)] == [(200, b"hello")] * 3
    assert site.stats()["requests"] == 1


@pytest.mark.root  # Recent kernels do not let other users attach a filter to a TCP socket.
async def test_a_request_to_a_vanished_host_fails_over(
    start: StartSite, origin: ScriptedOrigin, second: ScriptedOrigin
) -> None:
    sockets = []

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        sockets.append(writer.get_extra_info("socket"))
        while await origin.read_head(reader):
            writer.write(OK)

    origin.scripts.append(script)
    second.says(say(b"backup"))
    site = await start(**with_backup(origin.url, second.url, connect_ms=1_000))
    await asyncio.gather(site.edge.get(b"/1"), site.edge.get(b"/2"))
    so_attach_filter = 26
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))  # BPF: ret #0
    for each in sockets:
        each.setsockopt(
            socket.SOL_SOCKET, so_attach_filter, struct.pack("HP", 1, ctypes.addressof(drop_all))
        )
    assert await site.send() == (200, b"backup")
    assert site.stats()["connections_open"] == 0


async def test_trickling_headers_do_not_extend_the_first_byte_timeout(
    start: StartSite, origin: ScriptedOrigin
) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nName: ")
        while not writer.is_closing():
            writer.write(b"x")
            await asyncio.sleep(0.01)

    origin.scripts.append(script)
    site = await start(**with_backup(origin.url, UNREACHABLE, first_byte_ms=200))
    assert await site.send() == (504, b"http_response_timeout")


@pytest.mark.parametrize(("method", "status"), [(b"GET", 200), (b"POST", 504), (b"DELETE", 504)])
async def test_only_a_safe_request_fails_over_after_a_timeout(
    start: StartSite, origin: ScriptedOrigin, second: ScriptedOrigin, method: bytes, status: int
) -> None:
    origin.says()
    second.says(OK)
    members = (
        OriginMember(OriginSettings(origin.url, timeouts=replace(CALM, first_byte_ms=50))),
        OriginMember(OriginSettings(second.url, timeouts=CALM), tier=1),
    )
    site = await start(members=members)
    assert (await site.send(method))[0] == status


async def test_loop_of_a_cacheable_url_neither_waits_for_itself_nor_is_retried(
    start: StartSite, origin: ScriptedOrigin
) -> None:
    site = await start(origin.url, retry=RetryConfig(statuses=(StatusRange(500, 599),)))
    settings = site.edge.service.settings
    limits = replace(settings.limits, collapse_wait_ms=HOUR_MS)
    await site.edge.service.reload(replace(settings, limits=limits))

    @origin.on(b"/")
    async def relay(request: OriginRequest) -> None:
        status, _ = await site.send(b"GET", b"CDN-Loop: " + request.require(b"cdn-loop"))
        await request.respond(status=b"%d Relayed" % status)

    assert (await site.send())[0] == 508
    assert len(origin.requests) == 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "is_stored"),
    [
        (b"neurocache-1", True),
        (b"other, other, other; loops=3", True),
        (b"neurocache-1, neurocache-1", False),
        (b"neurocache-2, NEUROCACHE-2; a, neurocache-2", False),
        (b"x," * 63 + b"x", False),
        (b"x" + b";a" * 128, False),
        (b"x" * 8180, False),
    ],
    ids=["second", "foreign", "third", "peer", "members", "parameters", "bytes"],
)
async def test_response_near_a_loop_limit_is_not_stored(
    start: StartSite, origin: ScriptedOrigin, value: bytes, is_stored: bool
) -> None:
    origin.gives(b"/", b"page", b"Cache-Control: max-age=3600")
    site = await start(origin.url)
    assert await site.send(b"GET", b"CDN-Loop: " + value) == (200, b"page")
    assert await site.send() == (200, b"page")
    assert len(origin.requests) == (1 if is_stored else 2)


async def test_background_revalidation_has_no_loop_header_near_a_limit(
    start: StartSite, origin: ScriptedOrigin
) -> None:
    stale = b"Cache-Control: max-age=1, stale-while-revalidate=3600", b"Age: 5", b'ETag: "1"'
    origin.gives(b"/", b"page", *stale)
    site = await start(origin.url)
    await site.send()
    await site.send(b"GET", b"CDN-Loop: " + b"x," * 63 + b"x")
    await poll_until(lambda: len(origin.requests) == 2)
    assert origin.requests[1].get(b"cdn-loop") == b"neurocache-1"
