"""Tests of restarts that hand a running node over to a new process, and of socket activation."""

from __future__ import annotations

import contextlib
import http.client
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import pytest

from neuro._core.slab import Slab
from neuro.util.units import Address
from tests.engine.engine_driver import HOST
from tests.engine.protocols.http2_client import Http2Client
from tests.engine.protocols.quic_client import QuicClient
from tests.support.node_process import (
    DEADLINE_S,
    ServedNode,
    clean_environment,
    request,
    served,
    wait_until,
)
from tests.support.program import SOURCES
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response

PAGE = b"the page"
VIDEO = random.Random(1).randbytes(12 << 20)  # Much more than the socket buffers hold.
CACHEABLE = (b"Cache-Control: max-age=3600", b'ETag: "1"', b"Accept-Ranges: bytes")
H3_NO_ERROR = 0x100
PROGRAM = """
import sys
import neuro
neuro.__version__ = "{version}"
from neuro.cli.main import main
sys.exit(main())
"""
ACTIVATOR = """
import os, socket, sys
with socket.socket(socket.AF_UNIX) as manager:
    manager.connect(sys.argv[1])
    listener = os.dup(socket.recv_fds(manager, 1, 1)[1][0])
os.dup2(listener, 3)
os.environ.update(LISTEN_FDS="1", LISTEN_PID=str(os.getpid()))
os.execv(sys.argv[2], sys.argv[2:])
"""


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    def send_video(origin_request: RecordedRequest) -> None:
        if (wanted := origin_request.get(b"range")) is None:
            origin_request.send(build_response(VIDEO, *CACHEABLE))
            return
        first, _, last = wanted.removeprefix(b"bytes=").partition(b"-")
        part = VIDEO[int(first) : int(last or len(VIDEO)) + 1]
        line = b"Content-Range: bytes %s-%d/%d" % (first, int(first) + len(part) - 1, len(VIDEO))
        origin_request.send(build_response(part, *CACHEABLE, line, status=b"206 Partial Content"))

    with RecordingOrigin() as origin:
        origin.responses[b"/page"] = build_response(PAGE, *CACHEABLE)
        origin.responses[b"/video"] = send_video
        yield origin


def restartable(
    directory: Path, *args: str, **options: Any
) -> contextlib.AbstractContextManager[ServedNode]:
    """Return a ready node whose old workers wait for every download, however long its client pauses."""
    args += ("--set", "node.shutdown_timeout=30m", "--set", "edge.send_timeout=30m")
    return served(directory, *args, memory="64MiB", **options)


def run_ctl_restart(node: ServedNode) -> subprocess.CompletedProcess[str]:
    command = [*SOURCES, "ctl", "restart", "--admin", str(node.admin)]
    return subprocess.run(
        command,
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def get(node: ServedNode, path: str) -> bytes:
    status, _, body = request(node.edge, "GET", path, headers={"Host": HOST})
    assert status == 200
    return body


@contextlib.contextmanager
def download(node: ServedNode, path: str) -> Iterator[http.client.HTTPResponse]:
    """Yield a response whose headers have arrived, on a socket with a small buffer."""
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        client.settimeout(DEADLINE_S)
        client.connect(node.edge)
        client.sendall(f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
        with http.client.HTTPResponse(client) as response:
            response.begin()
            assert response.status == 200
            yield response


def load_http1(node: ServedNode, is_done: Callable[[], bool]) -> None:
    """Request the page on a persistent connection, and reconnect only if the node says so."""
    connection = http.client.HTTPConnection(*node.edge, timeout=DEADLINE_S)
    with contextlib.closing(connection):
        sent_s = time.monotonic()
        while not is_done():
            previous_s, sent_s = sent_s, time.monotonic()
            try:
                connection.request("GET", "/page", headers={"Host": HOST})
                response = connection.getresponse()
            except ConnectionError:
                # A node may close an idle connection. This thread can be that late on a busy host.
                assert time.monotonic() - previous_s > 0.5
                connection.close()
                continue
            assert (response.status, response.read()) == (200, PAGE)


def load_new_connections(node: ServedNode, is_done: Callable[[], bool]) -> None:
    while not is_done():
        assert get(node, "/page") == PAGE


def load_http2(node: ServedNode, is_done: Callable[[], bool]) -> None:
    """Request the page over HTTP/2, and reconnect only after a GOAWAY."""
    while not is_done():
        client = Http2Client(node.edge.port)
        client.socket.settimeout(DEADLINE_S)
        client.opens_windows = False
        with contextlib.closing(client):
            sent_s = time.monotonic()
            while client.goaway is None and len(client.responses) < 1_000 and not is_done():
                previous_s, sent_s = sent_s, time.monotonic()
                try:
                    response = client.fetch("/page")
                except ConnectionError, AssertionError:  # As in `load_http1`.
                    assert time.monotonic() - previous_s > 0.5
                    break
                assert (response.status, response.body) == (200, PAGE)


class Pace:
    """Lets clients send often around a takeover, and rarely while the next version is imported."""

    def __init__(self) -> None:
        self.done = threading.Event()
        self._full_rate = threading.Event()
        self._full_rate.set()
        self._request_count = 0

    def wait_for_turn(self) -> bool:
        """Wait until a client may send its next request, and return whether the load has ended."""
        self._full_rate.wait(0.1)
        self._request_count += 1
        return self.done.wait(0.005)

    def restart(self, node: ServedNode, loads: list[Future[None]]) -> None:
        """Restart the node, and return after 50 more requests or the failure of a client."""
        previous, ready_count = node.process.worker_pid, len(node.find_all("ready"))
        self._full_rate.clear()
        node.signal(signal.SIGUSR2)
        wait_until(lambda: node.process.worker_pid != previous, "a new worker", poll_s=0.005)
        self._full_rate.set()
        wait_until(lambda: len(node.find_all("ready")) > ready_count, "the new worker is ready")
        wanted = self._request_count + 50
        wait_until(lambda: self._request_count >= wanted or any(map(Future.done, loads)), "load")


@pytest.mark.slow
def test_a_restart_finishes_requests_in_flight_and_keeps_the_cache(
    tmp_path: Path, origin: RecordingOrigin
) -> None:
    may_finish = threading.Event()

    def send_slowly(origin_request: RecordedRequest) -> None:
        response = build_response(VIDEO[:500_000], *CACHEABLE)
        origin_request.send(response[:100_000])
        may_finish.wait(DEADLINE_S)
        origin_request.send(response[100_000:])

    origin.responses[b"/slow"] = send_slowly
    with restartable(tmp_path, "--origin", origin.url) as node:
        assert get(node, "/video") == VIDEO
        with download(node, "/video") as hit, download(node, "/slow") as miss:
            node.replace_worker()
            assert get(node, "/video") == VIDEO
            assert origin.count(b"/video") == 1
            assert not node.find("stopped")
            may_finish.set()
            assert (hit.read(), miss.read()) == (VIDEO, VIDEO[:500_000])
        wait_until(lambda: node.find("stopped"), "the old worker has drained")
        assert node.get_json("/readyz")[0] == 200
        assert [line for line in node.log() if line["level"] == "error"] == []


@pytest.mark.slow
def test_ten_restarts_and_an_upgrade_under_load_fail_no_request(
    tmp_path: Path, origin: RecordingOrigin
) -> None:
    program = tmp_path / "neurocache.py"
    program.write_text(PROGRAM.format(version="1.0.0"))
    pace = Pace()
    args = ("--origin", origin.url, "--threads", "2")
    with restartable(tmp_path, *args, program=(sys.executable, str(program))) as node:
        assert (get(node, "/page"), get(node, "/video")) == (PAGE, VIDEO)
        with ThreadPoolExecutor() as threads, download(node, "/video") as video:
            clients = (load_http1, load_new_connections, load_http2)
            loads = [threads.submit(each, node, pace.wait_for_turn) for each in clients]
            received = b""
            try:
                for _ in range(10):
                    pace.restart(node, loads)
                    received += video.read(400_000)
                program.write_text(PROGRAM.format(version="2.0.0"))
                upgrade = run_ctl_restart(node)
            finally:
                pace.done.set()
            for load in loads:
                load.result()
            assert received + video.read() == VIDEO
        assert upgrade.stdout.split()[-1:] == ["2.0.0"], upgrade.stderr
        wait_until(lambda: len(node.find_all("stopped")) == 11, "the old processes have drained")
        origin.responses.clear()
        assert (get(node, "/page"), get(node, "/video")) == (PAGE, VIDEO)
        assert origin.count(b"/video") == 1


@pytest.mark.slow
def test_downloads_that_need_more_cache_space_continue_from_the_origin(
    tmp_path: Path, origin: RecordingOrigin
) -> None:
    """The old process can neither find the next slice nor grow a body of unknown length."""
    may_finish = threading.Event()

    def send_chunks(origin_request: RecordedRequest) -> None:
        head = b"\r\n".join((b"HTTP/1.1 200 OK", *CACHEABLE, b"Transfer-Encoding: chunked"))
        origin_request.send(head + b"\r\n\r\n%x\r\n%s\r\n" % (1_000, VIDEO[:1_000]))
        may_finish.wait(DEADLINE_S)
        origin_request.send(b"%x\r\n%s\r\n0\r\n\r\n" % (499_000, VIDEO[1_000:500_000]))

    origin.responses[b"/chunks"] = send_chunks
    with restartable(tmp_path, "--origin", origin.url) as node:
        for first in range(0, len(VIDEO), 1 << 20):
            headers = {"Host": HOST, "Range": f"bytes={first}-{first + 9}"}
            assert request(node.edge, "GET", "/video", headers=headers)[0] == 206
        with download(node, "/video") as sliced, download(node, "/chunks") as chunked:
            node.replace_worker()
            may_finish.set()
            assert chunked.read() == VIDEO[:500_000]
            assert sliced.read() == VIDEO


@pytest.mark.slow
def test_an_upload_to_the_old_process_is_not_acknowledged(tmp_path: Path) -> None:
    with restartable(tmp_path) as node:
        connection = http.client.HTTPConnection(*node.edge, timeout=DEADLINE_S)
        with contextlib.closing(connection):
            connection.request("PUT", "/cache/late", b"half", {"Content-Length": "8"})
            node.replace_worker()
            connection.send(b"half")
            assert connection.getresponse().status in (503, 507)


@pytest.mark.slow
def test_the_old_process_continues_if_the_new_one_cannot_load(
    tmp_path: Path, origin: RecordingOrigin
) -> None:
    config = tmp_path / "node.toml"
    config.write_text("")
    args = ("--origin", origin.url, "--config", str(config))
    with restartable(tmp_path, *args) as node, socket.create_server(("127.0.0.1", 0)) as taken:
        config.write_text(f'[edge]\nextra_binds = ["127.0.0.1:{taken.getsockname()[1]}"]')
        failed = run_ctl_restart(node)
        assert failed.returncode == 1
        assert "is in use by pid" in failed.stderr
        assert get(node, "/page") == PAGE
        assert node.process.poll() is None

        # The same restart works once the port is free, also with more threads.
        added = Address(*taken.getsockname())
        taken.close()
        config.write_text(config.read_text() + "\nthreads = 17")
        node.replace_worker()
        assert request(added, "GET", "/page", headers={"Host": HOST})[2] == PAGE
        assert (get(node, "/page"), origin.count(b"/page")) == (PAGE, 1)


@pytest.mark.slow
def test_http3_clients_are_closed_and_can_reconnect(
    tmp_path: Path, origin: RecordingOrigin
) -> None:
    args = ("--origin", origin.url, "--tls", "auto", "--threads", "3")
    with restartable(tmp_path, *args) as node:
        assert get(node, "/video") == VIDEO
        # The download keeps the old process alive, which must not keep the UDP port.
        with download(node, "/video"), contextlib.closing(QuicClient(node.edge.port)) as before:
            assert before.get("/page").body == PAGE
            before.begin("/upload", method="POST", is_end=False)
            assert before.get("/page").body == PAGE
            node.replace_worker()
            assert before.read_close() == H3_NO_ERROR
            for _ in range(6):
                with contextlib.closing(QuicClient(node.edge.port)) as after:
                    assert after.get("/page").body == PAGE


@pytest.mark.slow
def test_restart_disables_and_enables_http3(tmp_path: Path, origin: RecordingOrigin) -> None:
    config = tmp_path / "edge.toml"
    config.write_text("")
    args = ("--config", str(config), "--origin", origin.url, "--tls", "auto")
    with restartable(tmp_path, *args) as node:

        def is_advertised() -> bool:
            url = f"https://{node.edge}/page"
            return (
                "alt-svc"
                in httpx.get(url, verify=False, trust_env=False, timeout=DEADLINE_S).headers
            )

        assert is_advertised()
        config.write_text("[edge]\nhttp3 = false\n")
        assert run_ctl_restart(node).returncode == 0
        assert not is_advertised()
        with socket.socket(type=socket.SOCK_DGRAM) as other:
            other.bind(node.edge)
        config.write_text("")
        node.replace_worker()
        assert is_advertised()
        with contextlib.closing(QuicClient(node.edge.port)) as client:
            assert client.get("/page").body == PAGE


@pytest.mark.slow
def test_systemd_sees_one_main_process_across_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(DEADLINE_S)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        (tmp_path / "data").mkdir(mode=0o700)
        Slab(9 << 20, path=str(tmp_path / "data" / "arena")).close()  # The start must resize it.
        with restartable(tmp_path) as node:
            assert systemd.recv(4_096).split() == [b"EXTEND_TIMEOUT_USEC=600000000"]
            node.replace_worker()
            heard = [systemd.recv(4_096).decode().split()[0] for _ in range(2)]
            node.signal(signal.SIGTERM)
            assert node.wait() == 0
            assert [*heard, systemd.recv(4_096).decode()] == ["READY=1", "READY=1", "STOPPING=1"]


@contextlib.contextmanager
def activated(directory: Path, listener: socket.socket, *args: str) -> Iterator[ServedNode]:
    """Yield a starting node that has received `listener` as it would from systemd."""
    directory.mkdir()
    path = str(directory / "s")
    with socket.create_server(path, family=socket.AF_UNIX) as manager:
        manager.settimeout(DEADLINE_S)
        node = ServedNode(directory, *args, launcher=(sys.executable, "-c", ACTIVATOR, path))
        try:
            with manager.accept()[0] as connection:
                socket.send_fds(connection, [b"x"], [listener.fileno()])
            yield node
        finally:
            node.process.kill()
            node.process.wait()


@pytest.mark.slow
def test_an_activated_socket_queues_clients_between_two_processes(
    tmp_path: Path, origin: RecordingOrigin
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = Address(*listener.getsockname())
        args = ("--origin", origin.url, "--edge", str(address), "--threads", "2")
        for name in ("first", "second"):
            early = http.client.HTTPConnection(*address, timeout=DEADLINE_S)
            early.request("GET", "/page")
            with contextlib.closing(early), activated(tmp_path / name, listener, *args) as node:
                assert early.getresponse().read() == PAGE
                node.signal(signal.SIGTERM)
                assert node.wait() == 0


@pytest.mark.slow
def test_an_activated_socket_for_another_address_is_rejected(tmp_path: Path) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        activated(tmp_path / "node", listener, "--edge", "127.0.0.2:0") as node,
    ):
        assert node.wait() == 1
        assert "which is not an edge address" in node.log_file.read_text()
