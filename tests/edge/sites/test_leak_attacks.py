"""Information leak and cache deception attacks (scenarios 21, 25, 35, 36 and 42)."""

from __future__ import annotations

import gzip
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

from tests.support.attack_target import FRESH, HOST, Target
from tests.support.recording_origin import build_response

Start = Callable[..., AbstractContextManager[Target]]

DEBUG_FIELDS = (
    b"X-Debug: 1",
    b"Fastly-Debug: 1",
    b"Pragma: akamai-x-get-cache-key",
    b"X-Cache-Debug: key",
    b"Cache-Status: neurocache; key=x",
)


def test_no_client_is_told_the_key(target: Target) -> None:
    """Scenario 21: no client is trusted, so none gets `key`, whatever headers it sends."""
    path = target.fresh_path("key")
    target.origin.responses[path] = build_response(b"page", FRESH)
    for lines in ((), *((line,) for line in DEBUG_FIELDS)):
        response = target.get(path, *lines)
        status = response.get(b"Cache-Status") or b""
        assert status.startswith(b"NeuroCache")
        assert b"key=" not in status
        assert not [name for name, _ in response.fields if b"key" in name.lower()]


PROMISES = (
    (b"/x.css", b"text/html", False),
    (b"/x.js?v=1", b"text/html; charset=utf-8", False),
    (b"/x.css", b"text/css; charset=utf-8", True),
    (b"/x.png", b"application/octet-stream", True),
    (b"/page.html", b"text/html", True),
    (b"/x.jpg", b"", False),
)
"""What a path ends with, the type that comes, and whether that may be stored."""


def test_type_that_the_path_does_not_promise_is_not_stored_where_told_so(
    start_target: Start,
) -> None:
    """Scenario 25, with `--set cache.check_content_type=true`."""
    with start_target("--set", "cache.check_content_type=true") as target:
        for number, (tail, media_type, is_stored) in enumerate(PROMISES):
            path = b"/account/%d%b" % (number, tail)
            lines = (FRESH, b"Content-Type: " + media_type) if media_type else (FRESH,)
            target.origin.responses[path.partition(b"?")[0]] = build_response(b"page", *lines)
            for _ in range(2):
                assert target.get(path).body == b"page"
            assert target.origin.count(path) == (1 if is_stored else 2), (tail, media_type)


@pytest.mark.parametrize("name", [b".*", b"a|b", b"(", b"[a-z]+", b"", b"*"])
def test_group_name_is_never_a_pattern(target: Target, name: bytes) -> None:
    """Scenario 35, for cache groups: exactly the named group goes."""
    stays, goes, change = (target.fresh_path(word) for word in ("stays", "goes", "change"))
    target.origin.responses[stays] = build_response(b"1", FRESH, b'Cache-Groups: "abc"')
    target.origin.responses[goes] = build_response(b"2", FRESH, b'Cache-Groups: "%b"' % name)
    target.origin.responses[change] = build_response(b"3", b'Cache-Group-Invalidation: "%b"' % name)
    target.get(stays)
    target.get(goes)
    target.get(change, b"Content-Length: 0", method=b"POST")
    target.get(stays)
    target.get(goes)
    assert (target.origin.count(stays), target.origin.count(goes)) == (1, 2)


FRAMES = [
    b'\x00\x00\x00\x10{"op":"status"}\n\n',
    b"\x00\x00\x00\x02\x81\xa1",
    b"\x16\x03\x01\x00\x05hello",
]


@pytest.mark.parametrize("data", FRAMES)
def test_public_port_speaks_neither_raft_nor_the_client_protocol(
    target: Target, data: bytes
) -> None:
    """Scenario 36: frames get 400 or nothing, what is no TLS an alert, and the connection ends."""
    with (
        target.nothing_arrives(),
        socket.create_connection(("127.0.0.1", target.node.edge.port), timeout=20) as connection,
    ):
        connection.sendall(data + b"\r\n\r\n")
        response = b""
        while received := connection.recv(4096):
            response += received
        assert response == b"" or response.startswith((b"HTTP/1.1 400 ", b"\x15\x03"))


def test_encoded_body_is_never_decoded(target: Target) -> None:
    """Scenario 42: 32 MiB of zeros travel and are stored as the 32 KiB that came."""
    path = target.fresh_path("bomb")
    packed = gzip.compress(bytes(32 << 20), mtime=0)
    target.origin.responses[path] = build_response(packed, FRESH, b"Content-Encoding: gzip")
    for _ in range(2):
        response = target.send_raw(
            b"GET " + path + b" HTTP/1.1\r\n" + HOST + b"Accept-Encoding: gzip\r\n\r\n"
        )
        assert response.body == packed
    assert target.origin.count(path) == 1
