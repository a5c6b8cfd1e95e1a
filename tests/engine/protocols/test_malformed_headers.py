"""HTTP/1.1, HTTP/2 and HTTP/3 reject the same malformed requests.

Source: RFC 9112 section 5; RFC 9113 sections 8.1 to 8.3; RFC 9114 sections 4.1 to 4.3 and 10.3.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace

import pytest
from aioquic.h3.connection import encode_frame

from neuro._core.engine import ClosedEvent, RequestEvent
from neuro.engine.cache.http_messages import ANY_COOKIE
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.http2_client import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PROTOCOL_ERROR,
    Http2Client,
    block,
    frame,
)
from tests.engine.protocols.quic_client import Http3Response, QuicClient
from tests.support.certificates import make_certificate

MESSAGE_ERROR = 0x10E
REJECTIONS = {b"URI Too Long\n": 414, b"Request Header Fields Too Large\n": 431}
HOST_LINE = ("host", HOST)


@dataclass(frozen=True)
class Request:
    """A test request. `lines` are appended to valid headers, and `pseudo` replaces the
    pseudo-headers.
    """

    lines: tuple[tuple[str, str], ...] = ()
    pseudo: tuple[tuple[str, str], ...] | None = None
    path: str = "/a"
    body: bytes = b""
    trailer: tuple[tuple[str, str], ...] = ()
    old_takes: bool = False
    """The same bytes are valid in HTTP/1.1, where they have a different meaning."""

    @property
    def is_new(self) -> bool:
        """Whether the request cannot be expressed in HTTP/1.1."""
        return self.old_takes or self.pseudo is not None

    def head(self, scheme: str) -> tuple[tuple[str, str], ...]:
        method = "POST" if self.body else "GET"
        usual = (
            (":method", method),
            (":scheme", scheme),
            (":authority", HOST),
            (":path", self.path),
        )
        return (usual if self.pseudo is None else self.pseudo) + self.lines


def line(name: str, value: str = "x", *, old_takes: bool = False) -> Request:
    return Request(((name, value),), old_takes=old_takes)


def pseudo(*lines: tuple[str, str]) -> Request:
    return Request(pseudo=lines)


METHOD, SCHEME, AUTHORITY, PATH = (
    (":method", "GET"),
    (":scheme", "https"),
    (":authority", HOST),
    (":path", "/a"),
)

MALFORMED: dict[str, Request] = {
    **{f"{byte!r} in a value": line("a", f"b{byte}c") for byte in "\r\n\0\x01\x7f"},
    **{f"{byte!r} in a name": line(f"a{byte}b") for byte in "\r\n\0 (\x7f\xe9"},
    "':' in a name": line("a:b", old_takes=True),
    "space behind a name": line("a "),
    "an empty name": line(""),
    "CRLF and a field of its own": line("a", "b\r\nc: d", old_takes=True),
    "a name in capitals": line("A", old_takes=True),
    **{f"{byte!r} first in a value": line("a", f"{byte}b", old_takes=True) for byte in " \t"},
    **{f"{byte!r} last in a value": line("a", f"b{byte}", old_takes=True) for byte in " \t"},
    "connection": line("connection", "close", old_takes=True),
    "keep-alive": line("keep-alive", "timeout=5", old_takes=True),
    "proxy-connection": line("proxy-connection", "close", old_takes=True),
    "upgrade": line("upgrade", "h2c", old_takes=True),
    "transfer-encoding": line("transfer-encoding", "chunked", old_takes=True),
    "te, and not for trailers": line("te", "gzip", old_takes=True),
    "another host": line("host", "other.test", old_takes=True),
    "a host that is none": line("host", "a/b"),
    "two lengths": Request((("content-length", "1"), ("content-length", "1")), body=b"x"),
    "a length that is no number": Request((("content-length", "1x"),), body=b"x"),
    "no method": pseudo(SCHEME, AUTHORITY, PATH),
    "no scheme": pseudo(METHOD, AUTHORITY, PATH),
    "no path": pseudo(METHOD, SCHEME, AUTHORITY),
    "no authority": pseudo(METHOD, SCHEME, PATH),
    "an empty path": pseudo(METHOD, SCHEME, AUTHORITY, (":path", "")),
    "a path without a slash": pseudo(METHOD, SCHEME, AUTHORITY, (":path", "a")),
    "a path with a space": pseudo(METHOD, SCHEME, AUTHORITY, (":path", "/a b")),
    "a method that is no token": pseudo((":method", "G T"), SCHEME, AUTHORITY, PATH),
    "two methods": pseudo(METHOD, METHOD, SCHEME, AUTHORITY, PATH),
    "two paths": pseudo(METHOD, SCHEME, AUTHORITY, PATH, PATH),
    "a pseudo-field behind a field": pseudo(METHOD, SCHEME, AUTHORITY, ("a", "b"), PATH),
    "a pseudo-field that does not exist": pseudo(METHOD, SCHEME, AUTHORITY, PATH, (":a", "b")),
    "a pseudo-header of responses": pseudo(METHOD, SCHEME, AUTHORITY, PATH, (":status", "200")),
    ":protocol without CONNECT": pseudo(
        METHOD, SCHEME, AUTHORITY, PATH, (":protocol", "websocket")
    ),
}

BROKEN_OFF: dict[str, Request] = {
    "a length of less than came": Request((("content-length", "3"),), body=b"hello"),
    "a length of more than came": Request((("content-length", "9"),), body=b"hello"),
    "a pseudo-field in a trailer": Request(body=b"hello", trailer=(PATH,)),
}
"""Requests that turn out to be malformed only after the response has started."""


@pytest.fixture(scope="module")
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as made:
        made.engine.set_certificates([make_certificate(HOST)])
        for scheme in ("http", "https"):
            made.put(key=f"{scheme}://{HOST}/a".encode(), body=b"hello", flags=ANY_COOKIE)
        yield made


def send_over_http1(driver: EngineDriver, request: Request) -> int:
    """Send the request and return the status."""
    names_host = any(name == "host" for name, _ in request.lines)
    lines = request.lines if names_host else (HOST_LINE, *request.lines)
    text = "".join(f"{name}: {value}\r\n" for name, value in lines)
    method = "POST" if request.body else "GET"
    path = dict(request.head("http"))[":path"]
    with closing(driver.client()) as client:
        client.send(f"{method} {path} HTTP/1.1\r\n{text}\r\n".encode("latin-1") + request.body)
        return client.read_response().status


def send_over_http2(driver: EngineDriver, request: Request) -> int:
    """Send the request and return the status or the error code."""
    client = Http2Client(driver.engine.port)
    with closing(client):
        headers = [(a.encode("latin-1"), b.encode("latin-1")) for a, b in request.head("http")]
        stream = client.send_header_block(block(*headers), is_end=not request.body)
        if request.body:
            client.send(frame(DATA, 0 if request.trailer else END_STREAM, stream, request.body))
        if request.trailer:
            client.send(frame(HEADERS, END_HEADERS | END_STREAM, stream, block(*request.trailer)))
        response = client.responses[stream]
        while not response.is_whole and response.reset is None and client.goaway is None:
            client.read_frame()
        if response.status == -1:  # The client decodes only statuses in the HPACK static table.
            return REJECTIONS.get(response.body, -1)
        return response.status or response.reset or client.goaway or 0


def send_over_http3(driver: EngineDriver, request: Request) -> int:
    """Send the request and return the status or the error code."""
    client = QuicClient(driver.engine.port)
    with closing(client):
        client.pump(lambda: client.quic._handshake_confirmed)
        stream = client.quic.get_next_available_stream_id()
        response = client.responses[stream] = Http3Response()
        data = encode_frame(HEADERS, section(request.head("https")))
        if request.body:
            data += encode_frame(DATA, request.body)
        if request.trailer:
            data += encode_frame(HEADERS, section(request.trailer))
        client.quic.send_stream_data(stream, data, end_stream=True)
        client.pump(lambda: bool(response.is_over or response.reset_code or client.closed))
        closed = client.closed.error_code if client.closed else 0
        return response.status or response.reset_code or closed


def section(lines: tuple[tuple[str, str], ...]) -> bytes:
    """Encode uncompressed literals with literal names (RFC 9204 section 4.5.6)."""
    out = bytearray(2)
    for name, value in lines:
        for text, first, prefix in ((name, 0x20, 7), (value, 0, 127)):
            data = text.encode("latin-1")
            out.append(first | min(len(data), prefix))
            if (rest := len(data) - prefix) >= 0:
                while rest >= 128:
                    out.append(128 | rest & 127)
                    rest >>= 7
                out.append(rest)
            out += data
    return bytes(out)


def test_well_formed_request_is_served(driver: EngineDriver) -> None:
    for request in (Request(), line("a", "b \t\xe9"), line("te", "trailers")):
        for send_request in (send_over_http1, send_over_http2, send_over_http3):
            assert send_request(driver, request) == 200


@pytest.mark.parametrize("name", MALFORMED)
def test_all_protocols_reject_the_same_requests(driver: EngineDriver, name: str) -> None:
    request = MALFORMED[name]
    if not request.is_new:
        assert send_over_http1(driver, request) == 400
    assert send_over_http2(driver, request) in (PROTOCOL_ERROR, 400)
    assert send_over_http3(driver, request) in (MESSAGE_ERROR, 400)
    driver.assert_not_forwarded()


@pytest.mark.parametrize("name", BROKEN_OFF)
def test_late_malformation_aborts_the_response(driver: EngineDriver, name: str) -> None:
    for send_request, error in (
        (send_over_http2, PROTOCOL_ERROR),
        (send_over_http3, MESSAGE_ERROR),
    ):
        assert send_request(driver, replace(BROKEN_OFF[name], path="/cache/a")) == error
        driver.next_event(RequestEvent)
        while not isinstance(event := driver.next_any(), ClosedEvent):
            pass
        assert not event.is_complete


PARSED_LISTS = [
    "accept",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "cdn-loop",
    "forwarded",
    "if-match",
    "if-none-match",
    "pragma",
    "via",
    "x-forwarded-for",
]
TOO_MANY_ITEMS: dict[str, tuple[Request, int]] = {
    **{name: (line(name, "a," * 129), 431) for name in PARSED_LISTS},
    "members on several lines": (Request((("accept", "a," * 50),) * 3), 431),
    "parameters": (line("accept", "a;" * 129), 431),
    "escapes": (line("cache-control", 'a="' + "\\a" * 129 + '"'), 431),
    "one long member": (line("accept", "a" * 8193), 431),
    "cookies": (line("cookie", "a=1; " * 512 + "a=1"), 431),
    "split cookies": (Request((("cookie", "a;" * 30),) * 20), 431),
    "any other header": (line("x-in-vary", "a," * 2049), 431),
    "query parameters": (pseudo(METHOD, SCHEME, AUTHORITY, (":path", "/?" + "a&" * 1024)), 414),
    "path segments": (pseudo(METHOD, SCHEME, AUTHORITY, (":path", "/a" * 513)), 414),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", TOO_MANY_ITEMS)
def test_too_many_items_are_rejected_by_every_protocol(driver: EngineDriver, name: str) -> None:
    request, status = TOO_MANY_ITEMS[name]
    for send_request in (send_over_http1, send_over_http2, send_over_http3):
        assert send_request(driver, request) == status
    driver.assert_not_forwarded()


@pytest.mark.parametrize("value", ["a," * 129, "a" * 9_000], ids=["members", "bytes"])
def test_rejection_of_a_head_request_has_no_body(driver: EngineDriver, value: str) -> None:
    with closing(driver.client()) as client:
        client.send(f"HEAD /a HTTP/1.1\r\nHost: {HOST}\r\nAccept: {value}\r\n\r\n".encode())
        received = b"".join(iter(lambda: client.socket.recv(4096), b""))
    assert received.startswith(b"HTTP/1.1 431") and received.endswith(b"\r\n\r\n")

    lines = ((":method", "HEAD"), SCHEME, AUTHORITY, PATH, ("accept", value))
    with closing(Http2Client(driver.engine.port)) as http2:
        encoded = block(*((name.encode(), text.encode()) for name, text in lines))
        response = http2.responses[http2.send_header_block(encoded, is_end=True)]
        while not response.is_whole:
            http2.read_frame()
    assert response.status != 200 and response.body == b""


@pytest.mark.parametrize("name", ["connection", "te"])
def test_long_hop_by_hop_lists_are_rejected(driver: EngineDriver, name: str) -> None:
    assert send_over_http1(driver, line(name, "a," * 129)) == 431


def test_the_longest_lists_of_real_clients_are_accepted(driver: EngineDriver) -> None:
    cookies = [f"_ga_{number}=GS1.1.1700000000.1" for number in range(180)]
    others = (
        ("accept-language", ",".join(f"x-{number};q=0.5" for number in range(64))),
        ("if-none-match", ", ".join(f'"{number}"' for number in range(100))),
        ("x-state", "[" + "1," * 500 + "1]"),
    )
    for send_request in (send_over_http1, send_over_http2, send_over_http3):
        assert send_request(driver, Request((("cookie", "; ".join(cookies)), *others))) == 200
    for send_request in (send_over_http2, send_over_http3):
        assert (
            send_request(driver, Request((*(("cookie", each) for each in cookies), *others))) == 200
        )
