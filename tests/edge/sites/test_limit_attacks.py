"""Attacks on rate limits, body limits, passwords and fixed responses."""

from __future__ import annotations

import asyncio
import base64
import contextlib
from dataclasses import replace
from pathlib import Path

import pytest

from neuro.edge.sites.compiler import PASSWORD_GUESSES
from tests.engine.engine_driver import HOST, listen_settings
from tests.engine.protocols.http2_client import DATA, END_STREAM, Http2Client, frame
from tests.engine.protocols.quic_client import QuicClient
from tests.support.certificates import make_certificate
from tests.support.edge import run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import read_site, reload_site

LOGIN = 'rate_limit = [{ path = ["/login"], methods = ["POST"], rate = "1/h", burst = 3 }]\n'
BODY_LIMIT = 'body_limit = [{ path = ["/big"], bytes_max = 100 }, { bytes_max = 10 }]\n'
SMUGGLED = b"GET /smuggled HTTP/1.1\r\nHost: site.test\r\n\r\n"
CHUNKED = b"Transfer-Encoding: chunked"
FOR_THE_NODE = [
    (b"GET", b"/.well-known/acme-challenge/a"),
    (b"GET", b"/.well-known/acme-challenge/..%2f..%2fa"),
    (b"GET", b"/.well-known/neurocache-ready/a"),
    (b"GET", b"/\xc3\xa4"),
    (b"PURGE", b"/a"),
    (b"BAN", b"/a"),
]


def accept_bodies(origin: ScriptedOrigin) -> list[bytes]:
    """Return the list to which the origin adds each complete body."""
    bodies: list[bytes] = []

    async def read_body_and_respond(request: OriginRequest) -> None:
        with contextlib.suppress(ValueError):  # The chunked body was cut off.
            bodies.append(await request.read_body())
            await request.respond(b"ok")

    origin.on(b"/small")(origin.on(b"/big")(read_body_and_respond))
    return bodies


async def test_one_client_cannot_exceed_or_use_up_a_login_limit(origin: ScriptedOrigin) -> None:
    origin.gives(b"/login", b"form")
    attacker, other = b"X-Forwarded-For: 192.0.2.1", b"X-Forwarded-For: 192.0.2.2"
    listen, site = listen_settings(thread_count=4), read_site(LOGIN)
    async with run_edge(
        origin.url, listen=listen, trusted_proxies=("127.0.0.1",), rules=site
    ) as edge:
        replies = [await edge.request(b"POST", b"/login", attacker) for _ in range(20)]
        assert [reply.status for reply in replies] == [200] * 3 + [429] * 17
        assert 3_000 < int(replies[-1].get(b"retry-after") or 0) <= 3_600
        await reload_site(edge, LOGIN.replace("[{", '[{ path = ["/a"], rate = "1/s" }, {', 1))
        for target in (b"/login?a", b"//login", b"/LOGIN;a", b"/%6cogin", b"/a/..%2flogin"):
            assert (await edge.request(b"POST", target, attacker)).status == 429
        assert (await edge.get(b"/login", attacker)).status == 200
        assert (await edge.request(b"POST", b"/login", other)).status == 200


async def test_requests_that_the_node_may_handle_avoid_no_rule(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    (file := tmp_path / "password").write_text("team:open-sesame")
    file.chmod(0o600)
    right, wrong = (
        b"Authorization: Basic " + base64.b64encode(text) for text in (file.read_bytes(), b"a:b")
    )
    async with run_edge(origin.url, rules=read_site(f'access.password_file = "{file}"')) as edge:
        for method, target in FOR_THE_NODE * (PASSWORD_GUESSES.events // len(FOR_THE_NODE) + 1):
            await edge.request(method, target, wrong)
        for method, target in [*FOR_THE_NODE, (b"GET", b"/a")]:
            guesses = [await edge.request(method, target, line) for line in (right, wrong)]
            assert guesses[0].status == guesses[1].status, target
        assert (await edge.get(b"/a", right)).status == 429
    assert not origin.requests


@pytest.mark.parametrize("target", [b"/small", b"/fixed", b"/.well-known/acme-challenge/a"])
@pytest.mark.parametrize("framing", ["declared", "late", "chunked", "expecting"])
async def test_a_refused_body_is_never_read_as_a_request(
    origin: ScriptedOrigin, target: bytes, framing: str
) -> None:
    bodies = accept_bodies(origin)
    site = 'body_limit = [{ bytes_max = 10, unless = { path = ["/fixed"] } }]\n'
    site += 'respond = [{ path = ["/fixed", "/.well-known/*"], status = 410 }]'
    length = b"Content-Length: %d" % len(SMUGGLED)
    lines, early, late = {
        "declared": ([length], SMUGGLED, b""),
        "late": ([length], b"", SMUGGLED),
        "chunked": ([CHUNKED], b"%x\r\n%b\r\n0\r\n\r\n" % (len(SMUGGLED), SMUGGLED), b""),
        "expecting": ([length, b"Expect: 100-continue"], b"", SMUGGLED),
    }[framing]
    async with run_edge(origin.url, rules=read_site(site)) as edge:
        client = await edge.connect()
        head = b"\r\n".join([b"POST %b HTTP/1.1" % target, b"Host: site.test", *lines])
        client.writer.write(head + b"\r\n\r\n" + early)
        assert (await client.read()).status in (410, 413)
        client.writer.write(late)
        client.send(b"GET", b"/fixed", [b"Connection: close"])
        rest = await client.reader.read()
        assert rest.count(b"HTTP/1.1 ") == rest.count(b"HTTP/1.1 410") <= 1
        client.writer.close()
    assert not bodies
    assert not origin.counts[b"/smuggled"]


async def test_body_limits_are_exact_in_every_protocol(origin: ScriptedOrigin) -> None:
    bodies = accept_bodies(origin)
    site = replace(read_site(BODY_LIMIT), hosts=("*",))
    cases = [("/small", 10, True), ("/small", 11, False), ("/big", 100, True), ("/big", 101, False)]

    def post_in_streams(port: int) -> None:
        http2, http3 = Http2Client(port), QuicClient(port)
        for path, size, is_allowed in cases:
            stream = http2.send_request(path, method="POST", is_end=False)
            http2.send(frame(DATA, 0, stream, b"a"))
            http2.send(frame(DATA, END_STREAM, stream, b"a" * (size - 1)))
            assert (http2.read_stream(stream).body == b"ok") == is_allowed
            stream = http3.begin(path, method="POST", is_end=False)
            http3.send_body(stream, b"a" * size, is_end=True)
            assert http3.read(stream).status == (200 if is_allowed else 413)
        http2.close()
        http3.close()

    async with run_edge(origin.url, rules=site) as edge:
        for path, size, is_allowed in cases:
            declared = await edge.request(b"POST", path.encode(), body=b"a" * size)
            client = await edge.connect()
            client.send(b"POST", path.encode(), [CHUNKED])
            client.writer.write(b"1\r\na\r\n" * size + b"0\r\n\r\n")
            assert declared.status == (await client.read()).status == (200 if is_allowed else 413)
            client.close()
        assert (await edge.request(b"POST", b"/big/..%2fsmall", body=b"a" * 11)).status == 413
        edge.service.engine.set_certificates([make_certificate(HOST)])
        await asyncio.to_thread(post_in_streams, edge.service.port)
    assert sorted(map(len, bodies)) == [10] * 4 + [100] * 4


async def test_the_largest_error_page_is_sent_whole_to_pipelined_and_multiplexed_requests(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    (file := tmp_path / "page.html").write_bytes(page := bytes(range(256)) * 4_096)
    text = f'error_page = [{{ status = [410], file = "{file}" }}]\n'
    text += 'respond = [{ path = ["/gone"], status = 410 }, { body = "small" }]'

    def fetch_in_streams(port: int) -> list[bytes]:
        client = Http2Client(port)
        streams = [client.send_request(path) for path in ("/gone", "/a", "/gone")]
        with contextlib.closing(client):
            return [client.read_stream(stream).body for stream in streams]

    async with run_edge(origin.url, rules=replace(read_site(text), hosts=("*",))) as edge:
        assert await asyncio.to_thread(fetch_in_streams, edge.service.port) == [
            page,
            b"small",
            page,
        ]
        client = await edge.connect()
        requests = [(b"GET", b"/gone", page), (b"HEAD", b"/gone", b""), (b"GET", b"/a", b"small")]
        for method, target, _ in requests * 4:
            client.send(method, target)
        client.send(b"POST", b"/gone", body=SMUGGLED)
        client.send(b"GET", b"/gone", [b"Connection: close"])
        for method, _, body in [*requests * 4, (b"POST", b"", page), (b"GET", b"", page)]:
            assert (await client.read(method)).body == body
        assert await client.reader.read() == b""
        client.writer.close()
