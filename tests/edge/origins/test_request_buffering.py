"""Which request bodies are buffered, how they are framed, and interim responses to them."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from pathlib import Path

import pytest

from neuro.config.sites.access import RequestBufferingRule
from tests.engine.engine_driver import WAIT_S, listen_settings
from tests.engine.proxy_driver import ProxyDriver, buffering, read_exactly, run_proxy
from tests.support.edge import run_edge, site_rules
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import is_readable

CHUNKED = b"Transfer-Encoding: chunked"
JSON_HEADERS = b"Content-Type: application/json\r\nContent-Length: 100000"
"""Other requests with these headers are buffered, however long they pause."""


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)


async def echo_declared_bytes(request: OriginRequest) -> None:
    assert request.get(b"transfer-encoding") is request.get(b"expect") is None
    await request.respond(await request.read_body())


@pytest.mark.parametrize("has_disk", [False, True])
@pytest.mark.parametrize("expects", [False, True])
async def test_body_of_unknown_length_gets_a_content_length(
    origin: ScriptedOrigin, tmp_path: Path, has_disk: bool, expects: bool
) -> None:
    origin.default = echo_declared_bytes
    listen = listen_settings(spill_directory=tmp_path, spill_bytes_max=has_disk * (8 << 20))
    async with run_edge(origin.url, listen=listen) as edge, asyncio.timeout(60):
        for body in (b"", b"small", b"large" * 200_000):
            with contextlib.closing(await edge.connect()) as client:
                client.send(b"POST", b"/", [CHUNKED, *[b"Expect: 100-continue"] * expects])
                if expects:
                    assert b" 100 " in await client.reader.readuntil(b"\r\n\r\n")
                client.writer.write(chunk(body) + (body and chunk(b"")))
                assert (await client.read()).body == body


def send(proxy: ProxyDriver, line: bytes, header: bytes, body: bytes) -> socket.socket:
    client = socket.create_connection(("127.0.0.1", proxy.engine.port), WAIT_S)
    client.sendall(b"%b HTTP/1.1\r\nHost: site.test\r\n%b\r\n\r\n%b" % (line, header, body))
    return client


@pytest.mark.parametrize(
    ("line", "header"),
    [
        (b"PATCH /files/1", b"Tus-Resumable: 1.0.0"),
        (b"POST /files", b"Upload-Complete: ?1"),
        (b"PUT /file", b"Content-Range: bytes 0-99999/100000"),
        (b"POST /file", b"Content-Range: bytes 0-99999/100000"),
        (b"POST /upload", b"X-Goog-Upload-Offset: 0"),
        (b"PUT /upload?uploadType=resumable&upload_id=1", b"Accept: */*"),
        (b"PATCH /v2/app/blobs/uploads/1", b"Accept: */*"),
        (b"POST /streamed/form", b"Accept: */*"),
    ],
)
def test_origin_gets_the_bytes_of_an_interrupted_upload(line: bytes, header: bytes) -> None:
    rule = RequestBufferingRule(path=("/streamed/*",), mode="off")
    with run_proxy(rules=site_rules(request_buffering=(rule,))) as proxy:
        with send(proxy, line, header + b"\r\n" + JSON_HEADERS, b"") as client:
            far, _ = proxy.accept()
            client.sendall(bytes(30_000))
        assert read_exactly(far, 30_000) == bytes(30_000)
        assert far.recv(1) == b""


def test_first_matching_rule_overrides_the_detection() -> None:
    rules = (
        RequestBufferingRule(methods=("PATCH",), mode="always"),
        RequestBufferingRule(mode="off"),
    )
    headers, body = b"Upload-Offset: 0\r\n" + CHUNKED, chunk(b"abc") + chunk(b"")
    with run_proxy(rules=site_rules(request_buffering=rules)) as proxy:
        for line, framing in ((b"PATCH /", b"Content-Length: 3"), (b"PUT /", CHUNKED)):
            with send(proxy, line, headers, body):
                assert framing in proxy.accept()[1]


@pytest.mark.parametrize("path", [b"/LIVE/x", b"/x/a%2F..%2Fb"])
def test_unusual_path_does_not_turn_buffering_off(path: bytes) -> None:
    rules = (
        RequestBufferingRule(path=("/live/*",), mode="off"),
        RequestBufferingRule(mode="always"),
    )
    with (
        run_proxy(rules=site_rules(request_buffering=rules)) as proxy,
        send(proxy, b"POST " + path, CHUNKED, chunk(b"abc") + chunk(b"")),
    ):
        assert b"Content-Length: 3" in proxy.accept()[1]


@pytest.mark.slow
def test_unmarked_stream_is_forwarded_once_its_client_pauses() -> None:
    with run_proxy() as proxy, send(proxy, b"POST /", CHUNKED, chunk(b"ping")):
        assert read_exactly(proxy.accept()[0], 9) == chunk(b"ping")


def test_interim_responses_arrive_during_an_upload() -> None:
    headers = b"Upload-Complete: ?1\r\nContent-Length: 9999"
    with run_proxy() as proxy, send(proxy, b"POST /", headers, b"") as client:
        far, _ = proxy.accept()
        location = b"Location: http://127.0.0.1:%d/1\r\n" % far.getsockname()[1]
        with client.makefile("rb") as reader:
            for status in (102, 103, *[104] * 40):
                far.sendall(b"HTTP/1.1 %d Interim\r\n%b\r\n" % (status, location))
                assert reader.readline().startswith(b"HTTP/1.1 %d " % status)
                assert reader.readline() == b"Location: http://site.test/1\r\n"
                assert reader.readline() == b"\r\n"


@pytest.mark.parametrize(
    ("directory", "total_mib", "body_mib", "status"),
    [(".", 16, 1, 413), (".", 2, 16, 503), ("missing", 16, 16, 503), (".", 0, 16, 413)],
)
def test_always_rejects_a_body_that_cannot_get_a_length(
    tmp_path: Path, directory: str, total_mib: int, body_mib: int, status: int
) -> None:
    with (
        run_proxy(
            rules=buffering("always"),
            spill_directory=tmp_path / directory,
            spill_bytes_max=total_mib << 20,
            spill_body_bytes_max=body_mib << 20,
            buffer_bytes_max=64 << 20,
        ) as proxy,
        send(proxy, b"POST /", CHUNKED, b"") as client,
    ):
        with contextlib.suppress(ConnectionError):
            client.sendall(chunk(bytes(5 << 20)))
        assert read_exactly(client, 12) == b"HTTP/1.1 %d" % status


@pytest.mark.parametrize(
    "header",
    [
        b"Content-Range: bytes 0-2/3",
        b"Tus-Resumable: 1.0.0",
        b"Content-Type: application/grpc-web+proto",
        b"Content-Type: application/x-ndjson",
    ],
)
def test_small_body_of_a_streamed_kind_gets_a_length(header: bytes) -> None:
    body = chunk(b"abc") + chunk(b"")
    with run_proxy() as proxy, send(proxy, b"PUT /", header + b"\r\n" + CHUNKED, body):
        assert b"Content-Length: 3" in proxy.accept()[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "header",
    [b"Content-Type: video/mp2t", b"Content-Type: application/stream+json", b"Upload-Offset: 0"],
)
def test_stream_that_never_pauses_reaches_the_origin(header: bytes) -> None:
    with run_proxy() as proxy, send(proxy, b"PUT /", header + b"\r\n" + CHUNKED, b"") as client:
        for _ in range(300):
            client.sendall(chunk(b"frame"))
            if is_readable(proxy.listener, 0.1):
                break
        else:
            pytest.fail("the origin was not contacted")
        assert CHUNKED in proxy.accept()[1]
