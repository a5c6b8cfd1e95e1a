"""Upgrades the Debian package of an earlier build under systemd, as the documentation describes.

Clients request cached and new pages throughout, and one download spans the restart. None may fail.
The earlier supervisor stays, so it must be able to start this version's worker, also after a crash.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import http.client
import json
import shutil
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

from bench.regions.network import Network, get_address
from neuro import __version__
from tests.distribution.systemd_host import SystemdHost
from tests.support.node_process import DEADLINE_S, wait_until
from tests.support.recording_origin import RecordedRequest, RecordingOrigin
from tests.support.repository import ROOT

HOST = "www.example.org"
EDGE_PORT = 8080
CLIENT_COUNT = 4
PROGRAM = "usr/lib/neurocache/neurocache"


class Run:
    """A host with systemd, and the origin and the clients in its network namespace."""

    def __init__(self, host: SystemdHost, network: Network, origin: RecordingOrigin) -> None:
        self.host, self.network, self.origin = host, network, origin
        self.may_end_download = threading.Event()
        self._numbers = count()
        origin.default = self._respond

    def _respond(self, sent: RecordedRequest) -> None:
        if sent.target == b"/download":
            sent.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
            # Unpacking the package can take longer than a node waits for a silent origin.
            while not self.may_end_download.wait(1):
                sent.send(b"1\r\n \r\n")
            sent.send(b"9\r\n/download\r\n0\r\n\r\n")
        else:
            sent.respond(sent.target, b"Content-Type: text/html", b"Cache-Control: max-age=3600")

    def get(self, path: str) -> str:
        """Request a page without a retry, check its body, and return its `Cache-Status`."""
        connection = http.client.HTTPConnection("127.0.0.1", EDGE_PORT, timeout=10 * DEADLINE_S)
        with contextlib.closing(connection):
            with self.network.enter(0):
                connection.connect()
            connection.request("GET", path, headers={"Host": HOST})
            response = connection.getresponse()
            assert (response.status, response.read().lstrip()) == (200, path.encode())
            return response.headers["Cache-Status"]

    @contextlib.contextmanager
    def under_traffic(self) -> Iterator[list[str]]:
        """Yield a list that receives the `Cache-Status` of each response during the block."""
        is_done = threading.Event()
        statuses: list[str] = []

        def visit() -> None:
            while not is_done.wait(0.05):
                statuses.extend(map(self.get, ("/about/", f"/{next(self._numbers)}/")))

        with ThreadPoolExecutor(CLIENT_COUNT) as pool:
            clients = [pool.submit(visit) for _ in range(CLIENT_COUNT)]
            try:
                yield statuses
            finally:
                is_done.set()
            for client in clients:
                client.result()

    def install(self, package: Path) -> None:
        shutil.copyfile(package, self.host.root / "opt/neurocache.deb")
        # Between two releases, both packages have the same version.
        output = self.host.run("apt-get install --yes --reinstall /opt/neurocache.deb 2>&1")
        assert "the restart failed" not in output, output + self.host.read_log()

    def list_workers(self) -> list[int]:
        """Return the ID of each worker process that has become ready, oldest first."""
        lines = self.host.read_log().splitlines()
        events = [json.loads(line) for line in lines if line.startswith("{")]
        errors = [event for event in events if "exception" in event]
        assert not errors, errors[0]
        return [event["worker_pid"] for event in events if event["event"] == "ready"]

    def hash_program(self, pid: int | str) -> str:
        return self.host.run(f"sha256sum </proc/{pid}/exe").split()[0]

    def check_data(self) -> None:
        wait_until(lambda: self.host.try_run("neurocache ctl health").returncode == 0, "healthy")
        assert self.host.run("neurocache ctl get color").strip() == "blue"
        assert "added.example.org" in self.host.run("neurocache ctl site list")
        wait_until(lambda: "; hit" in self.get("/about/"), "the page is cached")


def upgrade(run: Run, old: Path, new: Path) -> int:
    """Return the number of requests during the upgrade. Raises AssertionError."""
    host = run.host
    run.install(old)
    site = f'[[site]]\nhosts = ["{HOST}"]\norigins = ["{run.origin.url}"]\nrecipe = "wordpress"\n'
    with (host.root / "etc/neurocache/config.toml").open("a") as file:
        file.write(site)
    host.run("systemctl reload neurocache; neurocache ctl put color blue")
    host.run(f"neurocache ctl site add added.example.org {run.origin.url} --canary 0s --yes")
    run.check_data()
    supervisor = host.read_property("MainPID")

    with run.under_traffic() as statuses, ThreadPoolExecutor(2) as pool:
        download = pool.submit(run.get, "/download")
        try:
            wait_until(lambda: run.origin.count(b"/download"), "the download starts")
            installation = pool.submit(run.install, new)
            wait_until(
                lambda: installation.done() or len(run.list_workers()) > 1,
                "the new worker is ready",
                poll_s=1,
                deadline_s=10 * DEADLINE_S,
            )
        finally:
            run.may_end_download.set()
        installation.result()
        download.result()
        installed = hashlib.sha256((host.root / PROGRAM).read_bytes()).hexdigest()
        assert run.hash_program(supervisor) != installed, "both packages have the same program"
        assert run.hash_program(run.list_workers()[-1]) == installed
        run.check_data()
        host.run("systemctl reload neurocache; neurocache ctl restart")

    host.run(f"kill -KILL {run.list_workers()[-1]}")
    run.get("/about/")
    run.check_data()
    assert (host.read_property("MainPID"), host.read_property("NRestarts")) == (supervisor, "0")
    host.run("systemctl restart neurocache")
    run.check_data()
    return len(statuses)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.soak.package_upgrade", description=__doc__
    )
    parser.add_argument("old", type=Path, help="the earlier package")
    parser.add_argument("new", type=Path, nargs="?", help="default: the one from `make deb`")
    options = parser.parse_args()
    new = options.new or next((ROOT / "dist").glob(f"neurocache_{__version__}_*.deb"), None)
    if new is None:
        parser.error("there is no package in dist: run `make deb`")
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="neurocache-package-"))
        host = SystemdHost(Path(directory, "host"), get_address(0))
        network = stack.enter_context(contextlib.closing(Network({(0, 1): 0.0})))
        with network.enter(0):
            origin = stack.enter_context(RecordingOrigin())
            stack.enter_context(host.booted())
        try:
            request_count = upgrade(Run(host, network, origin), options.old, new)
        except Exception:
            print(host.read_log())
            raise
    print(f"PASS: {request_count} requests without a failure")
    return 0


if __name__ == "__main__":
    sys.exit(main())
