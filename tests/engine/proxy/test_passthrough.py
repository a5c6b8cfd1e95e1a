"""Proxying requests and responses: bodies, headers, backpressure and rejections."""

from __future__ import annotations

import asyncio
import logging
import random

import pytest

from neuro.engine.settings import UpstreamTimeouts
from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

MIB = 1 << 20
HUGE = (
    b"18446744073709551616",
    b"9223372036854775808",
    b"9223372036854775807",
    b"9" * 400,
    b"-1",
    b"+5",
    b"5, 5",
    b"",
    b"0x5",
)
ODD_LINES = (
    *(b"Content-Length: " + value for value in HUGE),
    *(b"Age: " + value for value in HUGE),
    *(b"Cache-Control: max-age=" + value for value in HUGE),
    *(b"Cache-Control: s-maxage=5, stale-while-revalidate=" + value for value in HUGE),
    *(b"Content-Range: bytes 0-4/" + value for value in HUGE),
    *(b"Content-Range: bytes " + value + b"-4/5" for value in HUGE),
    *(b"Expires: " + value for value in (*HUGE, b"Fri, 31 Dec 9999 23:59:60 GMT")),
    *(b"Date: " + value for value in (*HUGE, b"Mon, 00 Jan 0000 00:00:00 GMT")),
    *(b"Last-Modified: " + value for value in (*HUGE, b"Fri, 31 Dec 9999 23:59:59 GMT")),
    *(b"ETag: " + value for value in (b'"', b'W/"', b'"' + b"x" * 9_000 + b'"', b'"\xff"', b"")),
    *(b"Vary: " + value for value in (b"*", b",,,", b"a" * 9_000, b"\xff", b"")),
    *(b"Transfer-Encoding: " + value for value in (b"chunked, chunked", b"", b"x" * 3_000)),
    *(b"Connection: " + value for value in (b"close, close", b"content-length", b",", b"\xff")),
    *(b"Content-Encoding: " + value for value in (b"gzip", b"x, y, z", b"")),
    *(b"Repr-Digest: " + value for value in (b"sha-256=:x:", b"sha-256=::", b"=")),
    *(b"Cache-Tag: x", b"Surrogate-Control: max-age=" + b"9" * 99, b"Set-Cookie: \x80"),
    *(b"X: a\rb", b": x", b" folded", b"no colon", b"X\x00: y", b"X : y"),
)


async def test_forwarded_request_names_the_client_and_drops_spoofed_headers(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/f", b"x")
    await edge.get(
        b"/f?q=1%2F2&q=%26",
        b"Connection: close, X-Hop, Cache-Control",
        b"X-Hop: 1",
        b"X-Forwarded-For: 6.6.6.6",
        b"X-Forwarded-Host: evil.test",
        b"Forwarded: for=6.6.6.6",
        b"X-Original-URL: /admin",
        b"Accept-Encoding:   gzip,  br;q=0.5",
        b"X-End-To-End: kept",
        b"Upgrade: websocket",
    )
    request = origin.requests[0]
    assert request.target == b"/f?q=1%2F2&q=%26"
    assert request.get(b"host") == b"site.test"
    assert request.get(b"x-forwarded-for") == b"127.0.0.1"
    assert request.get(b"x-forwarded-host") == b"site.test"
    assert request.get(b"x-forwarded-proto") == b"http"
    assert request.get(b"x-end-to-end") == b"kept"
    assert request.get(b"via") is None
    assert request.get(b"cdn-loop") == b"neurocache-1"
    for name in (
        b"x-hop",
        b"forwarded",
        b"x-original-url",
        b"upgrade",
        b"connection",
        b"transfer-encoding",
    ):
        assert request.get(name) is None, name


async def test_response_loses_hop_by_hop_headers_and_gains_via(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(
        b"/g",
        b"x",
        b"Connection: X-Hop",
        b"X-Hop: 1",
        b"Keep-Alive: timeout=5",
        b"Via: 1.0 far",
        b"Upgrade: h2c",
    )
    reply = await edge.get(b"/g")
    for name in (b"x-hop", b"keep-alive", b"upgrade", b"connection"):
        assert reply.get(name) is None, name
    assert reply.get(b"via") == b"1.0 far, 1.1 neurocache"
    assert reply.get(b"date") is not None


async def test_loop_is_served_with_508(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/loop", b"x")
    reply = await edge.get(b"/loop", *[b"CDN-Loop: other, neurocache-1; x=1"] * 4)
    assert reply.status == 508
    assert origin.requests == []


async def test_node_without_a_site_says_what_to_do(start_edge: StartEdge) -> None:
    async with start_edge(None) as edge:
        reply = await edge.get(b"/any")
        assert reply.status == 404
        assert b"--origin URL" in reply.body


@pytest.mark.parametrize("method", [b"TRACE", b"CONNECT"])
async def test_methods_that_a_proxy_must_not_pass_on(
    edge: Edge, origin: ScriptedOrigin, method: bytes
) -> None:
    target = b"site.test:443" if method == b"CONNECT" else b"/"
    reply = await edge.request(method, target)
    assert reply.status in (400, 405, 501)
    assert origin.requests == []


async def test_upgrade_is_served_without_switching(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/ws", b"plain", b"Cache-Control: no-store")
    client = await edge.connect()
    client.send(b"GET", b"/ws", [b"Connection: Upgrade", b"Upgrade: websocket"])
    client.writer.write(b"GET /smuggled HTTP/1.1\r\nHost: site.test\r\n\r\n")
    reply = await client.read()
    assert (reply.status, reply.body) == (200, b"plain")
    client.close()
    assert [request.target for request in origin.requests if b"ws" in request.target] == [b"/ws"]


@pytest.mark.parametrize("is_chunked", [False, True])
async def test_request_body_is_streamed_whole(
    edge: Edge, origin: ScriptedOrigin, is_chunked: bool
) -> None:
    body = bytes(range(256)) * 4096 * 3
    received = []

    @origin.on(b"/up")
    async def respond(request: OriginRequest) -> None:
        received.append(await request.read_body())
        await request.respond(b"thanks")

    client = await edge.connect()
    if is_chunked:
        client.send(b"POST", b"/up", [b"Transfer-Encoding: chunked"])
        for at in range(0, len(body), 100_000):
            part = body[at : at + 100_000]
            client.writer.write(b"%x\r\n" % len(part) + part + b"\r\n")
            await client.writer.drain()
        client.writer.write(b"0\r\n\r\n")
    else:
        client.send(b"POST", b"/up", body=body)
    reply = await client.read()
    assert (reply.status, reply.body) == (200, b"thanks")
    assert received == [body]
    client.send(b"GET", b"/up", [b"Content-Length: 3"])
    client.writer.write(b"abc")
    assert (await client.read()).status == 200  # The connection is still in sync.
    assert received[1] == b"abc"
    client.close()


async def test_continue_comes_from_the_origin_and_a_rejection_without_it(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/yes")
    async def accept(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        await request.respond(await request.read_body())

    @origin.on(b"/no")
    async def refuse(request: OriginRequest) -> None:
        await request.respond(b"no", b"Connection: close", status=b"417 Expectation Failed")

    lines = [b"Expect: 100-continue", b"Content-Length: 4"]
    client = await edge.connect()
    client.send(b"POST", b"/yes", lines)
    assert await client.reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.writer.write(b"data")
    assert (await client.read()).body == b"data"
    client.send(b"POST", b"/no", lines)
    reply = await client.read()
    assert (reply.status, reply.informed) == (417, [])
    client.close()


@pytest.mark.needs("curl")
async def test_early_hints_are_passed_on_before_the_response(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/hints")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n")
        await request.respond(b"page")

    reply = await edge.get(b"/hints")
    assert (reply.informed, reply.body) == ([103], b"page")
    url = f"http://127.0.0.1:{edge.service.port}/hints"
    curl = await asyncio.create_subprocess_exec(
        "curl",
        "-si",
        "--noproxy",
        "*",
        "--http2-prior-knowledge",
        url,
        stdout=asyncio.subprocess.PIPE,
    )
    output, _ = await curl.communicate()
    assert output.startswith(b"HTTP/2 103 \r\nlink: </a.css>; rel=preload\r\n\r\nHTTP/2 200")


@pytest.mark.parametrize(
    ("script", "status"),
    [(b"", 504), (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhe", 200)],
)
async def test_silent_origin_runs_into_its_deadlines(
    start_edge: StartEdge, origin: ScriptedOrigin, script: bytes, status: int
) -> None:
    @origin.on(b"/mute")
    async def respond(request: OriginRequest) -> None:
        await request.send(script)
        await request.reader.read()

    head_ms = 300 if status == 504 else 20_000
    async with start_edge(
        origin.url, timeouts=UpstreamTimeouts(20_000, head_ms, 300, 5_000)
    ) as edge:
        reply = await edge.get(b"/mute")
        assert reply.status == status
        assert reply.is_whole == (status == 504)


async def test_dead_origin_is_a_502_while_hits_continue(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/hit", b"still here", b"Cache-Control: max-age=600")
    await edge.get(b"/hit")
    await origin.stop()
    reply = await edge.get(b"/miss")
    assert (reply.status, b"is unreachable" in reply.body) == (502, True)
    assert (await edge.get(b"/hit")).body == b"still here"


@pytest.mark.slow
async def test_large_uncacheable_body_passes_at_the_readers_pace(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    total, sent = 192 * MIB, 0
    block = b"z" * 65_536

    @origin.on(b"/huge")
    async def respond(request: OriginRequest) -> None:
        nonlocal sent
        await request.send(
            b"HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nContent-Length: %d\r\n\r\n" % total
        )
        while sent < total:
            await request.send(block)
            sent += len(block)

    client = await edge.connect()
    client.send(b"GET", b"/huge")
    await client.read_head()
    last = -1
    while last != sent:  # The client does not read, so the origin must stall.
        last = sent
        await asyncio.sleep(0.2)
    assert sent < 48 * MIB  # The capacity of two pairs of socket buffers.
    read_bytes = 0
    while read_bytes < total:
        data = await client.reader.read(MIB)
        assert data, "cut"
        read_bytes += len(data)
    client.close()
    assert read_bytes == total


async def test_client_that_leaves_an_uncacheable_body_ends_the_origins_work(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    is_cut = asyncio.Event()

    @origin.on(b"/drip")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\nx")
        await request.wait_until_closed()
        is_cut.set()

    client = await edge.connect()
    client.send(b"GET", b"/drip")
    await client.read_head()
    client.close()
    async with asyncio.timeout(20):
        await is_cut.wait()
    await until(lambda: edge.service.stats()["requests_in_flight"] == 0)


async def test_client_that_leaves_an_upload_ends_the_forwarded_one(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    is_cut = asyncio.Event()

    @origin.on(b"/up")
    async def respond(request: OriginRequest) -> None:
        await request.wait_until_closed()
        is_cut.set()

    client = await edge.connect()
    client.send(b"POST", b"/up", [b"Content-Length: 1000000"])
    client.writer.write(b"x" * 100_000)  # With less data, the request is not forwarded yet.
    await client.writer.drain()
    while not origin.requests:
        await asyncio.sleep(0.005)
    client.close()
    async with asyncio.timeout(20):
        await is_cut.wait()


async def test_handler_that_fails_responses_500_and_the_node_lives_on(
    edge: Edge, origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch
) -> None:
    def explode(*_args: object, **_options: object) -> None:
        raise ZeroDivisionError

    origin.gives(b"/ok", b"fine")
    with monkeypatch.context() as patch:
        patch.setattr("neuro.features.objects.object_api.ObjectApi.handle", explode)
        assert (await edge.request(b"DELETE", b"/cache/key")).status == 500
    assert (await edge.get(b"/ok")).body == b"fine"
    assert edge.service.stats()["handler_failures"] == 1


async def test_drain_finishes_what_is_in_flight(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()

    @origin.on(b"/last")
    async def respond(request: OriginRequest) -> None:
        await go_on.wait()
        await request.respond(b"done")

    reading = asyncio.create_task(edge.get(b"/last"))
    await until(lambda: origin.counts[b"/last"] == 1)
    draining = asyncio.create_task(edge.service.drain(5))
    await asyncio.sleep(0)
    go_on.set()
    assert (await reading).body == b"done"
    assert await draining is True


@pytest.mark.parametrize("is_refused_by_object_api", [False, True])
async def test_unread_body_of_a_rejected_request_is_never_a_request(
    start_edge: StartEdge, is_refused_by_object_api: bool
) -> None:
    smuggled = b"PUT /cache/smuggled HTTP/1.1\r\nHost: site.test\r\nContent-Length: 1\r\n\r\nx"
    target = b"/cache/" if is_refused_by_object_api else b"/unknown"
    async with start_edge(None) as edge:
        client = await edge.connect()
        client.send(b"PUT", target, body=smuggled)
        assert (await client.read()).status in (400, 404)
        client.send(b"PUT", b"/cache/real", body=b"y")
        try:
            second = await client.read()
        except asyncio.IncompleteReadError, ConnectionError:
            second = None  # Closing is as acceptable as draining.
        assert second is None or second.status == 201
        client.close()
        assert (await edge.get(b"/cache/smuggled")).status == 404


@pytest.mark.slow
async def test_thousand_clients_on_a_cold_url_cause_one_request(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()
    body = b"m" * 100_000

    @origin.on(b"/cold")
    async def respond(request: OriginRequest) -> None:
        await go_on.wait()
        await request.respond(body, b"Cache-Control: max-age=600")

    # Connect first, because the waiters for a cold key start to fetch after 3 s.
    clients = [await edge.connect() for _ in range(1_000)]
    for client in clients:
        client.send(b"GET", b"/cold")
    await until(lambda: edge.begun_count == 1_000)
    go_on.set()
    for client in clients:
        assert (await client.read()).body == body
        client.close()
    assert origin.counts[b"/cold"] == 1


# -- Invalid origin headers promptly give a response or a 502, and the node keeps running.


@pytest.mark.slow
async def test_odd_heads_are_served_or_a_502_and_never_a_500(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    """A failure prints the response headers."""
    chance = random.Random(1)
    heads: dict[bytes, bytes] = {}

    @origin.on(b"/odd")
    async def respond(request: OriginRequest) -> None:
        await request.send(heads[request.target])
        request.writer.close()

    cases = [[line] for line in ODD_LINES]
    cases += [chance.sample(ODD_LINES, 3) for _ in range(150)]
    for number, lines in enumerate(cases):
        end = chance.choice([b"\r\n", b"\r\n", b"\n"])
        status = chance.choice(
            [b"200 OK", b"200 OK", b"206 Part", b"204 None", b"304 Same", b"404 No"]
        )
        target = b"/odd?%d" % number
        heads[target] = end.join([b"HTTP/1.1 " + status, *lines, b"", b"hello"])
        try:
            reply = await edge.get(target)
        except EOFError, ConnectionError:  # The body was aborted before the headers were sent.
            continue
        finally:
            assert edge.service.stats()["handler_failures"] == 0, heads[target]
        assert reply.status in (200, 206, 204, 304, 404, 502), heads[target]


async def test_a_502_leaves_its_reason_in_the_log_a_few_times(
    edge: Edge, origin: ScriptedOrigin, caplog: pytest.LogCaptureFixture
) -> None:
    @origin.on(b"/bad")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\nContent-Length: 18446744073709551616\r\n\r\n")

    with caplog.at_level(logging.WARNING, "neuro.edge"):
        for number in range(20):
            assert (await edge.get(b"/bad?%d" % number)).status == 502
    told = [vars(record)["reason"] for record in caplog.records]
    assert 1 <= len(told) <= 5
    assert "invalid Content-Length" in told[0]
