"""Tests of what clients receive while an origin hangs or Python's event loop is blocked."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import replace

import pytest

from neuro.config.sites.origins import HealthConfig, RetryConfig
from neuro.engine.settings import OriginMember, OriginSettings, OriginsSettings
from tests.support.edge import CALM, origin, run_edge
from tests.support.recording_origin import RecordingOrigin, build_response
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import DEADLINE_S, wait_for

__all__ = ["origin"]

EXPIRED = (b"Cache-Control: max-age=10, stale-if-error=600", b"Age: 20", b'ETag: "a"')


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_misses_get_new_connections_while_python_is_blocked(
    host: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "neuro.edge.origins.pool.ADDRESS_TTL_MS", 0
    )  # As after a stall of any length.

    def get(port: int) -> bytes:
        with socket.create_connection(("127.0.0.1", port), timeout=DEADLINE_S) as client:
            client.sendall(b"GET /a HTTP/1.1\r\nHost: site.test\r\n\r\n")
            return client.recv(1_000)[:12]

    with RecordingOrigin() as server:
        server.responses[b"/a"] = build_response(
            b"hello", b"Cache-Control: no-store", b"Connection: close"
        )
        async with run_edge(server.url.replace("127.0.0.1", host)) as edge:
            await edge.get(b"/a")
            # These calls block the event loop that the node runs on.
            assert [get(edge.service.port) for _ in range(20)] == [b"HTTP/1.1 200"] * 20
            (stats,) = edge.service.upstream_stats().values()
            assert stats["connects"] == 21


@pytest.mark.slow
@pytest.mark.parametrize("evidence", ["request", "health check"])
async def test_stale_responses_do_not_wait_for_a_hung_origin(
    origin: ScriptedOrigin, evidence: str
) -> None:
    has_recovered = asyncio.Event()

    async def hang(request: OriginRequest) -> None:
        await has_recovered.wait()
        await request.respond(b"new", b"Cache-Control: max-age=600")

    health = HealthConfig(path="/hang", interval_ms=10, timeout_ms=10)
    timeouts = replace(CALM, first_byte_ms=2_000) if evidence == "request" else CALM
    members = (OriginMember(OriginSettings(origin.url, timeouts=timeouts)),)
    settings = OriginsSettings(members, health=None if evidence == "request" else health)
    origin.paths[b"/hang"] = hang
    origin.gives(b"/a", b"old", *EXPIRED)
    async with run_edge(origin.url, origins=settings) as edge:
        await edge.get(b"/a")
        origin.paths[b"/a"] = hang
        if evidence == "request":
            assert (await edge.get(b"/hang")).status == 504
        else:
            await wait_for(lambda: not edge.service._origins[settings].members[0].probes.is_up)
        assert [(await edge.get(b"/a")).body for _ in range(10)] == [b"old"] * 10
        assert origin.counts[b"/a"] < 10  # The clients did not each wait for a timeout.
        has_recovered.set()
        async with asyncio.timeout(30):
            while (await edge.get(b"/a")).body != b"new":
                await asyncio.sleep(0.01)


@pytest.mark.parametrize("status", [b"408 Request Timeout", b"429 Too Many Requests"])
async def test_a_transient_4xx_keeps_the_stale_response(
    origin: ScriptedOrigin, status: bytes
) -> None:
    async with run_edge(origin.url) as edge:
        origin.gives(b"/a", b"old", *EXPIRED)
        await edge.get(b"/a")
        origin.gives(b"/a", b"", status=status)
        await edge.get(b"/a")
        origin.gives(b"/a", b"", status=b"502 Bad Gateway")
        assert (await edge.get(b"/a")).body == b"old"


@pytest.mark.parametrize(("attempts_max", "status"), [(2, 200), (1, 502)])
async def test_each_failed_attempt_is_counted_once_and_logged(
    origin: ScriptedOrigin, caplog: pytest.LogCaptureFixture, attempts_max: int, status: int
) -> None:
    origin.gives(b"/a", b"hello")
    dead = ["http://127.0.0.1:1", "http://127.0.0.2:1"]
    members = tuple(
        OriginMember(OriginSettings(url, timeouts=CALM), tier=tier)
        for tier, url in enumerate([*dead, origin.url])
    )
    settings = OriginsSettings(members, retry=RetryConfig(attempts_max=attempts_max))
    async with run_edge(origin.url, origins=settings) as edge:
        assert [(await edge.get(b"/a?%d" % number)).status for number in range(20)] == [status] * 20
        assert edge.count("native_misses") == (20 if status == 200 else 0)
        for url in dead:
            stats = edge.service.upstream_stats()[url]
            assert (stats["requests"], stats["errors"]) == (20, {"upstream_unreachable": 20})
    assert 1 <= caplog.messages.count("origin request failed") <= 5


async def test_request_that_gets_no_connection_is_counted_and_logged(
    origin: ScriptedOrigin, caplog: pytest.LogCaptureFixture
) -> None:
    resume = asyncio.Event()

    @origin.on(b"/slow")
    async def respond(request: OriginRequest) -> None:
        await resume.wait()
        await request.respond()

    async with run_edge(origin.url, connections_max=1, timeouts=replace(CALM, queue_ms=50)) as edge:
        first = asyncio.ensure_future(edge.get(b"/slow"))
        await wait_for(lambda: origin.requests)
        reply = await edge.get(b"/other")
        assert (reply.status, reply.get(b"retry-after")) == (503, b"1")
        await wait_for(lambda: "origin request failed" in caplog.messages)
        assert edge.service.upstream_stats()[origin.url]["errors"] == {"upstream_busy": 1}
        resume.set()
        await first
