"""Tests of origin pools over real sockets: failover, tiers, breakers, retries, health checks."""

from __future__ import annotations

import asyncio
import ctypes
import socket
import struct
from dataclasses import replace
from typing import Any

import pytest
import pytest_asyncio

from neuro import native
from neuro.config.sites.origins import BreakerConfig, HealthConfig, RetryConfig
from neuro.config.sites.site_value_types import StatusRange
from neuro.engine.abi_constants import AttemptOutcome, Health
from neuro.engine.settings import (
    OriginMember,
    OriginSettings,
    OriginsSettings,
    UpstreamTimeouts,
)
from neuro.errors import (
    UpstreamClosed,
    UpstreamConnectError,
    UpstreamOpen,
    UpstreamTimeout,
)
from neuro.upstream.health_check import HealthState
from neuro.upstream.origin_set import OriginSet
from neuro.upstream.request import UpstreamRequest
from tests.manual_clock import ManualClock
from tests.upstream.conftest import ScriptedOrigin
from tests.upstream.upstream_fixtures import CALM, OK, get, get_exchanges, open_pool, read_counts

pytestmark = pytest.mark.usefixtures("engine")
UNREACHABLE = "http://127.0.0.1:1"


def say(text: bytes, status: bytes = b"200 OK") -> bytes:
    return b"HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s" % (status, len(text), text)


@pytest_asyncio.fixture
async def second() -> Any:
    server = ScriptedOrigin()
    await server.start()
    yield server
    await server.stop()


def make(*urls: str, clock: ManualClock | None = None, **options: Any) -> OriginSet:
    members = options.pop("members", None) or tuple(
        OriginMember(OriginSettings(url, timeouts=CALM)) for url in urls
    )
    pools = [open_pool(member.origin) for member in members]
    return OriginSet(
        OriginsSettings(members, **options), pools, get_exchanges(), clock=clock or ManualClock()
    )


async def send(origins: OriginSet, request: UpstreamRequest | None = None) -> tuple[int, bytes]:
    response = await origins.fetch(request or get())
    body = b""
    while data := await response.read():
        body += data
    return response.head.status, body


async def test_refused_connection_is_retried_then_reported() -> None:
    origins = make(UNREACHABLE)
    with pytest.raises(UpstreamConnectError):
        await send(origins)
    assert origins.members[0].pool.read_stats()["retries"] == 2


async def test_retries_are_bounded(origin: Any) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)

    origin.scripts.append(script)
    with pytest.raises(UpstreamClosed):
        await send(make(origin.url, retry=RetryConfig(attempts_max=2)))
    assert origin.connection_count == 3


async def test_a_dead_origin_is_hidden_and_then_left_out(origin: Any) -> None:
    origin.says(*[OK] * 10)
    origins = make(UNREACHABLE, origin.url, breaker=BreakerConfig(failures=2, open_ms=1_000))
    for _ in range(8):
        assert await send(origins) == (200, b"hello")
    dead, alive = (member.pool.read_stats() for member in origins.members)
    assert dead["errors"] == {"upstream_unreachable": 2}
    assert (dead["breaker_opens"], alive["failovers"]) == (1, 2)
    assert [state for _, state, _ in origins.states()] == ["open", "up"]


async def test_each_origin_gets_its_own_host_unless_the_site_keeps_it(
    origin: Any, second: Any
) -> None:
    origin.says(OK)
    second.says(OK)
    members = (
        OriginMember(OriginSettings(origin.url, host_header="own.test", timeouts=CALM)),
        OriginMember(OriginSettings(second.url, timeouts=CALM), keeps_host=True),
    )
    origins = make(members=members)
    for _ in range(2):
        await send(origins)
    assert b"Host: own.test\r\n" in origin.heads[0]
    assert b"Host: o\r\n" in second.heads[0]


async def test_backup_is_used_only_if_no_primary_is_available(origin: Any, second: Any) -> None:
    origin.says(*[say(b"first")] * 4)
    second.says(*[say(b"backup")] * 4)
    members = (
        OriginMember(OriginSettings(origin.url, timeouts=CALM), tier=1),
        OriginMember(OriginSettings(second.url, timeouts=CALM), weight=100, tier=2),
    )
    origins = make(members=members)
    assert [await send(origins) for _ in range(3)] == [(200, b"first")] * 3
    origins.native.set_health(0, Health.DOWN, 0)
    assert await send(origins) == (200, b"backup")


async def test_avoided_origin_is_used_only_as_a_last_resort(origin: Any, second: Any) -> None:
    origin.says(*[OK] * 4)
    second.says(*[say(b"second")] * 4)
    origins = make(origin.url, second.url)
    assert origins.urls == {origin.url, second.url}
    for avoided, body in ((origin.url, b"second"), (second.url, b"hello")) * 2:
        request = get()
        request.avoids = frozenset((avoided,))
        assert await send(origins, request) == (200, body)
    dead = make(UNREACHABLE, second.url)
    request = get()
    request.avoids = frozenset((second.url,))
    assert await send(dead, request) == (200, b"second")


async def test_health_checks_are_ignored_if_all_origins_are_down(origin: Any) -> None:
    origin.says(OK)
    origins = make(origin.url)
    origins.native.set_health(0, Health.DOWN, 0)
    assert await send(origins) == (200, b"hello")


async def test_configured_statuses_are_failures_and_the_last_response_stands(
    origin: Any, second: Any
) -> None:
    origin.says(*[say(b"busy", b"503 Busy")] * 5)
    second.says(say(b"fine"), say(b"busy too", b"503 Busy"))
    origins = make(
        origin.url, second.url, retry=RetryConfig(statuses=(StatusRange(502, 504),), attempts_max=1)
    )
    assert await send(origins) == (200, b"fine")
    status, _ = await send(origins)
    assert status == 503


async def test_a_post_is_sent_once_whatever_the_response(origin: Any, second: Any) -> None:
    origin.says(say(b"busy", b"503 Busy"))
    origins = make(origin.url, second.url, retry=RetryConfig(statuses=(StatusRange(503, 503),)))
    assert await send(origins, UpstreamRequest(b"POST", b"/", [(b"Host", b"o")])) == (503, b"busy")
    assert second.connection_count == 0


async def test_a_shield_that_saw_a_loop_gives_way_to_the_origin(origin: Any, second: Any) -> None:
    origin.says(*[say(b"loop", b"508 Loop Detected")] * 2)
    second.says(say(b"origin"))
    members = (
        OriginMember(OriginSettings(origin.url, timeouts=CALM), is_shield=True, keeps_host=True),
        OriginMember(
            OriginSettings(second.url, timeouts=replace(CALM, first_byte_ms=1_000)), tier=1
        ),
    )
    origins = make(members=members, retry=RetryConfig(attempts_max=0))
    assert await send(origins) == (200, b"origin")
    posted = UpstreamRequest(b"POST", b"/", [(b"Host", b"o")], has_passed_nodes=True)
    second.says(say(b"posted"))
    # Its only connection stays silent, which shows that it got the request.
    with pytest.raises(UpstreamTimeout):
        await send(origins, posted)
    assert len(origin.heads) == 1


async def test_open_breakers_fail_fast_and_recover_by_one_trial(origin: Any) -> None:
    clock = ManualClock()
    origin.says(say(b"x", b"500 Oops"), OK)
    origins = make(
        origin.url,
        clock=clock,
        breaker=BreakerConfig(failures=1, open_ms=500),
        retry=RetryConfig(statuses=(StatusRange(500, 500),), attempts_max=0),
    )
    assert await send(origins) == (500, b"x")
    with pytest.raises(UpstreamOpen):
        await send(origins)
    assert len(origin.heads) == 1
    clock.advance_ms(500)
    assert await send(origins) == (200, b"hello")
    assert [state for _, state, _ in origins.states()] == ["up"]


async def test_retries_end_with_the_budget() -> None:
    origins = make(UNREACHABLE, retry=RetryConfig(attempts_max=10), retry_budget_percent=10)
    for _ in range(3):
        with pytest.raises(UpstreamConnectError):
            await send(origins)
    retries, refused = read_counts(origins.members[0].pool, "retries", "retries_refused")
    assert retries == 10
    assert refused >= 2


async def test_consecutive_health_checks_change_the_state() -> None:
    probes = HealthState(failures=2, successes=2)
    changes = [
        probes.record(is_ok=ok) for ok in (False, True, False, False, True, False, True, True)
    ]
    assert changes == [False, False, False, True, False, False, False, True]
    assert probes.is_up


async def test_probes_take_an_origin_out_and_bring_it_back(origin: Any, second: Any) -> None:
    origin.says(*[say(b"", b"500 Sick")] * 2, *[say(b"")] * 50, *[OK] * 5)
    second.says(*[say(b"")] * 200)
    health = HealthConfig(path="/up", interval_ms=20)
    origins = make(origin.url, second.url, health=health, probe_failures=2, probe_successes=3)
    tasks: list[Any] = []

    def spawn(work: Any) -> Any:
        tasks.append(asyncio.get_running_loop().create_task(work))
        return tasks[-1]

    origins.start_probes(spawn)
    async with asyncio.timeout(30):
        while origins.states()[0][1] == "up":
            await asyncio.sleep(0.001)
        while origins.states()[0][1] == "down":
            await asyncio.sleep(0.001)
    origins.stop_probes()
    await asyncio.wait(tasks)
    assert origin.heads[0].startswith(b"GET /up HTTP/1.1\r\n")
    stats = origins.members[0].pool.stats
    assert stats.probe_failures == 2
    assert stats.probes >= 5


async def test_the_whole_exchange_has_a_deadline_of_its_own(origin: Any) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n")
        while True:
            writer.write(b"x")
            await asyncio.sleep(0.05)

    origin.scripts.append(script)
    timeouts = UpstreamTimeouts(2_000, 2_000, 2_000, 5_000, total_ms=300)
    origins = make(members=(OriginMember(OriginSettings(origin.url, timeouts=timeouts)),))
    with pytest.raises(UpstreamTimeout) as caught:
        await send(origins)
    assert caught.value.phase == "total"


def with_backup(primary: str, backup: str, **timeouts: int) -> OriginSet:
    first = OriginMember(OriginSettings(primary, timeouts=replace(CALM, **timeouts)))
    members = (first, OriginMember(OriginSettings(backup, timeouts=CALM), tier=1))
    return make(members=members, retry_budget_percent=0)


async def test_failover_of_an_unsent_request_needs_no_retry_budget(origin: Any) -> None:
    origin.says(OK)
    assert await send(with_backup(UNREACHABLE, origin.url)) == (200, b"hello")


async def test_a_url_that_opens_all_breakers_does_not_close_the_site(
    origin: Any, second: Any
) -> None:
    for server in (origin, second):
        server.says(b"", close=True)
        server.says(OK, OK, OK)
    origins = make(UNREACHABLE, origin.url, second.url, breaker=BreakerConfig(failures=1))
    with pytest.raises(UpstreamClosed):
        await send(origins)
    assert {state for _, state, _ in origins.states()} == {"open"}
    assert [await send(origins) for _ in range(3)] == [(200, b"hello")] * 3
    assert origins.members[0].pool.stats.requests == 1


async def test_a_request_to_a_vanished_host_fails_over(origin: Any, second: Any) -> None:
    sockets = []

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        sockets.append(writer.get_extra_info("socket"))
        while await origin.read_head(reader):
            writer.write(OK)

    origin.scripts.append(script)
    second.says(say(b"backup"))
    origins = with_backup(origin.url, second.url, connect_ms=1_000)
    await asyncio.gather(send(origins), send(origins))
    so_attach_filter = 26
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))  # BPF: ret #0
    for each in sockets:
        each.setsockopt(
            socket.SOL_SOCKET, so_attach_filter, struct.pack("HP", 1, ctypes.addressof(drop_all))
        )
    assert await send(origins) == (200, b"backup")
    assert read_counts(origins.members[0].pool, "connections_open") == (0,)


async def test_trickling_headers_do_not_extend_the_first_byte_timeout(origin: Any) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await origin.read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nName: ")
        while not writer.is_closing():
            writer.write(b"x")
            await asyncio.sleep(0.01)

    origin.scripts.append(script)
    with pytest.raises(UpstreamTimeout, match="headers"):
        await asyncio.wait_for(send(with_backup(origin.url, UNREACHABLE, first_byte_ms=200)), 20)


async def test_an_adopted_attempt_keeps_the_tried_origins_and_the_retry_count() -> None:
    origins = make(*[UNREACHABLE] * 3, retry=RetryConfig(attempts_max=2))
    with native.Attempts(origins.native) as attempts:
        attempts.adopt(1, tried=0b001, retry_count=1, elapsed_ms=0, now_ms=0)
        assert [attempts.finish(AttemptOutcome.CONNECT_FAILED, 0, 0) for _ in range(2)] == [2, None]
