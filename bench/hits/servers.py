"""Configuration and startup of the servers that the benchmarks compare.

There is one `Server` subclass each for the epoll baseline, nginx, Varnish, Traffic Server and
NeuroCache. Each runs as a foreground child on loopback, with one worker pinned to one core, no
access log, and all its files in one temporary directory.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from pathlib import Path

from bench.compiler import find_c_compiler
from tests.support.ports import reserve_port

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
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
        disk_bytes: Size of the on-disk cache; 0 selects a small in-memory cache.
        launcher: Command prefix that replaces the default one, which pins the server to `core`.
    """

    folder: Path
    origin_port: int
    sizes: tuple[int, ...]
    core: int
    port: int = field(default_factory=reserve_port)
    process: subprocess.Popen[bytes] | None = None
    disk_bytes: int = 0
    launcher: tuple[str, ...] = ()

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
                if probe.connect_ex(("127.0.0.1", self.port)) == 0:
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


class Origin(Server):
    """The origin server behind all caches under test."""

    name = "origin"
    program = "taskset"

    def command(self) -> list[str]:
        """Return the command that runs origin.py from this directory."""
        return [sys.executable, str(HERE / "origin.py"), str(self.port)]


class Ceiling(Server):
    """The epoll baseline server, which shows the cost of the kernel alone."""

    name = "epoll"

    @classmethod
    def missing(cls) -> str:
        """Return an empty string, because the build installs a C compiler."""
        return ""

    def command(self) -> list[str]:
        """Compile ceiling.c and return the command that runs it."""
        binary = self.folder / "ceiling"
        subprocess.run(
            [*find_c_compiler(), "-O2", "-pthread", "-o", str(binary), str(HERE / "ceiling.c")],
            check=True,
        )
        return [str(binary), str(self.port), "1", *map(str, self.sizes)]


class Nginx(Server):
    """nginx with `proxy_cache`. The cache is in memory if its directory is on tmpfs."""

    name = "nginx"
    program = "nginx"

    def command(self) -> list[str]:
        """Configure one worker with keep-alive and no access log, and return the command."""
        config, at = self.folder / "nginx.conf", self.folder
        user = "user root;" if os.geteuid() == 0 else ""
        config.write_text(f"""
{user} daemon off; worker_processes 1; pid {self.folder}/nginx.pid;
error_log {self.folder}/error.log; worker_rlimit_nofile 8192;
events {{ worker_connections 4096; }}
http {{
  access_log off; keepalive_requests 1000000000; keepalive_timeout 300s;
  client_body_temp_path {at}/body; proxy_temp_path {at}/proxy;
  fastcgi_temp_path {at}/fastcgi; uwsgi_temp_path {at}/uwsgi; scgi_temp_path {at}/scgi;
{self.sites()}
}}
""")
        return ["nginx", "-e", str(self.folder / "error.log"), "-c", str(config)]

    def sites(self) -> str:
        """Return the site configuration: a proxy cache that keeps its files open.

        sendfile is chosen per body size. In one measurement, nginx was cheaper without it up to 64
        KiB (10.9 vs. 15.4 us at 1 KiB) and with it at 1 MiB (237 vs. 277 us).
        """
        at, size = self.folder, self.disk_bytes or MEMORY_BYTES
        return f"""
  tcp_nopush off; output_buffers 4 128k;
  open_file_cache max=1000 inactive=1h; open_file_cache_valid 1h;
  proxy_cache_path {at}/cache keys_zone=main:16m max_size={size} inactive=1h use_temp_path=off;
  upstream origin {{ server 127.0.0.1:{self.origin_port}; keepalive 16; }}
  server {{
    listen 127.0.0.1:{self.port} reuseport backlog=1024;
    proxy_http_version 1.1; proxy_set_header Connection ""; proxy_cache main; proxy_cache_lock on;
    location ~ "^/[0-9]{{6,}}" {{ sendfile on; proxy_pass http://origin; }}
    location / {{ sendfile off; proxy_pass http://origin; }}
  }}"""


class Varnish(Server):
    """Varnish with malloc storage, or with file storage."""

    name = "varnish"
    program = "varnishd"

    def command(self) -> list[str]:
        """Return the command, with one thread pool that is large enough for all connections."""
        config = self.folder / "main.vcl"
        config.write_text(
            f'vcl 4.1;\nbackend default {{ .host = "127.0.0.1"; .port = "{self.origin_port}"; }}\n'
        )
        storage, parameters = f"malloc,{MEMORY_BYTES}", ["thread_pool_min=600"]
        if self.disk_bytes:  # Idle threads and a large log would take memory from the cache.
            storage = f"file,{self.folder}/storage,{self.disk_bytes}"
            parameters = ["thread_pool_min=50", "vsl_space=2m"]
        parameters += ["thread_pools=1", "thread_pool_max=2000"]
        options = [part for parameter in parameters for part in ("-p", parameter)]
        return [
            "varnishd", "-F", "-j", "none", "-f", str(config), "-a", f"127.0.0.1:{self.port}",
            "-n", str(self.folder / "work"), "-s", storage, "-T", "none", *options,
        ]  # fmt: skip


class TrafficServer(Server):
    """Apache Traffic Server with its RAM cache and one event thread, in a private run root."""

    name = "trafficserver"
    program = "traffic_server"

    def environment(self) -> dict[str, str]:
        """Select the run root, which overrides all compiled-in directories."""
        return {"TS_RUNROOT": str(self.folder)}

    def command(self) -> list[str]:
        """Write runroot.yaml and the five required configuration files, and return the command."""
        folders = {
            "prefix": self.folder, "exec_prefix": self.folder, "bindir": Path("/usr/bin"),
            "sbindir": Path("/usr/bin"), "sysconfdir": self.folder / "etc",
            "datadir": self.folder / "share", "includedir": self.folder / "include",
            "libdir": Path("/usr/lib/trafficserver"),
            "libexecdir": Path("/usr/lib/trafficserver/modules"),
            "localstatedir": self.folder / "run", "runtimedir": self.folder / "run",
            "logdir": self.folder / "log", "mandir": self.folder / "man",
            "infodir": self.folder / "info", "cachedir": self.folder / "cache",
        }  # fmt: skip
        lines = "".join(f"{name}: {path}\n" for name, path in folders.items())
        (self.folder / "runroot.yaml").write_text(lines)
        for name in ("sysconfdir", "localstatedir", "logdir", "cachedir", "datadir"):
            folders[name].mkdir(exist_ok=True)
        etc = folders["sysconfdir"]
        size = self.disk_bytes or MEMORY_BYTES
        (etc / "storage.config").write_text(f"{folders['cachedir']} {size}\n")
        (etc / "remap.config").write_text(f"map / http://127.0.0.1:{self.origin_port}/\n")
        (etc / "ip_allow.yaml").write_text(
            "ip_allow:\n  - {apply: in, ip_addrs: 0/0, action: allow, methods: ALL}\n"
        )
        (etc / "plugin.config").write_text("")
        (etc / "records.config").write_text(self._records())
        return ["traffic_server"]

    def _records(self) -> str:
        values: dict[str, int | str] = {
            "http.server_ports": f"{self.port}:ip-in=127.0.0.1",
            "exec_thread.autoconfig": 0, "exec_thread.limit": 1, "exec_thread.affinity": 4,
            "accept_threads": 1, "task_threads": 1, "cache.threads_per_disk": 2,
            "cache.ram_cache.size": MEMORY_BYTES, "cache.ram_cache_cutoff": 8 << 20,
            "log.logging_enabled": 0, "diags.debug.enabled": 0, "admin.user_id": "#-1",
            "url_remap.remap_required": 1, "reverse_proxy.enabled": 1,
            "http.cache.http": 1, "http.insert_response_via_str": 0, "http.wait_for_cache": 1,
            "http.keep_alive_no_activity_timeout_in": 300, "net.connections_throttle": 30000,
            "body_factory.enable_customizations": 0,
        }  # fmt: skip
        if self.disk_bytes:  # It bypasses the page cache and needs one thread per concurrent read.
            values |= {"cache.ram_cache.size": 64 << 20, "cache.threads_per_disk": 16}
            values["cache.agg_write_backlog"] = 64 << 20  # Above this, responses are not stored.
        return "".join(
            f"CONFIG proxy.config.{name} {'INT' if isinstance(value, int) else 'STRING'} {value}\n"
            for name, value in values.items()
        )


@dataclass
class NeuroCache(Server):
    """The NeuroCache server under test. `binary` selects a build other than this checkout's."""

    binary: str | None = None
    threads: int = 1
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
        """Return the documented `serve` command, with this run's ports and directory."""
        program = self.binary or self._program()
        assert program is not None, "call missing() first"
        return [
            program, "serve", "--id", str(self.number), "--threads", str(self.threads),
            "--origin", f"http://127.0.0.1:{self.origin_port}",
            "--edge", f"127.0.0.1:{self.port}", "--admin", f"127.0.0.1:{self.admin_port}",
            "--raft-bind", f"127.0.0.1:{self.raft_port}",
            "--client-bind", f"127.0.0.1:{reserve_port()}",
            "--cache-size" if self.disk_bytes else "--memory",
            f"{self.disk_bytes or MEMORY_BYTES}B", "--data", str(self.folder / "data"),
        ]  # fmt: skip


CEILING = Ceiling.name
OURS = NeuroCache.name
SERVERS: dict[str, type[Server]] = {
    kind.name: kind for kind in (Ceiling, NeuroCache, Nginx, Varnish, TrafficServer)
}
