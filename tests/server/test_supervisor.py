"""Tests of the supervisor with real processes: crashes, hangs, failed restarts and its own end."""

from __future__ import annotations

import contextlib
import os
import resource
import shutil
import signal
import socket
import sys
import tarfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from neuro.cli.local.doctor_checks import check_node
from neuro.cli.main import main
from neuro.config import load_config
from neuro.features.tls.internal_ca import issue_local
from neuro.util.linux_process import call_libc, find_worker_pid, list_children
from tests.support.node_process import DEADLINE_S, ServedNode, running_origin, served, wait_until
from tests.support.paused_thread import pause_thread
from tests.support.recording_origin import RecordingOrigin

pytestmark = [pytest.mark.executes_nodes, pytest.mark.usefixtures("crashes_expected")]

SHORT_LIMITS = """
from neuro.server.supervisor import supervisor
supervisor.FROZEN_S = supervisor.RELEASE_S = 5.0
supervisor.START_TIME_FACTOR = 1
"""
NO_LATE_IMPORTS = """
class Finder:
    def find_spec(name, *_):
        assert open("/proc/self/comm").read().strip() != "nc-worker", f"{name} may be replaced"
sys.meta_path.insert(0, Finder)
"""
FAULT = """
from neuro.server.node import Node
Node.{step} = lambda *_: {fault}
"""


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    with running_origin(3_600) as origin:
        yield origin


@pytest.fixture(autouse=True)
def _no_core_dumps() -> Iterator[None]:
    before = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (0, before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_CORE, before)


@pytest.fixture(scope="module", autouse=True)
def paused_node(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[ServedNode, float] | None]:
    """A paused node and the start of its pause, which overlaps the other tests."""
    if not any("a_paused_node" in item.name for item in request.session.items):
        yield None
        return
    directory = tmp_path_factory.mktemp("paused")
    program = install(directory, SHORT_LIMITS)
    with served(directory, program=program, launcher=("prlimit", "--core=0")) as node:
        node.signal(signal.SIGSTOP)
        yield node, time.monotonic()


def install(directory: Path, patch: str = "") -> tuple[str, str]:
    """Write a version of the program, and return its command."""
    file = directory / "program.py"
    file.write_text(
        f"import os, sys, time\n{patch}\nfrom neuro.cli.main import main\nsys.exit(main())"
    )
    return sys.executable, str(file)


def find_engine_thread(node: ServedNode) -> int:
    def list_threads() -> list[int]:
        found = []
        for file in Path(f"/proc/{node.process.worker_pid}/task").glob("*/comm"):
            with contextlib.suppress(OSError):
                found += [int(file.parent.name)] * (file.read_text() == "nc-edge\n")
        return found

    wait_until(list_threads, "the engine has started")
    return list_threads()[0]


def wait_for_workers(node: ServedNode, count: int) -> None:
    wait_until(lambda: len(node.find_all("ready")) == count, "the new worker is ready")


def ctl(node: ServedNode, *args: str) -> int:
    return main(["ctl", *args, "--admin", str(node.admin), "--timeout", "60s"])


@pytest.mark.slow
def test_ten_crashes_under_load_refuse_no_connection(
    tmp_path: Path, origin: RecordingOrigin, capsys: pytest.CaptureFixture[str]
) -> None:
    done = threading.Event()

    def count_lost_requests() -> int:
        lost = 0
        while not done.wait(0.002):
            try:
                assert node.get("/page")[0] == 200
            except ConnectionResetError, BrokenPipeError:  # The crashed worker had accepted it.
                lost += 1
        return lost

    with served(tmp_path, "--origin", origin.url) as node, ThreadPoolExecutor() as threads:
        wait_until(lambda: "hit" in node.get("/page")[1]["cache-status"], "the page is cached")
        load = threads.submit(count_lost_requests)
        try:
            for count in range(2, 12):
                call_libc(
                    "tgkill", node.process.worker_pid, find_engine_thread(node), signal.SIGSEGV
                )
                wait_for_workers(node, count)
        finally:
            done.set()
        assert load.result() <= 10
        assert (node.get("/page")[0], origin.count(b"/page")) == (200, 1)
        assert node.read_metric("crashes_total") == 10
        assert "crashes on this node: 10" in str(node.get_json("/api/v1/status")[1]["alerts"])
        bundle = tmp_path / "bundle"
        main(["doctor", f"--admin={node.admin}", f"--data={tmp_path}/data", f"--bundle={bundle}"])
        assert "killed by SIGSEGV" in capsys.readouterr().out
    crashes = node.find_all("worker crashed")
    assert ["event_loop.Thread." in str(each["backtrace"]) for each in crashes] == [True] * 10
    with tarfile.open(bundle) as archive:
        file = archive.extractfile("neurocache-report/backtrace.txt")
        assert file and file.read().decode().splitlines() == crashes[-1]["backtrace"]


@pytest.mark.slow
def test_a_stack_overflow_in_a_thread_of_the_first_start_is_reported(tmp_path: Path) -> None:
    patch = """
import ctypes, threading
def compile_pattern():  # Unlike Python's parsers, libc's does not check the depth of its stack.
    ctypes.CDLL(None).regcomp(ctypes.create_string_buffer(1024), b"(" * 100_000, 1)
def overflow():
    threading.Thread(target=compile_pattern).start()
    time.sleep(600)
threading.stack_size(1 << 17)
"""
    program = install(tmp_path, patch + FAULT.format(step="_lifespan", fault="overflow()"))
    node = ServedNode(tmp_path, "--no-cluster", program=program)
    try:
        assert node.wait() == 128 + signal.SIGSEGV
    finally:
        node.process.kill()
    (crash,) = node.find_all("worker crashed")
    assert "#40 " in str(crash["backtrace"]) and "in compile_pattern" in str(crash["backtrace"])


@pytest.mark.slow
def test_a_crash_restores_the_last_applied_files(tmp_path: Path, origin: RecordingOrigin) -> None:
    (directory := tmp_path / "etc").mkdir()
    config, page = directory / "node.toml", directory / "denied.html"
    config.write_text("")
    page.write_text("applied")
    with (
        served(
            tmp_path, "--config", str(config), program=install(directory, NO_LATE_IMPORTS)
        ) as node,
        socket.create_server(("127.0.0.1", 0)) as taken,
    ):
        # The address needs a restart, so it is not part of the working configuration.
        config.write_text(f"""
            edge.extra_binds = ["127.0.0.1:{taken.getsockname()[1]}"]
            https.certificates = ["certificates"]
            [[site]]
            hosts = ["127.0.0.1"]
            origins = ["{origin.url}"]
            error_page = [{{ status = [404], file = "denied.html", replace_origin = true }}]
        """)
        write_certificate(directory / "certificates")
        origin.responses[b"/gone"] = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"
        ctl(node, "config", "reload")
        page.write_text("only checked")
        ctl(node, "config", "reload", "--dry-run")
        shutil.rmtree(directory)
        for _ in range(2):
            node.replace_worker(signal.SIGKILL)
            url = f"https://{node.edge}/gone"
            assert (
                httpx.get(url, verify=False, trust_env=False, timeout=DEADLINE_S).text == "applied"
            )
        assert not node.find("worker failed to start, retrying")


@pytest.mark.slow
def test_a_recovery_does_not_need_the_access_log(tmp_path: Path) -> None:
    (logs := tmp_path / "logs").mkdir()
    with served(tmp_path, "--access-log", "--set", f"log.access_file={logs}/access") as node:
        shutil.rmtree(logs)
        node.replace_worker(signal.SIGKILL)
        assert "cannot open the access log" in str(node.get_json("/api/v1/status")[1]["alerts"])
        logs.mkdir()
        wait_until(lambda: not node.get_json("/api/v1/status")[1]["access_log_error"], "a retry")
        node.get("/cache/logged")
        wait_until(lambda: "/cache/logged" in (logs / "access").read_text(), "the log is written")


@pytest.mark.slow
def test_failed_reopen_of_the_access_log_is_an_alert_until_a_retry_works(tmp_path: Path) -> None:
    def read_alerts() -> str:
        return str(node.get_json("/api/v1/status")[1]["alerts"])

    (logs := tmp_path / "logs").mkdir()
    with served(tmp_path, "--access-log", "--set", f"log.access_file={logs}/access") as node:
        logs.rename(tmp_path / "rotated")
        node.signal(signal.SIGUSR1)
        wait_until(lambda: "cannot reopen the access log" in read_alerts(), "the alert")
        logs.mkdir()
        wait_until(lambda: "access log" not in read_alerts(), "a retry")
        node.get("/cache/logged")
        wait_until(lambda: "/cache/logged" in (logs / "access").read_text(), "the log is written")


def write_certificate(directory: Path) -> None:
    directory.mkdir()
    issued = issue_local(directory.parent, ("example.org",)).served
    (directory / "site.pem").write_bytes(issued.chain_pem + issued.key_pem)


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_a_restart_that_fails_at_any_stage_keeps_the_previous_version(
    tmp_path: Path, origin: RecordingOrigin, capsys: pytest.CaptureFixture[str]
) -> None:
    config = tmp_path / "node.toml"
    config.write_text("")
    failures = (
        ("sys.exit(0)", "", "exited with status 0"),
        ("", "nonsense = 1", "unknown key `nonsense`"),
        ("", 'log = { access = true, access_file = "no/log" }', "cannot open the access log"),
        (FAULT.format(step="_make_identity", fault="os.abort()"), "", "killed by SIGABRT"),
    )
    args = ("--origin", origin.url, "--config", str(config))
    with served(tmp_path, *args, program=install(tmp_path)) as node:
        node.get("/page")
        for patch, text, reason in failures:
            install(tmp_path, patch)
            config.write_text(text)
            assert ctl(node, "restart") == 1
            assert reason in capsys.readouterr().err
            assert reason in str(node.get_json("/api/v1/status")[1]["alerts"])
            assert (node.get("/page")[0], origin.count(b"/page")) == (200, 1)
        install(tmp_path)
        assert ctl(node, "restart") == 0
        assert str(node.process.pid) in capsys.readouterr().out.split()
        assert node.read_metric("restart_failed") == 0
        wait_until(lambda: len(list_children(node.process.pid)) == 2, "no old process is left")


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_a_restart_that_hangs_after_the_takeover_is_rolled_back(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with served(tmp_path, program=install(tmp_path, SHORT_LIMITS)) as node:
        install(tmp_path, FAULT.format(step="_make_identity", fault="time.sleep(600)"))
        assert ctl(node, "restart") == 1
        assert "stopped responding" in capsys.readouterr().err
        assert "in _start_monitors" in str(node.find("worker crashed"))
        assert node.get("/cache/none")[0] == 404


@pytest.mark.slow
def test_an_upgrade_continues_if_the_old_worker_crashes(tmp_path: Path) -> None:
    with served(tmp_path, "--no-cluster", program=install(tmp_path)) as node:
        install(tmp_path, f"os.kill({node.process.worker_pid}, 9)")
        node.replace_worker()
        assert (node.read_metric("crashes_total"), node.read_metric("restart_failed")) == (1, 0)
        assert len(node.find_all("restarting")) == 1


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_an_old_worker_that_never_releases_the_node_is_killed(tmp_path: Path) -> None:
    patch = "import asyncio" + FAULT.format(step="release", fault="asyncio.sleep(600)")
    with served(tmp_path, "--no-cluster", program=install(tmp_path, SHORT_LIMITS + patch)) as node:
        node.replace_worker()
        assert "stopped responding" in str(node.find("worker crashed"))


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_a_frozen_worker_is_replaced_but_a_paused_node_is_not(
    paused_node: tuple[ServedNode, float],
) -> None:
    node, paused_at_s = paused_node
    time.sleep(max(0, paused_at_s + 6 - time.monotonic()))  # Longer than both limits.
    node.signal(signal.SIGCONT)
    assert node.get("/healthz", admin=True)[0] == 200
    assert node.read_metric("crashes_total") == 0
    node.replace_worker(signal.SIGSTOP)
    assert node.read_metric("crashes_total") == 1
    assert not node.find("engine thread stalled")
    node.process.kill()
    node.wait()


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_one_frozen_engine_thread_fails_the_health_checks(tmp_path: Path) -> None:
    with served(tmp_path, "--threads", "2", program=install(tmp_path, SHORT_LIMITS)) as node:
        with contextlib.ExitStack() as stack:
            thread = find_engine_thread(node)
            os.kill(node.process.pid, signal.SIGSTOP)  # The worker must outlive the health checks.
            try:
                stack.enter_context(pause_thread(thread))
            except PermissionError:
                os.kill(node.process.pid, signal.SIGCONT)
                pytest.skip("ptrace is not permitted")
            wait_until(lambda: node.get("/healthz", admin=True)[0] == 503, "the node is unhealthy")
            assert node.get_json("/readyz")[1]["reasons"] == ["engine_stalled"]
            os.kill(node.process.pid, signal.SIGCONT)
            wait_for_workers(node, 2)
        assert "an engine thread stopped responding" in str(node.find("worker crashed"))
        assert node.get("/healthz", admin=True)[0] == 200


@pytest.mark.slow
def test_a_killed_supervisor_leaves_no_process(tmp_path: Path) -> None:
    with served(tmp_path, "--no-cluster") as node:
        # Without its template, the supervisor recovers from the files on disk.
        os.kill(list_children(node.process.pid)[0], signal.SIGKILL)
        wait_until(lambda: node.find("template process lost"), "the loss is noticed")
        node.replace_worker(signal.SIGKILL)
        children = [Path(f"/proc/{pid}") for pid in list_children(node.process.pid)]
        assert ["NoNewPrivs:\t1" in (each / "status").read_text() for each in children] == [
            True
        ] * 2
        node.signal(signal.SIGSTOP)  # The children must not have to cooperate.
        os.kill(node.process.pid, signal.SIGKILL)
        with served(tmp_path, "--no-cluster", "--edge", str(node.edge)):
            assert not [each for each in children if (each / "cwd").exists()]


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_clients_wait_while_no_worker_can_start(tmp_path: Path) -> None:
    with served(tmp_path, "--no-cluster") as node:
        moved = (tmp_path / "data/format").rename(tmp_path / "format")
        os.kill(node.process.worker_pid, signal.SIGKILL)
        wait_until(lambda: node.find("worker failed to start, retrying"), "a start has failed")
        config = load_config({"admin.bind": str(node.admin)}, {}, directory=tmp_path).config
        assert "cannot start" in str(check_node(config))
        with socket.create_connection(node.edge, DEADLINE_S) as client:
            client.sendall(b"GET /cache/none HTTP/1.1\r\nHost: localhost\r\n\r\n")
            moved.rename(tmp_path / "data/format")
            assert client.recv(12) == b"HTTP/1.1 404"


@pytest.mark.slow
def test_a_signal_to_the_whole_process_group_counts_once(tmp_path: Path) -> None:
    with served(tmp_path, "--no-cluster", launcher=("setsid",)) as node:
        os.killpg(node.process.pid, signal.SIGINT)
        assert node.wait() == 0
        assert node.find("stopped") and not node.find("worker crashed")


@pytest.mark.needs("unshare")
@pytest.mark.root
@pytest.mark.slow
def test_process_1_restarts_recovers_and_stops(tmp_path: Path) -> None:
    launcher = ("unshare", "--pid", "--kill-child", "sh", "-c", 'sleep 0 & exec "$@"', "sh")
    with served(tmp_path, launcher=launcher) as node:
        (supervisor,) = list_children(node.process.pid)
        assert ctl(node, "restart") == 0
        wait_for_workers(node, 2)
        os.kill(find_worker_pid(supervisor), signal.SIGSEGV)
        wait_for_workers(node, 3)
        assert {each["pid"] for each in node.find_all("ready")} == {1}
        wait_until(lambda: len(list_children(supervisor)) == 2, "all others are reaped")
        os.kill(supervisor, signal.SIGTERM)
        assert node.wait() == 0
