"""Forward authentication: the protocol, and that nothing is served without authorization."""

from __future__ import annotations

import asyncio
import io
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from PIL import Image

from tests.edge.access.configured_edge import open_edge
from tests.support.edge import poll_until
from tests.support.explain import explain
from tests.support.ranges import Span, parse_range
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import FRESH, TEXT, read_site

ALICE, BOB = b"Cookie: user=alice", b"Cookie: user=bob"
SECRET = b"<html><head><link rel=stylesheet href=/secret.css></head>" + b"secret " * 30_000
RULES = """
predictive_delivery = true
key.ignored_cookies = ["user"]
compression.encodings = ["gzip"]
cache = {{ object_bytes_max = "256KiB", slice_bytes = "64KiB" }}
images = {{ path = ["*.png"], widths = [16], formats = ["webp"], wait = "30s", timeout = "30s" }}
forward_auth = [
  {{ path = ["/shared/*"], url = "{0}/verify?shared", cache = true }},
  {{ path = ["/app/*"], url = "{0}/verify", copy_headers = ["X-User", "X-Role", "Authorization"] }},
]
"""
TARGETED = (
    b"CDN-Cache-Control: max-age=600",
    b"Cloudflare-CDN-Cache-Control: max-age=600",
    b"X-Accel-Expires: 600",
)
READS = (
    (),
    (b"Range: bytes=0-99",),
    (b"Range: bytes=0-9,70000-70009",),
    (b'If-None-Match: "1"',),
    (b"Accept-Encoding: gzip",),
    (b"Cache-Control: only-if-cached, max-stale",),
    (b"Sec-Purpose: prefetch",),
    (b"Accept: image/webp",),
    (b"Accept: text/html", b"Sec-Fetch-Mode: navigate", b"Sec-Fetch-Dest: document"),
    (b"NeuroCache-Peer: fetch 2 0 0 http 0 127.0.0.1",),
    (b"X-Forwarded-For: 192.88.99.1", b"NeuroCache-Purpose: prefetch"),
)


async def verify(request: OriginRequest) -> None:
    if user := (request.get(b"cookie") or b"").removeprefix(b"user="):
        await request.respond(b"ok", b"X-User: " + user, b"X-Other: 1", b"Set-Cookie: new=" + user)
    else:
        lines = (b"Location: https://login.test/", b"Set-Cookie: state=1", FRESH, TEXT)
        await request.respond(b"log in", *lines, status=b"302 Found")


@pytest.fixture
async def server(origin: ScriptedOrigin) -> AsyncIterator[ScriptedOrigin]:
    """The authentication server. The origin responds with the user and the request body."""

    async def echo(request: OriginRequest) -> None:
        body = await request.read_body() if request.method == b"POST" else b""
        lines = (b"Cache-Control: public, max-age=600", *TARGETED)
        await request.respond((request.get(b"x-user") or b"nobody") + body, *lines)

    started = ScriptedOrigin()
    origin.default, started.default = echo, verify
    await started.start()
    yield started
    await started.stop()


async def test_server_gets_the_request_without_its_body_and_origin_gets_the_identity(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    forged = (b"X-Forwarded-Uri: /", b"X-Forwarded-Method: GET", b"X-Original-URL: /")
    lines = (*forged, ALICE, b"Authorization: Basic YQ==", b"Connection: X-User", b"If-Match: *")
    async with open_edge(tmp_path, origin.url, RULES.format(server.url)) as edge:
        reply = await edge.request(b"POST", b"/x/../app/%C3%A9?a=1", *lines, body=3 * SECRET)
        assert (reply.body, edge.count("auth_allowed")) == (b"alice" + 3 * SECRET, 1)
        report = explain(edge, b"/app/a")
    assert "authentication server must allow" in report["decision"]["then"]
    assert [(rule["table"], rule["index"]) for rule in report["site"]["rules"]] == [
        ("forward_auth", 1)
    ]
    (checked,), (forwarded,) = server.requests, origin.requests
    assert (checked.method, checked.target) == (b"GET", b"/verify")
    assert sorted(checked.lines) == [
        (b"Authorization", b"Basic YQ=="),
        (b"CDN-Loop", b"node"),
        (b"Cookie", b"user=alice"),
        (b"Host", b"127.0.0.1:%d" % server.port),
        (b"X-Forwarded-For", b"127.0.0.1"),
        (b"X-Forwarded-Host", b"site.test"),
        (b"X-Forwarded-Method", b"POST"),
        (b"X-Forwarded-Proto", b"http"),
        (b"X-Forwarded-Uri", b"/app/%C3%A9?a=1"),
    ]
    assert (forwarded.get(b"x-other"), forwarded.get(b"authorization")) == (None, None)


async def test_forged_identity_is_removed_on_every_path(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    forged = (b"x-user: root", b"X_User: root", b"X.ROLE: root", b"X-Role: root", ALICE)
    async with open_edge(tmp_path, origin.url, RULES.format(server.url)) as edge:
        bodies = [(await edge.get(path, *forged)).body for path in (b"/app/", b"/shared/", b"/")]
    assert bodies == [b"alice", b"nobody", b"nobody"]
    assert "root" not in str([each.lines for each in (*origin.requests, *server.requests)])


async def test_responses_are_shared_only_if_the_rule_says_so_and_never_downstream(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    async with open_edge(tmp_path, origin.url, RULES.format(server.url)) as edge:
        for path in (b"/app/", b"/shared/"):
            for user in (b"alice", b"bob"):
                reply = await edge.get(path, b"Cookie: user=" + user)
                assert reply.get(b"set-cookie") == b"new=" + user
                assert reply.get(b"cache-control") == b"private, max-age=600"
                assert not any(reply.get(line.partition(b":")[0].lower()) for line in TARGETED)
        fetcher = edge.service.freshness.fetcher
        assert fetcher.find_public_site(b"http://site.test/other")
        assert fetcher.fetch(b"http://site.test/shared/other") is None
    assert origin.counts == {b"/app/": 2, b"/shared/": 1}
    assert (len(server.requests), server.connection_count) == (4, 1)


def make_png() -> bytes:
    Image.effect_noise((200, 200), 50).save(file := io.BytesIO(), "PNG")
    return file.getvalue()


@pytest.mark.parametrize("name", ["page", "stale", "sliced", "a.png"])
async def test_no_form_of_a_cached_response_is_served_without_authorization(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path, name: str
) -> None:
    stale = b"Cache-Control: max-age=5, stale-while-revalidate=600, stale-if-error=600"
    content, *headers = {
        "page": (SECRET, TEXT, FRESH),
        "stale": (SECRET, TEXT, stale, b"Age: 10"),
        "sliced": (3 * SECRET, b"Content-Type: video/mp4", FRESH, b"Accept-Ranges: bytes"),
        "a.png": (make_png(), b"Content-Type: image/png", FRESH),
    }[name]
    path = b"/shared/" + name.encode()

    @origin.on(path)
    async def respond(request: OriginRequest) -> None:
        span = parse_range(request.get(b"range") or b"", len(content))
        if not isinstance(span, Span):
            return await request.respond(content, *headers, b'ETag: "1"')
        lines = (*headers, b'ETag: "1"', b"Content-Range: " + span.content_range(len(content)))
        return await request.respond(content[span.offset : span.end], *lines, status=b"206 Part")

    async with open_edge(tmp_path, origin.url, RULES.format(server.url)) as edge:
        for lines in READS:
            await edge.get(path, ALICE, *lines)
            await poll_until(lambda: not edge.count("background_tasks"))
            assert b"; hit" in (await edge.get(path, ALICE, *lines)).cache_status, lines
            for method, body in ((b"GET", b"log in"), (b"HEAD", b"")):
                reply = await edge.request(method, path, *lines)
                assert (reply.status, reply.body, reply.informed) == (302, body, []), lines
        reply = await edge.get(path)
        assert reply.get(b"location") == b"https://login.test/"
        assert (reply.get(b"set-cookie"), reply.get(b"cache-control")) == (b"state=1", b"no-store")
        assert edge.count("auth_denied") == 2 * len(READS) + 1
        await server.stop()
        await origin.stop()
        assert {(await edge.get(path, ALICE, *lines)).status for lines in READS} == {502}
        assert edge.count("auth_errors") == len(READS)


async def test_fill_in_progress_and_other_spellings_need_authorization(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    origin.says(b"HTTP/1.1 200 OK\r\n%b\r\nContent-Length: 99\r\n\r\nsecret" % FRESH)
    async with open_edge(tmp_path, origin.url, RULES.format(server.url)) as edge:
        client = await edge.connect()
        client.send(b"GET", b"/shared/a", [ALICE])
        assert (await client.read_head()).status == 200
        for path in (b"/shared/a", b"//shared/a", b"/%73hared/a", b"/APP/a", b"/app;x/a"):
            assert (await edge.get(path)).status == 302
        assert (await edge.get(b"/shared/..%2fapp/a", ALICE)).status == 400
        speculative = (b"Sec-Purpose: prefetch", b'Sec-Speculation-Tags: "neurocache"')
        assert b"prefetch-declined" in (await edge.get(b"/shared/a", *speculative)).cache_status
        upgrade = (b"Connection: Upgrade", b"Upgrade: websocket")
        assert (await edge.get(b"/app/socket", *upgrade)).status == 302
        client.close()
    assert origin.connection_count == 1


async def test_ambiguous_path_needs_the_consent_of_every_rule_that_may_match(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    server.gives(b"/never", b"", status=b"403 Forbidden")
    rules = 'forward_auth = [{ path = ["/a/*"], url = "URL" }, { url = "URL/never" }]'
    async with open_edge(tmp_path, origin.url, rules.replace("URL", server.url)) as edge:
        assert [(await edge.get(path, BOB)).status for path in (b"/a/", b"/A/")] == [200, 403]


@pytest.mark.parametrize(
    "response",
    [
        b"",
        b"200 OK\r\n\r\n",
        b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n",
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ncut",
        b"HTTP/1.1 304 Not Modified\r\n\r\n",
        b"HTTP/1.1 500 Error\r\nContent-Length: 0\r\n\r\n",
        pytest.param(b"HTTP/1.1 401 No\r\n\r\n" + 5 * SECRET, id="too-large"),
    ],
)
async def test_failing_server_admits_no_request(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path, response: bytes
) -> None:
    server.says(response, close=bool(response))
    timeout = "" if response else 'timeouts.first_byte = "50ms"'
    async with open_edge(tmp_path, origin.url, RULES.format(server.url) + timeout) as edge:
        reply = await edge.get(b"/app/", ALICE)
    assert (reply.status, reply.cache_status) == (502, b"NeuroCache; detail=auth-unavailable")
    assert (reply.informed, origin.connection_count) == ([], 0)


async def test_server_must_also_allow_the_target_that_is_served(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    @server.on(b"/")
    async def deny_one_url(request: OriginRequest) -> None:
        is_denied = request.get(b"x-forwarded-uri") == b"/admin"
        await request.respond(status=b"403 Forbidden" if is_denied else b"200 OK")

    rules = f'key.query_deny = ["x"]\nforward_auth = [{{ url = "{server.url}", cache = true }}]'
    async with open_edge(tmp_path, origin.url, rules) as edge:
        for target in (b"//admin", b"/;x/admin", b"/%5Cadmin", b"/%61dmin", b"/admin?x=.css"):
            assert (await edge.get(target)).status == 403, target
        assert (await edge.get(b"//a%2Fb%0D%0AX-Injected:%201?x=1")).status == 200
    assert not any(request.get(b"x-injected") for request in server.requests)


async def test_server_is_asked_once_about_a_path_with_one_meaning(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    server.gives(b"/", b"")
    once = [b"/users/a%40example.org", b"/a%2Bb%3A%2C%3D%26%28%29@", b"/[%20]|?a=%40", b"/a?"]
    twice = {b"/%61%40": b"/a%40", b"/%c3%a9": b"/%C3%A9", b"/a%2Fb%40": b"/a/b@"}
    async with open_edge(
        tmp_path, origin.url, f'forward_auth = [{{url = "{server.url}"}}]'
    ) as edge:
        for target in (*once, *twice):
            await edge.get(target)
    expected = [*once, *(target for pair in twice.items() for target in pair)]
    assert [request.get(b"x-forwarded-uri") for request in server.requests] == expected


async def test_session_is_renewed_on_upgrades_and_errors_and_no_shield_is_used(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    origin.gives(b"/app/logout", b"", b"Set-Cookie: new=")
    upgrade = (b"Connection: Upgrade", b"Upgrade: websocket")
    origin.paths[b"/app/ws"] = lambda r: r.send(b"HTTP/1.1 101 OK\r\n%b\r\n%b\r\n\r\n" % upgrade)
    rules = RULES.format(server.url) + f'shield = ["{server.url}"]'
    async with open_edge(tmp_path, origin.url, rules) as edge:
        lines = (await edge.get(b"/app/logout", BOB)).lines
        assert [value for name, value in lines if name == b"Set-Cookie"] == [b"new=bob", b"new="]
        client = await edge.connect()
        client.send(b"GET", b"/app/ws", (BOB, *upgrade))
        head = await client.reader.readuntil(b"\r\n\r\n")
        assert (head[9:12], b"Set-Cookie: new=bob" in head) == (b"101", True)
        client.close()
        await origin.stop()
        reply = await edge.get(b"/app/", BOB)
        assert (reply.status // 100, reply.get(b"set-cookie")) == (5, b"new=bob")
    assert set(server.counts) == {b"/verify"}


async def test_in_flight_limit_covers_requests_that_wait_for_the_server(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    server.says(b"")
    rules = RULES.format(server.url) + "limits.client_in_flight_max = 1"
    async with open_edge(tmp_path, origin.url, rules) as edge:
        client = await edge.connect()
        client.send(b"GET", b"/app/")
        await poll_until(lambda: bool(server.heads))
        assert (await edge.get(b"/app/")).status == 429
        client.close()


async def test_requests_queue_for_the_server_and_cancelled_ones_free_their_slots(
    origin: ScriptedOrigin, server: ScriptedOrigin, tmp_path: Path
) -> None:
    gate, users = asyncio.Event(), [b"%d" % number for number in range(30)]

    @server.on(b"/verify")
    async def hold(request: OriginRequest) -> None:
        await gate.wait()
        await verify(request)

    rules, limit = RULES.format(server.url), "origin.connections_max = 4"
    async with open_edge(tmp_path, origin.url, rules, limit) as edge:
        clients = [await edge.connect() for _ in range(10)]
        for client in clients:
            client.send(b"POST", b"/app/", [ALICE], b"body")
        await poll_until(lambda: edge.begun_count == len(clients) and bool(server.requests))
        assert server.connection_count <= 4
        for client in clients:
            client.close()
        await poll_until(lambda: edge.begun_count == 0)
        gate.set()
        replies = await asyncio.gather(*(edge.get(b"/app/", b"Cookie: user=" + u) for u in users))
    assert ([reply.body for reply in replies], len(origin.requests)) == (users, len(users))


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ('url = "http://a", cache = true, unless = { headers = ["X-Key"] }', "any client could"),
        ('url = "auth:9091"', "invalid URL"),
        ('url = "http://a/?rd=$request_uri"', "variables are not supported"),
        ('url = "http://a", copy_headers = ["Content-Length"]', "not an identity header"),
        ('url = "http://a", copy_headers = ["X-User"], cache = true', "would be shared"),
    ],
)
def test_invalid_rule_is_rejected(rule: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read_site(f"forward_auth = [{{ {rule} }}]")
