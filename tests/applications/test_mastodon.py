"""The Mastodon recipe in front of stand-ins for the web server, the streaming server and S3."""

from __future__ import annotations

import contextlib
import http.client
import re
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.support.node_process import DEADLINE_S, ServedNode, request, served
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow

FILES = "files.example.org"
PNG = b"Content-Type: image/png"


@dataclass
class Instance:
    """A node with both configuration blocks of the recipe, and its origins."""

    node: ServedNode
    web: RecordingOrigin
    streaming: RecordingOrigin
    storage: RecordingOrigin

    def send(
        self, path: str, method: str = "GET", **headers: str
    ) -> tuple[int, dict[str, str], bytes]:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return request(self.node.edge, method, path, headers={"Host": "example.org", **named})

    def connect(self) -> socket.socket:
        return socket.create_connection((self.node.edge.host, self.node.edge.port), DEADLINE_S)


@pytest.fixture(scope="module")
def instance(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Instance]:
    page = (ROOT / "docs/recipes/mastodon.md").read_text()
    text = "".join(re.findall(r"```toml\n(.*?)```", page, re.DOTALL))
    directory, origins = tmp_path_factory.mktemp("mastodon"), []
    with contextlib.ExitStack() as stack:
        for url in ("http://127.0.0.1:9000", "http://127.0.0.1:4000", "https://s3.example.net"):
            origins.append(stack.enter_context(RecordingOrigin()))
            text = text.replace(f'"{url}"', f'"{origins[-1].url}"')
        (directory / "neurocache.toml").write_text(text)
        yield Instance(stack.enter_context(served(directory, "--no-cluster")), *origins)


def test_public_page_is_shared_only_without_a_session(instance: Instance) -> None:
    lines = (b"Cache-Control: max-age=600, public", b"Vary: Accept, Accept-Language, Cookie")
    instance.web.responses[b"/@alice"] = build_response(b"profile", *lines)
    instance.send("/@alice", X_Real_IP="10.0.0.1", Proxy="http://evil.test")
    received = instance.web.requests[-1]
    assert (received.get(b"host"), received.get(b"x-real-ip")) == (b"example.org", b"127.0.0.1")
    assert received.get(b"proxy") is None
    instance.send("/@alice")
    assert "; hit" in instance.send("/@alice")[1]["cache-status"]
    assert "; hit" not in instance.send("/@alice", Cookie="_mastodon_session=1")[1]["cache-status"]


def test_response_for_a_token_or_signature_is_not_shared(instance: Instance) -> None:
    for name in ("Authorization", "Signature"):
        path = f"/api/v1/{name}"
        instance.web.responses[path.encode()] = build_response(b"secret")
        instance.send(path, "GET", **{name: "x"})
        assert instance.web.requests[-1].get(name.encode()) == b"x"
        instance.web.responses[path.encode()] = build_response(b"", status=b"401 Unauthorized")
        assert instance.send(path)[0] == 401


def test_uploaded_file_is_shared_and_cannot_run(instance: Instance) -> None:
    modified = b"Last-Modified: Sun, 13 Sep 2020 12:26:40 GMT"
    instance.web.responses[b"/system/a.png"] = build_response(b"image", PNG, modified)
    instance.send("/system/a.png")
    headers = instance.send("/system/a.png", Cookie="_mastodon_session=1")[1]
    assert instance.web.count(b"/system/a.png") == 1
    assert "cache-control" not in headers
    assert headers["content-security-policy"].startswith("default-src 'none'")


def test_deleted_post_is_cached_for_the_time_that_mastodon_sets(instance: Instance) -> None:
    ttl = b"Cache-Control: max-age=180, public"
    instance.web.responses[b"/@alice/1"] = build_response(b"", ttl, status=b"410 Gone")
    assert [instance.send("/@alice/1")[0] for _ in range(2)] == [410, 410]
    assert instance.web.count(b"/@alice/1") == 1


def test_large_upload_is_rejected(instance: Instance) -> None:
    assert instance.send("/api/v2/media", "POST", Content_Length=str(101 << 20))[0] == 413
    assert request(instance.node.edge, "POST", "/api/v2/media", bytes(2 << 20))[0] == 200
    assert instance.web.count(b"/api/v2/media") == 1


def test_websocket_reaches_the_streaming_server(instance: Instance) -> None:
    upgrade = b"Connection: Upgrade\r\nUpgrade: websocket\r\n"
    instance.streaming.responses[b"/api/v1/streaming"] = (
        b"HTTP/1.1 101 Switching Protocols\r\n" + upgrade + b"\r\nframe"
    )
    with instance.connect() as sock, sock.makefile("rb") as reader:
        line = b"GET /api/v1/streaming?stream=user HTTP/1.1\r\nHost: example.org\r\n"
        sock.sendall(line + upgrade + b"\r\n")
        assert reader.readline().startswith(b"HTTP/1.1 101")
        while reader.readline().strip():
            pass
        assert reader.read(5) == b"frame"
    assert instance.streaming.requests[-1].target == b"/api/v1/streaming?stream=user"


def test_events_arrive_before_the_stream_ends(instance: Instance) -> None:
    has_arrived = threading.Event()

    def stream(received: RecordedRequest) -> None:
        head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked"
        received.send(head + b"\r\n\r\n9\r\ndata: 1\n\n\r\n")
        has_arrived.wait(2 * DEADLINE_S)

    instance.streaming.responses[b"/api/v1/streaming/public"] = stream
    edge = instance.node.edge
    client = http.client.HTTPConnection(edge.host, edge.port, timeout=DEADLINE_S)
    try:
        client.request("GET", "/api/v1/streaming/public", headers={"Accept-Encoding": "gzip"})
        assert client.getresponse().read(9) == b"data: 1\n\n"
    finally:
        has_arrived.set()
        client.close()


def test_media_host_caches_files_of_the_bucket(instance: Instance) -> None:
    lines = (PNG, b"Set-Cookie: a=b", b"x-amz-request-id: 1")
    instance.storage.responses[b"/my-bucket/cache/a.png"] = build_response(b"image", *lines)
    for query in ("?acl", ""):
        status, headers, body = instance.send(
            f"/cache/a.png{query}", Host=FILES, Origin="https://example.org", Authorization="x"
        )
        assert (status, body, headers["access-control-allow-origin"]) == (200, b"image", "*")
        assert headers["cache-control"] == "public, max-age=31536000"
        assert not {"set-cookie", "x-amz-request-id"} & headers.keys()
    first, reduced = instance.storage.take()
    for received in (first, reduced):
        assert received.target == b"/my-bucket/cache/a.png"
        assert received.get(b"authorization") is None
        assert received.get(b"host") == instance.storage.url.removeprefix("http://").encode()
    cache_status = instance.send("/cache/a.png", Host=FILES)[1]["cache-status"]
    ttl = re.search(r"hit; ttl=(\d+)", cache_status)
    assert ttl is not None and 86_400 < int(ttl[1]) <= 2 * 86_400


def test_media_host_exposes_nothing_else(instance: Instance) -> None:
    for method, path, status in (
        ("DELETE", "/a.png", 405),
        ("PUT", "/a.png", 405),
        ("GET", "/", 404),
        ("GET", "//?list-type=2", 404),
        ("GET", "/..%2fother-bucket/a", 400),
    ):
        assert instance.send(path, method, Host=FILES)[0] == status
    assert not instance.storage.take()
    instance.storage.responses[b"/my-bucket/new.png"] = build_response(b"", status=b"404 Not Found")
    assert "cache-control" not in instance.send("/new.png", Host=FILES)[1]
    instance.storage.take()
