"""Startup of the servers in benchmarks, and the node. `bench.peers` has nginx and Varnish.

Each runs as a foreground child on loopback, by default with one worker pinned to one core, and with
all its files in one temporary directory.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.certificates import make_certificate
from tests.support.ports import reserve_port

SECURE_HOST = "secure.test"
START_TIMEOUT_S = 30.0
STOP_TIMEOUT_S = 5.0
MEMORY_BYTES = 512 << 20
SEARCH_PATH = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", "/sbin"])
"""Debian installs servers in /usr/sbin, which is not in every user's PATH."""


@dataclass
class Server(ABC):
    """A server under test, run as a child process.

    Attributes:
        folder: Private directory, which may be removed after `stop()`.
        address: The IP address on which it accepts clients.
        disk_bytes: Size of the on-disk cache; 0 selects a small in-memory cache.
        launcher: Command prefix that replaces the default one, which pins the server to `core`.
        workers: Number of the node's threads, nginx's workers, or Varnish's pools and Hitch's
            workers. More than one need a `launcher` that allows as many cores.
    """

    folder: Path
    origin_port: int
    core: int
    port: int = field(default_factory=reserve_port)
    process: subprocess.Popen[bytes] | None = None
    disk_bytes: int = 0
    launcher: tuple[str, ...] = ()
    address: str = "127.0.0.1"
    workers: int = 1

    name = "server"
    program = ""

    @classmethod
    def missing(cls) -> str:
        """Return what must be installed to run this server, or an empty string if nothing is
        missing.
        """
        return (
            ""
            if shutil.which(cls.program, path=SEARCH_PATH)
            else f"`{cls.program}` is not installed"
        )

    @abstractmethod
    def command(self) -> list[str]:
        """Write the configuration, and return the server's foreground command."""

    def environment(self) -> dict[str, str]:
        """Return additional environment variables for the server."""
        return {}

    def start(self) -> None:
        """Start the server and wait until it accepts a connection.

        Raises:
            RuntimeError: The server exited or timed out. The message ends with its log.
        """
        self.folder.mkdir(parents=True, exist_ok=True)
        command = self.command()
        with (self.folder / "log.txt").open("wb") as log:
            self.process = subprocess.Popen(
                [*(self.launcher or ("taskset", "-c", str(self.core))), *command],
                stdout=log,
                stderr=subprocess.STDOUT,
                stdin=subprocess.DEVNULL,
                cwd=self.folder,
                env={**os.environ, "PATH": SEARCH_PATH, **self.environment()},
                start_new_session=True,
            )
        deadline = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < deadline and self.process.poll() is None:
            with socket.socket() as probe:
                if probe.connect_ex((self.address, self.port)) == 0:
                    return
            time.sleep(0.05)
        self.stop()
        tail = (self.folder / "log.txt").read_text(errors="replace")[-2000:]
        raise RuntimeError(f"{self.name} did not start: {tail}")

    def stop(self) -> None:
        """Stop the server and its process group."""
        if self.process is None:
            return
        for number in (signal.SIGTERM, signal.SIGKILL):
            try:
                os.killpg(self.process.pid, number)
            except ProcessLookupError:
                break
            try:
                self.process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                continue
        self.process = None

    @property
    def pid(self) -> int:
        """The PID at the root of the measured process tree."""
        assert self.process is not None, "not started"
        return self.process.pid


@dataclass
class Node(Server):
    """A NeuroCache node. `binary` selects a build other than this checkout's."""

    binary: str | None = None
    config: str = ""
    extra_args: tuple[str, ...] = ()
    number: int = 1
    admin_port: int = field(default_factory=reserve_port)
    raft_port: int = field(default_factory=reserve_port)

    name = "neurocache"
    program = "neurocache"

    @classmethod
    def _program(cls) -> str | None:
        beside = Path(sys.executable).parent / "neurocache"
        return str(beside) if beside.exists() else shutil.which("neurocache")

    @classmethod
    def missing(cls) -> str:
        """Report a missing binary. It is first sought next to Python, where `make setup` installs
        it.
        """
        return "" if cls._program() else "`neurocache` is not built, run `make setup`"

    def command(self) -> list[str]:
        """Write the configuration file, and return the `serve` command."""
        (file := self.folder / "neurocache.toml").write_text(self.config)
        program = self.binary or self._program()
        assert program is not None, "call missing() first"
        return [
            program, "serve", "--id", str(self.number), "--threads", str(self.workers),
            "--config", str(file), "--content-bind", f"127.0.0.1:{reserve_port()}",
            "--edge", f"{self.address}:{self.port}", "--admin", f"127.0.0.1:{self.admin_port}",
            "--raft-bind", f"127.0.0.1:{self.raft_port}",
            "--client-bind", f"127.0.0.1:{reserve_port()}",
            "--cache-size" if self.disk_bytes else "--memory",
            f"{self.disk_bytes or MEMORY_BYTES}B", "--data", str(self.folder / "data"),
            *self.extra_args,
        ]  # fmt: skip

    def read_api(self, name: str) -> Any:
        """Return a document of the admin API, such as `status`, using the node's own token."""
        token = (self.folder / "data" / "token").read_text().strip()
        headers = {"Authorization": f"Bearer {token}"}
        return json.loads(read_text(self.admin_port, f"/api/v1/{name}", headers))

    def read_metrics(self) -> dict[str, float]:
        """Scrape the node's metrics, keyed by name and labels without the `neurocache_` prefix."""
        lines = read_text(self.admin_port, "/metrics").splitlines()
        samples = (line.rpartition(" ") for line in lines if line.startswith("neurocache_"))
        return {name.removeprefix("neurocache_"): float(value) for name, _, value in samples}


def write_certificate(server: Server) -> Path:
    """Write the combined certificate and key file that all servers of a run share."""
    file = server.folder.parent / "certificate.pem"
    if not file.exists():
        certificate = make_certificate(SECURE_HOST)
        file.write_bytes(certificate.chain_pem + certificate.key_pem)
    return file


def start(stack: contextlib.ExitStack, *together: Server) -> None:
    """Start servers, and register them to stop when `stack` exits."""
    with ThreadPoolExecutor() as pool:
        for server in together:
            stack.callback(server.stop)
        list(pool.map(Server.start, together))


def enter_network_namespace() -> None:
    """Restart this program with a private loopback device that has the MTU of Ethernet.

    Its connections use CUBIC, which is Linux's default. On a host with BBR, a large response takes
    so much more CPU time in every server that the differences between them are hidden.
    """
    if b" mtu 1500 " not in subprocess.check_output(["ip", "link", "show", "lo"]):
        user = ["--map-current-user", "--keep-caps"] if os.geteuid() else []
        routes = (
            f"ip route replace local {each} dev lo table local src 127.0.0.1 congctl cubic"
            for each in ("127.0.0.0/8", "127.0.0.1")
        )
        script = " && ".join(["ip link set lo up mtu 1500", *routes, 'exec "$@"'])
        os.execvp("unshare", ["unshare", "--net", *user, "sh", "-c", script, "sh", *sys.orig_argv])


def read_text(port: int, path: str, headers: dict[str, str] | None = None) -> str:
    """Send a GET request and return the body as text."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request("GET", path, headers=headers or {})
        return connection.getresponse().read().decode()
    finally:
        connection.close()


def count_origin(port: int) -> int:
    """Return the number of body requests that the origin has received since it started."""
    return int(read_text(port, "/count"))
