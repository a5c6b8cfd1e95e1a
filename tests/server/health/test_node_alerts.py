"""The shipped alerts for a single node fire when the real fault is injected, and not before."""

from __future__ import annotations

import contextlib
import re
import resource
import signal
import socket
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from http.client import HTTPException
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from neuro.cli.main import main
from neuro.cluster.pki import ca
from tests.engine.disk.cgroup import limit_reads
from tests.engine.disk.file_system import frozen, mounted
from tests.engine.disk.mixed_site import body_at, check, respond
from tests.engine.slab.arena_file import change_in_memory
from tests.server.health.alert_rules import RULES, Observation, assert_fires, observe, scrape
from tests.soak import slow_sync
from tests.support.certificate_files import issue, write
from tests.support.node_process import ServedNode, served, wait_until
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response
from tests.support.waiting import DEADLINE_S

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.needs("promtool")


def test_every_shipped_alert_has_a_test_with_its_fault() -> None:
    sources = "".join(file.read_text() for file in Path(__file__).parent.glob("test_*.py"))
    calls = re.findall(r"assert_fires\((.*?)healthy=", sources, re.DOTALL)
    tested = set(re.findall(r'"(NeuroCache\w+)"', "".join(calls)))
    assert tested == set(re.findall(r"alert: (\w+)", RULES.read_text()))


def has_metric(node: ServedNode, name: str, value: float) -> bool:
    return any(key.startswith(name) and got == value for key, got in scrape(node).items())


@pytest.mark.slow
def test_a_single_origin_that_stops_is_reported_as_down(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        with RecordingOrigin() as origin:
            page = build_response(b"page", b"Cache-Control: max-age=600", b"Connection: close")
            origin.default = lambda requested: requested.send(page)
            node = stack.enter_context(served(tmp_path, "--origin", origin.url, "--no-cluster"))
            with observe(node) as healthy:
                assert {node.get("/fresh")[0] for _ in range(20)} == {200}
            with observe(node) as missing:
                assert {node.get(f"/{number}")[0] for number in range(20)} == {200}
        assert_fires("NeuroCacheHitRatioLow", healthy=healthy, faulty=missing, hours_later=24)

        def is_reported() -> bool:
            node.get(f"/new/{time.monotonic_ns()}")
            return has_metric(node, "neurocache_origin_up", 0)

        with observe(node) as faulty:
            wait_until(is_reported, "the origin is reported as down")
        assert_fires(
            "NeuroCacheOriginDown", "NeuroCacheServerErrors", healthy=healthy, faulty=faulty
        )
        assert node.get_json("/readyz") == (
            200,
            {"ready": True, "reasons": [], "warnings": ["no_origin"]},
        )


@pytest.mark.slow
def test_a_site_without_its_password_file_is_reported_as_down(tmp_path: Path) -> None:
    (tmp_path / "neurocache.toml").write_text(
        '[[site]]\nhosts = ["a.test"]\nrespond = [{ body = "a" }]\naccess.password_file = "users"\n'
    )
    with served(tmp_path, "--no-cluster") as node:
        faulty = Observation({}, scrape(node))
        write(tmp_path / "users", b"staff:a-long-password")
        wait_until(lambda: has_metric(node, "neurocache_sites_down", 0), "the recovery", poll_s=0.2)
        healthy = Observation({}, scrape(node))
    assert_fires("NeuroCacheSiteDown", healthy=healthy, faulty=faulty)


@pytest.mark.slow
def test_a_surge_fills_the_queue_of_the_origin_and_then_the_node(tmp_path: Path) -> None:
    may_respond = threading.Event()

    def work(requested: RecordedRequest) -> None:
        may_respond.wait(DEADLINE_S)
        requested.send(build_response(b"page", b"Cache-Control: no-store"))

    with RecordingOrigin() as origin, contextlib.ExitStack() as stack:
        origin.default = work
        limits = ("--set=edge.requests_in_flight_max=100", "--set=origin.connections_max=2")
        node = stack.enter_context(
            served(tmp_path, "--origin", origin.url, "--no-cluster", *limits)
        )
        may_respond.set()
        with observe(node) as healthy:
            assert node.get("/")[0] == 200

        def is_reported() -> bool:
            alerts = node.get_json("/api/v1/status")[1]["alerts"]
            is_shedding = not has_metric(node, "neurocache_requests_shed_total", 0)
            return is_shedding and any("are queued" in each["text"] for each in alerts)

        may_respond.clear()
        stack.callback(may_respond.set)
        with observe(node) as faulty:
            for number in range(100):
                client = stack.enter_context(socket.create_connection(node.edge))
                client.sendall(b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % number)
            wait_until(is_reported, "the backlog")
    assert_fires("NeuroCacheOriginBacklog", "NeuroCacheShedding", healthy=healthy, faulty=faulty)


@pytest.mark.slow
def test_certificates_that_are_about_to_expire(tmp_path: Path) -> None:
    ca.init_ca(tmp_path / "ca")
    files = ca.issue_node(tmp_path / "ca", 1)
    args = [
        "--set",
        f"cluster.tls_ca_file={files.ca}",
        "--set",
        f"cluster.tls_certificate_file={files.certificate}",
    ]
    args += ["--set", f"cluster.tls_key_file={files.key}", "--tls", "site.pem"]

    def observe_with_site_certificate(days: float) -> Observation:
        issued = issue("a.test", names=("a.test",), days=days)
        write(tmp_path / "site.pem", issued.pem, issued.key_pem())
        with served(tmp_path, *args) as node, observe(node) as observation:
            return observation

    healthy = observe_with_site_certificate(90)
    shorten_validity(files.certificate, tmp_path / "ca" / "ca.key")
    faulty = observe_with_site_certificate(0.1)
    assert_fires(
        "NeuroCacheCertificateExpiring",
        "NeuroCacheMemberCertificateExpiring",
        healthy=healthy,
        faulty=faulty,
    )


def shorten_validity(file: Path, ca_key: Path) -> None:
    """Replace a certificate with a copy that is a year old and expires tomorrow."""
    old, now = x509.load_pem_x509_certificate(file.read_bytes()), datetime.now(UTC)
    builder = x509.CertificateBuilder(
        old.issuer,
        old.subject,
        old.public_key(),
        old.serial_number,
        (now - timedelta(days=364)).replace(tzinfo=None),
        (now + timedelta(days=1)).replace(tzinfo=None),
        list(old.extensions),
    )
    new = builder.sign(ca.read_key(ca_key), hashes.SHA256())
    file.write_bytes(new.public_bytes(serialization.Encoding.PEM))


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    mount = ["mount", "-t", "tmpfs", "-o", "size=512M", "tmpfs", str(tmp_path)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("only root may mount a small disk")
    yield tmp_path
    subprocess.run(["umount", "--lazy", str(tmp_path)], check=True)


@pytest.mark.slow
def test_the_disk_of_the_raft_log_becomes_slow_and_full(small_disk: Path) -> None:
    library, control = slow_sync.build_library(small_disk), small_disk / "sync-control"
    assert library is not None
    slow_sync.set_faults(control, 0)
    variables = slow_sync.make_environment(library, control)
    node = ServedNode(small_disk, launcher=("env", *map("=".join, variables.items())))
    try:
        node.wait_until_ready()
        ready = node.find("ready")
        assert ready is not None
        options = ("--endpoints", ready["client"], "--timeout=60s")

        def write_to_log() -> None:
            assert not main(["ctl", "put", "k", "v", *options])

        with observe(node) as healthy:
            write_to_log()
        with observe(node) as faulty:
            slow_sync.set_faults(control, 300_000)
            write_to_log()
            subprocess.run(["mount", "-o", "remount,size=96M", str(small_disk)], check=True)
            wait_until(lambda: has_metric(node, "neurocache_store_alarm", 1), "the alarm")
    finally:
        node.process.kill()
        node.wait()
    assert_fires("NeuroCacheSlowDisk", "NeuroCacheStoreAlarm", healthy=healthy, faulty=faulty)


LARGE = [f"/plain/1000000/{number}" for number in range(32)]
"""Twice the node's memory, so the first ones are on disk only."""


@pytest.fixture(scope="module")
def filled() -> Iterator[ServedNode]:
    """A node with objects on a real disk; pytest's directory may be on tmpfs."""
    with RecordingOrigin() as origin, tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        origin.default = respond
        args = ("--origin", origin.url, "--cache-size", "128MiB", "--no-cluster")
        with served(Path(folder), *args) as node:
            for target in LARGE:
                check(node, target)
            yield node


@pytest.mark.slow
def test_the_cache_disk_reads_slowly(filled: ServedNode) -> None:
    node = filled
    with observe(node) as healthy:
        check(node, LARGE[0])
    with contextlib.ExitStack() as stack:
        try:
            # Each read must exceed the threshold of 0.1 s, even if it waits for no other read.
            stack.enter_context(limit_reads(node.process.worker_pid, node.log_file, 4))
        except OSError as error:
            pytest.skip(f"disk reads cannot be limited here: {error}")
        with observe(node) as faulty, ThreadPoolExecutor(4) as clients:
            list(clients.map(lambda target: check(node, target), LARGE[1:5]))
    assert_fires("NeuroCacheSlowReads", healthy=healthy, faulty=faulty)


@pytest.mark.slow
def test_the_cache_file_is_corrupted_and_then_not_writable(filled: ServedNode) -> None:
    node, arena, small = filled, filled.log_file.parent / "data" / "arena", "/plain/500/small"
    with observe(node, is_sustained=False) as healthy:
        for target in (small, small, LARGE[0]):
            check(node, target)
    with observe(node, is_sustained=False) as faulty:
        change_in_memory(str(arena), body_at(small)[:32])
        check(node, small)
        resource.prlimit(node.process.worker_pid, resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
        with contextlib.suppress(OSError, HTTPException):  # The response may be cut off.
            check(node, "/plain/3000000/new")
        wait_until(lambda: not has_metric(node, "neurocache_cache_disk_errors_total", 0), "errors")
    assert_fires("NeuroCacheCorruptObjects", "NeuroCacheDiskErrors", healthy=healthy, faulty=faulty)


@pytest.mark.slow
def test_the_file_system_is_frozen(tmp_path: Path) -> None:
    with mounted(tmp_path) as disk, served(tmp_path, "--no-cluster") as node:
        with observe(node) as healthy:
            pass
        with frozen(disk), observe(node) as faulty:
            wait_until(lambda: has_metric(node, "neurocache_cache_disk_frozen", 1), "the freeze")
    assert_fires("NeuroCacheDiskNotWritable", healthy=healthy, faulty=faulty)


@pytest.mark.slow
@pytest.mark.usefixtures("crashes_expected")
def test_a_killed_worker_is_reported_as_a_crash(tmp_path: Path) -> None:
    with served(tmp_path, "--no-cluster") as node:
        with observe(node, is_sustained=False) as healthy:
            node.get("/")
        with observe(node, is_sustained=False) as faulty:
            node.replace_worker(signal.SIGKILL)
    assert_fires("NeuroCacheCrashed", healthy=healthy, faulty=faulty)
