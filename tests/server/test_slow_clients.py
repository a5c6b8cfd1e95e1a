"""Slow clients occupy neither the origin nor other readers, and aborted requests are recorded."""

from __future__ import annotations

import contextlib
import functools
import http.client
import json
import re
import resource
import socket
import struct
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.engine.disk import file_system
from tests.engine.engine_driver import HOST
from tests.engine.protocols.http2_client import Http2Client
from tests.engine.protocols.quic_client import QuicClient
from tests.support.node_process import (
    DEADLINE_S,
    ServedNode,
    list_open_files,
    request,
    served,
    wait_until,
)
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

MIB = 1 << 20
DATA = Random(1).randbytes(MIB + 1) * 40
LARGE = 14 * MIB
"""More than the kernel buffers on the way, and within the limit for one body."""
BODY_BYTES_MAX = 16 * MIB
FORM = "Content-Type: multipart/form-data; boundary=x"

CONFIG = f"""
[edge]
spill_bytes_max = "25MiB"
spill_body_bytes_max = "16MiB"

[cache]
object_bytes_max = "16MiB"

[log]
access = true
access_format = "json"
access_file = "{{log}}"

[[site]]
hosts = ["{HOST}"]
origins = ["{{origin}}"]

[[site.request_buffering]]
path = ["/always"]
mode = "always"
"""


def respond(finished: set[str], request: RecordedRequest) -> None:
    """Serve `/OPTIONS/SIZE`, or a request body's checksum. Add paths that the node has read to `finished`."""
    if request.method == b"POST":
        request.respond(b"%d" % zlib.crc32(request.body))
        return
    path, connection = request.target.decode(), request.socket
    assert connection is not None
    connection.settimeout(None)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 17)
    if "silent" in path:
        connection.recv(1)
    body = DATA[: int(path.rpartition("/")[2])]
    directive = b"max-age=600" if "cacheable" in path else b"private"
    framing = b"Content-Length: %d" % (len(body) + ("truncated" in path))
    if "chunked" in path:
        framing = b"Transfer-Encoding: chunked"
        body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nCache-Control: %b\r\n%b\r\n\r\n"
    request.send(head % (directive, framing))
    request.send(body)
    if "truncated" in path:
        connection.shutdown(socket.SHUT_WR)
    connection.recv(1)  # The node closes the connection when it has read everything.
    finished.add(path)


@dataclass
class Site:
    node: ServedNode
    origin: RecordingOrigin
    finished: set[str]
    log: Path

    def send(
        self, path: str, *headers: str, method: str = "GET", address: str = "127.0.0.1"
    ) -> socket.socket:
        """Send request headers on a connection with a small receive buffer."""
        client = socket.socket()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.settimeout(DEADLINE_S)
        client.bind((address, 0))
        client.connect(self.node.edge)
        lines = (f"{method} {path} HTTP/1.1", f"Host: {HOST}", *headers, "", "")
        client.sendall("\r\n".join(lines).encode())
        return client

    def read_metric(self, pattern: str) -> int:
        page = self.node.get("/metrics", admin=True)[2].decode()
        return int(sum(map(float, re.findall(rf"(?m)^neurocache_{pattern} (\S+)$", page))))

    def wait_for_spill(self, size_bytes: int) -> None:
        wait_until(lambda: self.read_metric("spill_bytes") == size_bytes, f"{size_bytes} on disk")

    def wait_for_origin(self, path: str) -> None:
        wait_until(lambda: path in self.finished, "the origin connection is released")

    def read_log(self, path: str) -> list[dict[str, Any]]:
        entries = map(json.loads, self.log.read_text().split("\n")[:-1])
        return [entry for entry in entries if entry["target"] == path]

    def list_deleted_files(self) -> list[str]:
        targets = map(str, list_open_files(self.node.process.worker_pid))
        return [each for each in targets if re.search(r"/(\.spill-|#)\w+ \(deleted\)", each)]


def read_body(client: socket.socket) -> bytes:
    with contextlib.closing(http.client.HTTPResponse(client)) as response:
        response.begin()
        return response.read()


def assert_body(body: bytes, size: int) -> None:
    assert (len(body), zlib.crc32(body)) == (size, zlib.crc32(DATA[:size]))


@contextlib.contextmanager
def start_site(directory: Path, *args: str) -> Iterator[Site]:
    with RecordingOrigin() as origin:
        finished = set[str]()
        origin.default = functools.partial(respond, finished)
        config, log = directory / "config.toml", directory / "access.log"
        config.write_text(CONFIG.format(origin=origin.url, log=log))
        with served(directory, "--config", str(config), *args, memory="256MiB") as node:
            yield Site(node, origin, finished, log)


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with start_site(tmp_path_factory.mktemp("slow-clients")) as site:
        yield site


@pytest.fixture
def site(shared_site: Site) -> Iterator[Site]:
    yield shared_site
    shared_site.wait_for_spill(0)
    wait_until(lambda: not shared_site.list_deleted_files(), "temporary files are closed")


# Paths that start with a dot are served by Python.
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "chunked", ".plain", ".chunked"])
def test_origin_is_released_before_the_client_reads(site: Site, kind: str) -> None:
    with site.send(path := f"/{kind}/{LARGE}") as client:
        site.wait_for_origin(path)
        assert len(site.list_deleted_files()) == 1
        assert_body(read_body(client), LARGE)


@pytest.mark.slow
def test_truncated_response_stays_truncated(site: Site) -> None:
    with site.send(path := f"/truncated/{LARGE}") as client:
        site.wait_for_origin(path)
        with pytest.raises(http.client.IncompleteRead) as raised:
            read_body(client)
    assert len(raised.value.partial) > LARGE - MIB


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["quota", ".quota"])
def test_one_body_and_one_client_leave_space_for_others(site: Site, kind: str) -> None:
    path = f"/{kind}/{len(DATA)}"
    with site.send(path) as first:
        site.wait_for_spill(BODY_BYTES_MAX)
        with site.send(path):
            site.wait_for_spill(20 * MIB)
            with site.send(path, address="127.0.0.2"):
                site.wait_for_spill(24 * MIB)
        assert_body(read_body(first), len(DATA))


@pytest.mark.slow
def test_failed_writes_lose_no_bytes(site: Site) -> None:
    pid, errors = site.node.process.worker_pid, site.read_metric("spill_errors_total")
    limits = resource.prlimit(pid, resource.RLIMIT_FSIZE)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (MIB + 1, limits[1]))
    try:
        with site.send("/failing", FORM, f"Content-Length: {3 * MIB}", method="POST") as client:
            client.sendall(DATA[: 3 * MIB])
            assert int(read_body(client)) == zlib.crc32(DATA[: 3 * MIB])
        # The node tries to write again after it has freed a block, so there may be several errors.
        request_errors = site.read_metric("spill_errors_total")
        assert request_errors > errors
        with site.send(f"/failing/{LARGE}") as client:
            wait_until(lambda: site.read_metric("spill_errors_total") > request_errors, "an error")
            assert_body(read_body(client), LARGE)
    finally:
        resource.prlimit(pid, resource.RLIMIT_FSIZE, limits)


@pytest.mark.parametrize("kind", ["cacheable-chunked", ".cacheable-chunked"])
@pytest.mark.slow
def test_first_reader_does_not_set_the_speed_of_a_fill(site: Site, kind: str) -> None:
    with site.send(path := f"/{kind}/{LARGE}") as first:
        first.recv(1, socket.MSG_PEEK)
        with site.send(path) as second:
            assert_body(read_body(second), LARGE)
        assert_body(read_body(first), LARGE)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["cacheable-chunked", ".cacheable-chunked"])
def test_slow_first_reader_gets_a_body_that_outgrows_the_cache(site: Site, kind: str) -> None:
    with site.send(path := f"/{kind}/{20 * MIB}") as client:
        site.wait_for_origin(path)
        assert_body(read_body(client), 20 * MIB)


@pytest.mark.slow
@pytest.mark.parametrize("size", [3 * MIB, BODY_BYTES_MAX + MIB])
def test_upload_is_received_before_the_origin_is_contacted(site: Site, size: int) -> None:
    with site.send(path := f"/up/{size}", FORM, f"Content-Length: {size}", method="POST") as client:
        client.sendall(DATA[: 2 * MIB])
        site.wait_for_spill(2 * MIB)
        assert not site.origin.has_received(path)
        client.sendall(DATA[2 * MIB : size])
        assert int(read_body(client)) == zlib.crc32(DATA[:size])


def test_abandoned_upload_never_reaches_the_origin(site: Site) -> None:
    with site.send("/abandoned", FORM, f"Content-Length: {LARGE}", method="POST") as client:
        client.sendall(DATA[:MIB])
        site.wait_for_spill(MIB)
    wait_until(lambda: site.read_log("/abandoned"), "a log line")
    assert not site.origin.has_received("/abandoned")


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_frozen_disk_delays_no_body(tmp_path: Path) -> None:
    with (
        file_system.mounted(tmp_path, "2G") as top,
        start_site(tmp_path) as site,
        site.send(f"/frozen/{len(DATA)}") as client,
    ):
        site.wait_for_spill(BODY_BYTES_MAX)
        with file_system.frozen(top):
            assert_body(read_body(client), len(DATA))
            _, _, checksum = request(site.node.edge, "POST", "/", DATA[:MIB], {"Host": HOST})
            assert int(checksum) == zlib.crc32(DATA[:MIB])
        site.wait_for_spill(0)


@pytest.mark.slow
def test_buffered_response_frees_its_connection_slot(tmp_path: Path) -> None:
    with (
        start_site(tmp_path, "--set=origin.connections_max=1") as site,
        site.send(path := f"/slot/{LARGE}") as client,
    ):
        site.wait_for_origin(path)
        assert request(site.node.edge, "GET", "/slot/1", headers={"Host": HOST})[0] == 200
        assert_body(read_body(client), LARGE)


@pytest.mark.slow
def test_node_stops_cleanly_with_a_buffered_response(tmp_path: Path) -> None:
    with (
        start_site(tmp_path, "--set=node.shutdown_timeout=100ms") as site,
        site.send(f"/stop/{len(DATA)}"),
    ):
        site.wait_for_spill(BODY_BYTES_MAX)
        site.node.process.terminate()
        assert site.node.wait() == 0


@pytest.mark.slow
def test_always_buffers_an_upload_that_expects_continue(tmp_path: Path) -> None:
    headers = ("Expect: 100-continue", f"Content-Length: {2 * MIB}")
    with (
        start_site(tmp_path) as site,
        site.send("/always", *headers, method="POST") as client,
    ):
        assert client.recv(100).startswith(b"HTTP/1.1 100 ")
        client.sendall(DATA[:MIB])
        site.wait_for_spill(MIB)
        assert not site.origin.byte_count
        client.sendall(DATA[MIB : 2 * MIB])
        assert int(read_body(client)) == zlib.crc32(DATA[: 2 * MIB])


def abort_request(site: Site, protocol: str, path: str) -> None:
    """Disconnect once part of the body has arrived, or once a silent origin has the request."""

    def is_waiting() -> bool:
        return "silent" in path and site.origin.has_received(path)

    if protocol == "HTTP/3.0":
        quic = QuicClient(site.node.edge.port)
        stream = quic.begin(path)
        quic.pump(lambda: is_waiting() or bool(quic.responses[stream].body))
        quic.close()
        return
    if protocol == "HTTP/2.0":
        http2 = Http2Client(site.node.edge.port)
        http2.send_request(path)
        client = http2.socket
    else:
        client = site.send(path)
    with client:
        if "silent" in path:
            wait_until(is_waiting, "the origin has the request")
        else:
            with client.makefile("rb") as reader:
                reader.read(30_000)


PROTOCOLS = ["HTTP/1.1", "HTTP/2.0", "HTTP/3.0"]


@pytest.mark.parametrize("kind", ["cacheable", "private"])
@pytest.mark.slow
def test_aborted_downloads_are_logged_and_counted(site: Site, kind: str) -> None:
    path = f"/aborted-{kind}/{LARGE}"
    request(site.node.edge, "GET", path, headers={"Host": HOST})
    wait_until(lambda: site.read_log(path), "a log line")
    before = site.read_metric(r"site_body_bytes_total\S*")
    for protocol in PROTOCOLS:
        abort_request(site, protocol, path)
    wait_until(lambda: len(site.read_log(path)) == 4, "one line for each request")
    complete, *aborted = site.read_log(path)
    assert complete["reason"] != "aborted"
    assert sorted(entry["protocol"] for entry in aborted) == PROTOCOLS
    for entry in aborted:
        assert (entry["status"], entry["reason"]) == (200, "aborted")
        assert 0 < entry["bytes"] < LARGE
    total = before + sum(entry["bytes"] for entry in aborted)
    wait_until(lambda: site.read_metric(r"site_body_bytes_total\S*") == total, "bytes are counted")


def test_abandoned_requests_are_logged_as_499_but_are_no_responses(site: Site) -> None:
    unchanged = (r"\S*responses_total\{\S*status_class\S*", r"site_(?:hits|lookups)_total\S*")
    before = list(map(site.read_metric, unchanged))
    aborted = site.read_metric("requests_aborted_total")
    paths = {f"/silent-{protocol}/1": protocol for protocol in PROTOCOLS}
    for path, protocol in paths.items():
        abort_request(site, protocol, path)
    wait_until(lambda: all(map(site.read_log, paths)), "a line for each request")
    for path in paths:
        assert [(entry["status"], entry["bytes"]) for entry in site.read_log(path)] == [(499, 0)]
    assert site.read_metric("requests_aborted_total") == aborted + len(paths)
    assert list(map(site.read_metric, unchanged)) == before
