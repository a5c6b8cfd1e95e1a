"""Routes and sites without origins, on a running node."""

from __future__ import annotations

import contextlib
import json
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.node_process import DEADLINE_S, ServedNode, request, served, wait_until
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response

FRESH = b"Cache-Control: max-age=600"
CONNECTIONS_MAX = 4
CONFIG = """
[origin]
connections_max = {connections_max}
[admin]
purge_from = ["127.0.0.1"]

[[site]]
hosts = ["site.test"]
origins = ["{own}"]
origin_host = "own.internal"
cache.slice_bytes = "64KiB"

[[site.route]]
cookies = ["preview=1"]
origins = ["{store}"]
cache = false

[[site.route]]
path = ["/api/impatient"]
origins = ["{api}"]
timeouts.first_byte = "50ms"

[[site.route]]
path = ["/api/*"]
origins = ["{api}"]

[[site.route]]
path = ["/media/*", "/files/*", "/api/unreached"]
origins = ["{store}"]
origin_host = "store.internal"
base_path = "/bucket"

[[site.route]]
path = ["/pair/*"]
origins = ["{first}", {{ url = "{backup}", backup = true }}]
health = {{ path = "/healthz", interval = "100ms", timeout = "1m" }}

[[site.route]]
path = ["/failover"]
origins = ["http://127.0.0.1:9", {{ url = "{api}", backup = true }}]

[[site.rewrite]]
path = "/files/*"
to = "/$1"

[[site]]
hosts = ["redirect.test"]
[[site.redirect]]
path = "/old/*"
to = "https://site.test/$1"
[[site.respond]]
path = ["/robots.txt"]
body = "Disallow: /"

[[site]]
hosts = ["routes.test"]
[[site.route]]
path = ["/api/*"]
origins = ["{api}"]

[[site]]
hosts = ["bucket.test"]
[[site.route]]
origins = ["{store}"]
base_path = "/bucket"
"""


@dataclass
class Setup:
    """A node and the origins of its sites."""

    node: ServedNode
    config: Path
    own: RecordingOrigin
    api: RecordingOrigin
    store: RecordingOrigin
    first: RecordingOrigin
    backup: RecordingOrigin

    def send(
        self, path: str, method: str = "GET", body: bytes | None = None, **headers: str
    ) -> tuple[int, dict[str, str], bytes]:
        return request(self.node.edge, method, path, body, {"Host": "site.test", **headers})

    def get_states(self) -> dict[str, str]:
        origins = self.node.get_json("/api/v1/status")[1]["origins"]
        return {origin["url"]: origin["state"] for origin in origins}

    def call_admin(self, method: str, path: str, document: object = None) -> Any:
        headers = self.node.read_operator_headers() | {"Content-Type": "application/json"}
        body = None if document is None else json.dumps(document).encode()
        return json.loads(request(self.node.admin, method, path, body, headers)[2])

    def reload(self, text: str) -> None:
        self.config.write_text(text)
        assert self.call_admin("POST", "/api/v1/config/reload")["applied"]


@pytest.fixture(scope="module")
def setup(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Setup]:
    directory = tmp_path_factory.mktemp("routes")
    with contextlib.ExitStack() as stack:
        names = ("own", "api", "store", "first", "backup")
        origins = {name: stack.enter_context(RecordingOrigin()) for name in names}
        urls = {name: origin.url for name, origin in origins.items()}
        config = directory / "node.toml"
        config.write_text(CONFIG.format(connections_max=CONNECTIONS_MAX, **urls))
        node = stack.enter_context(served(directory, "--no-cluster", "--config", str(config)))
        yield Setup(node, config, **origins)


@pytest.mark.parametrize(
    ("path", "name", "target", "host"),
    [
        ("/page", "own", b"/page", b"own.internal"),
        ("/api", "own", b"/api", b"own.internal"),
        ("/api/a?b=1", "api", b"/api/a?b=1", b"site.test"),
        ("/%61pi/escaped", "api", b"/%61pi/escaped", b"site.test"),
        ("/api/unreached", "api", b"/api/unreached", b"site.test"),
        ("/media/a?b=1", "store", b"/bucket/media/a?b=1", b"store.internal"),
        ("/files/rewritten", "store", b"/bucket/rewritten", b"store.internal"),
        ("/media/../outside", "own", b"/outside", b"own.internal"),
        ("/failover", "api", b"/failover", b"site.test"),
    ],
)
def test_first_matching_route_applies(
    setup: Setup, path: str, name: str, target: bytes, host: bytes
) -> None:
    origin: RecordingOrigin = getattr(setup, name)
    for count in (1, 2, 3):
        assert setup.send(path)[0] == 200
        assert origin.count(target) == count
    assert origin.requests[-1].get(b"host") == host


def test_upload_follows_route(setup: Setup) -> None:
    assert setup.send("/media/upload", "PUT", b"x" * 200_000)[0] == 200
    received = setup.store.requests[-1]
    assert (received.target, received.body) == (b"/bucket/media/upload", b"x" * 200_000)


@pytest.mark.parametrize(
    ("name", "directives"),
    [(b"now", b"no-cache"), (b"background", b"max-age=1, stale-while-revalidate=600")],
)
def test_revalidation_follows_route(setup: Setup, name: bytes, directives: bytes) -> None:
    target = b"/bucket/media/" + name
    lines = (b"Cache-Control: " + directives, b'ETag: "1"', b"Age: 5")
    setup.store.responses[target] = build_response(b"stored", *lines)
    setup.send(f"/media/{name.decode()}")
    setup.store.responses[target] = b'HTTP/1.1 304 Not Modified\r\nETag: "1"\r\n\r\n'
    assert setup.send(f"/media/{name.decode()}")[2] == b"stored"
    wait_until(lambda: setup.store.count(target) == 2, "the revalidation")
    assert setup.store.requests[-1].get(b"if-none-match") == b'"1"'


def test_slices_follow_route(setup: Setup) -> None:
    data = bytes(range(256)) * 1_024

    def respond(received: RecordedRequest) -> None:
        bounds = (received.get(b"range") or b"").removeprefix(b"bytes=").split(b"-")
        first, last = (int(bound or len(data) - 1) for bound in bounds)
        span = b"Content-Range: bytes %d-%d/%d" % (first, last, len(data))
        part = data[first : last + 1]
        received.send(build_response(part, FRESH, b'ETag: "1"', span, status=b"206 Partial"))

    setup.store.responses[b"/bucket/media/video"] = respond
    for first, last in ((0, 9), (200_000, 200_009), (65_000, 140_000)):
        status, _, body = setup.send("/media/video", Range=f"bytes={first}-{last}")
        assert (status, body) == (206, data[first : last + 1])
    assert setup.store.count(b"/bucket/media/video") >= 3


def test_websocket_follows_route(setup: Setup) -> None:
    upgrade = b"Connection: Upgrade\r\nUpgrade: websocket\r\n"
    setup.api.responses[b"/api/socket"] = b"HTTP/1.1 101 OK\r\n" + upgrade + b"\r\nframe"
    with socket.create_connection((setup.node.edge.host, setup.node.edge.port), DEADLINE_S) as sock:
        sock.sendall(b"GET /api/socket HTTP/1.1\r\nHost: site.test\r\n" + upgrade + b"\r\n")
        with sock.makefile("rb") as reader:
            assert reader.readline().startswith(b"HTTP/1.1 101")
            while reader.readline().strip():
                pass
            assert reader.read(5) == b"frame"


def test_route_by_cookie_neither_reads_nor_fills_cache(setup: Setup) -> None:
    setup.own.responses[b"/home"] = build_response(b"public", FRESH + b", public")
    setup.store.responses[b"/home"] = build_response(b"preview", FRESH + b", public")
    for _ in range(2):
        assert setup.send("/home", Cookie="preview=1")[2] == b"preview"
        assert setup.send("/home")[2] == b"public"
    assert (setup.own.count(b"/home"), setup.store.count(b"/home")) == (1, 2)


@pytest.mark.parametrize(
    "segment", ["..%2f", "%2e%2e%2f", "..%5c", "..\\", "..;/", "%252e%252e/", "..%20/", "..%00/"]
)
def test_request_cannot_leave_base_path(setup: Setup, segment: str) -> None:
    count = len(setup.store.requests)
    for host, prefix in (("bucket.test", "/"), ("site.test", "/files/")):
        assert setup.send(f"{prefix}{segment}other/secret", Host=host)[0] == 400
    assert len(setup.store.requests) == count


@pytest.mark.parametrize(
    ("method", "path", "target"),
    [("GET", "/../a", b"/bucket/a"), ("GET", "/", b"/bucket/"), ("OPTIONS", "*", b"*")],
)
def test_base_path_is_a_whole_segment(setup: Setup, method: str, path: str, target: bytes) -> None:
    assert setup.send(path, method, Host="bucket.test")[2] == b"origin: " + target


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        ("http://store.internal/bucket/media/b?c", "http://site.test/media/b?c"),
        ("https://site.test/bucket/media/b", "https://site.test/media/b"),
        ("/bucket/media/b", "/media/b"),
        ("/bucket?c", "/?c"),
        ("/bucket", "/"),
        ("/bucket//evil.test/", "http://site.test//evil.test/"),
        ("/bucket/\\evil.test/", "http://site.test/\\evil.test/"),
        ("/buckets/b", "/buckets/b"),
        ("bucket/b", "bucket/b"),
        ("http://other.test/bucket/b", "http://other.test/bucket/b"),
        ("http://own.internal/bucket/b", "http://own.internal/bucket/b"),
    ],
)
def test_base_path_is_removed_from_redirects(setup: Setup, sent: str, expected: str) -> None:
    lines = (f"Location: {sent}".encode(), f"Refresh: 5; url={sent}".encode())
    setup.store.responses[b"/bucket/media/moved"] = build_response(b"", *lines, status=b"302 Found")
    headers = setup.send("/media/moved")[1]
    assert (headers["location"], headers["refresh"]) == (expected, f"5; url={expected}")


def test_slow_route_does_not_delay_other_paths(setup: Setup) -> None:
    release = threading.Event()

    def hold(received: RecordedRequest) -> None:
        release.wait(DEADLINE_S)
        received.send(build_response(b"late"))

    setup.api.responses[b"/api/held"] = setup.api.responses[b"/api/impatient"] = hold
    with ThreadPoolExecutor(2 * CONNECTIONS_MAX) as threads:
        try:
            assert setup.send("/api/impatient")[0] == 504
            held = [
                threads.submit(setup.send, "/api/held", "POST") for _ in range(2 * CONNECTIONS_MAX)
            ]
            # Half of the connections are reserved for other clients.
            wait_until(lambda: setup.api.count(b"/api/held") >= CONNECTIONS_MAX // 2, "requests")
            assert [setup.send(path)[0] for path in ("/other", "/media/other")] == [200, 200]
            assert setup.api.count(b"/api/held") <= CONNECTIONS_MAX
            assert not any(each.done() for each in held)
        finally:
            release.set()
        assert {each.result()[2] for each in held} == {b"late"}


def test_route_has_own_health_checks(setup: Setup) -> None:
    for status, state, used in (
        (b"500 Down", "down", setup.backup),
        (b"200 OK", "up", setup.first),
    ):
        setup.first.responses[b"/healthz"] = build_response(b"", status=status)
        wait_until(lambda: setup.get_states()[setup.first.url] == state, state)  # noqa: B023
        setup.send(f"/pair/{state}")
        assert used.count(f"/pair/{state}".encode()) == 1
    assert setup.own.count(b"/healthz") == setup.api.count(b"/healthz") == 0


def test_site_without_origins(setup: Setup) -> None:
    status, headers, _ = setup.send("/old/a", Host="redirect.test")
    assert (status, headers["location"]) == (308, "https://site.test/a")
    assert setup.send("/robots.txt", Host="redirect.test")[2] == b"Disallow: /"
    assert setup.send("/api/only", Host="routes.test")[2] == b"origin: /api/only"
    for host in ("redirect.test", "routes.test"):
        for method, path in (("GET", "/"), ("POST", "/"), ("GET", "/.well-known/acme-challenge/x")):
            status, headers, _ = setup.send(path, method, Host=host)
            assert (status, headers["cache-status"]) == (404, "NeuroCache; detail=no-route")
        assert setup.send("/.well-known/neurocache-ready", Host=host)[0] == 200
        assert setup.send("/", "PURGE", Host=host)[0] == 200


def test_admin_api_reports_routes(setup: Setup) -> None:
    def explain(url: str) -> Any:
        return setup.call_admin("POST", "/api/v1/explain", {"url": url})

    site = explain("http://site.test/files/a")["site"]
    assert (site["origins"], site["origin_target"]) == ([setup.store.url], "/bucket/a")
    assert explain("http://site.test/a")["site"]["origins"] == [setup.own.url]
    assert explain("http://routes.test/a")["decision"]["reason"] == "no-route"
    for name, origins in (("routes.test", [setup.api.url]), ("redirect.test", [])):
        assert setup.call_admin("GET", f"/api/v1/site?name={name}")["origins"] == origins
    status = setup.node.get_json("/api/v1/status")[1]
    assert setup.api.url in {origin["url"] for origin in status["origins"]}
    metrics = setup.node.get("/metrics", admin=True)[2].decode()
    assert f'neurocache_origin_up{{origin="{setup.api.url}"}} 1' in metrics


def test_reload_adds_and_retires_route(setup: Setup) -> None:
    original = setup.config.read_text()
    with RecordingOrigin() as added:
        route = f'[[site.route]]\npath = ["/new"]\norigins = ["{added.url}"]\n'
        setup.reload(original.replace("[[site.route]]\n", f"{route}[[site.route]]\n", 1))
        setup.send("/new")
        assert added.url in setup.get_states()
        setup.reload(original)
        setup.send("/new")
        assert (added.count(b"/new"), setup.own.count(b"/new")) == (1, 1)
        assert added.url not in setup.get_states()
