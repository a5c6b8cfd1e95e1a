"""A cluster from `up` and `join` under real systemd, with the hardened unit, a recipe and ACME.

The first two tests install a single node, with the install script and with the Debian package. The
others share one cluster and run in order. It starts with the binary that `PREVIOUS_BINARY` names, or
with this build under another ID, and is then upgraded.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
import os
import platform
import runpy
import shutil
import socket
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPResponse
from pathlib import Path

import pytest

from bench.regions.network import Network, get_address
from neuro import __version__
from tests.distribution.systemd_host import SystemdHost
from tests.lint.first_steps import read_blocks
from tests.support.node_process import DEADLINE_S, wait_until
from tests.support.pebble import PROGRAMS, running_pebble
from tests.support.program import find_single_binary
from tests.support.recording_origin import RecordedRequest, RecordingOrigin
from tests.support.repository import ROOT

pytestmark = [
    pytest.mark.release,
    pytest.mark.root,
    pytest.mark.needs("debootstrap", "systemd-nspawn", "ip", *PROGRAMS),
]

NAME = "www.example.org"
CLIENT = 3
"""The host of the clients, the origin and the ACME server. The nodes are on hosts 0 to 2."""
BUILD_ID_OFFSET = -48
"""From the end of the binary; see `Trailer` in zig/launcher/main.zig."""


def respond(request: RecordedRequest) -> None:
    """The sitemap lists `/about/`. The sweep after a restart would end an unlisted page's TTL."""
    if request.target == b"/sitemap.xml":
        request.respond(f"https://{NAME}/about/\n".encode())
    else:
        request.respond(request.target, b"Content-Type: text/html", b"Cache-Control: max-age=3600")


@dataclass
class Cluster:
    hosts: list[SystemdHost]
    network: Network
    origin: RecordingOrigin
    tls: ssl.SSLContext
    """Trusts only the ACME server's root."""
    containers: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)

    def boot(self) -> None:
        for number, host in enumerate(self.hosts):
            with self.network.enter(number):
                self.containers.enter_context(host.booted())

    def get(self, host: SystemdHost, path: str, headers: str = "") -> str:
        """Request a page over HTTPS, check its body, and return its `Cache-Status`."""
        with self.network.enter(CLIENT):
            plain = socket.create_connection((host.address, 443), DEADLINE_S)
        with plain, self.tls.wrap_socket(plain, server_hostname=NAME) as link:
            link.sendall(f"GET {path} HTTP/1.1\r\nHost: {NAME}\r\n{headers}\r\n".encode())
            with HTTPResponse(link) as response:
                response.begin()
                assert (response.status, response.read()) == (200, path.encode())
                return response.headers["Cache-Status"]

    @contextlib.contextmanager
    def under_traffic(self) -> Iterator[list[str]]:
        """Request cached and new pages from all nodes during the block. None may fail.

        Yields a list that receives each `Cache-Status` of the cached page.
        """
        is_done = threading.Event()
        statuses: list[str] = []

        def visit(host: SystemdHost) -> None:
            while not is_done.wait(0.05):
                statuses.append(self.get(host, "/about/"))
                self.get(host, f"/{os.urandom(8).hex()}/")

        with ThreadPoolExecutor(len(self.hosts)) as pool:
            visitors = [pool.submit(visit, host) for host in self.hosts]
            try:
                yield statuses
            finally:
                is_done.set()
            for visitor in visitors:
                visitor.result()


def is_healthy(host: SystemdHost) -> bool:
    return host.try_run("neurocache ctl health && neurocache ctl put k v").returncode == 0


def install_previous_binary(host: SystemdHost) -> None:
    file = host.root / "usr/local/bin/neurocache"
    shutil.copy(os.environ.get("PREVIOUS_BINARY") or find_single_binary(), file)
    with file.open("r+b") as binary:
        binary.seek(BUILD_ID_OFFSET, os.SEEK_END)
        binary.write(b"0" * 32)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("systemd")
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, directory)
        hosts = [SystemdHost(directory / f"host{n}", get_address(n)) for n in range(CLIENT)]
        network = Network(dict.fromkeys(itertools.combinations(range(CLIENT + 1), 2), 10.0))
        stack.callback(network.close)
        with network.enter(CLIENT):
            address, first = get_address(CLIENT), hosts[0].address
            origin = stack.enter_context(RecordingOrigin(address))
            pebble = stack.enter_context(
                running_pebble(directory, http_port=80, tls_port=443, host=address, target=first)
            )
            tls = ssl.create_default_context(cadata=pebble.read_root().decode())
        origin.default = respond
        shutil.copyfile(pebble.ca_file, hosts[0].root / "etc/acme.pem")
        cluster = Cluster(hosts, network, origin, tls)
        stack.enter_context(cluster.containers)
        for host in hosts:
            install_previous_binary(host)
        cluster.boot()
        output = hosts[0].run(
            f"neurocache up --for wordpress --site {NAME}={origin.url} --address {first}"
            f" --set https.acme_directory={pebble.directory_url}"
            " --set https.acme_ca_file=/etc/acme.pem --cache-size 64MiB"
        )
        commands = [line for line in output.splitlines() if line.startswith("neurocache join ")]
        for host, command in zip(hosts[1:], commands, strict=True):
            host.run(f"{command} --address {host.address} --cache-size 64MiB")
        # By default, sharing depends on round-trip times, which a busy host increases.
        hosts[0].run(
            """neurocache ctl config get | sed '/^recipe =/a peer_scope = "cluster"' > /opt/sites"""
            " && grep peer_scope /opt/sites && neurocache ctl config push /opt/sites --canary 0s"
        )
        yield cluster


def test_install_script_and_up_start_a_service_on_a_host_without_python(tmp_path: Path) -> None:
    name, binary = f"neurocache-linux-{platform.machine()}", find_single_binary().read_bytes()
    files = {
        "install.sh": (ROOT / "packaging/release/install.sh").read_bytes(),
        "SHA256SUMS": f"{hashlib.sha256(binary).hexdigest()}  {name}\n".encode(),
        name: binary + b"corrupt",
    }
    host = SystemdHost(tmp_path / "host", get_address(0))
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, host.root)
        network = stack.enter_context(contextlib.closing(Network({(0, 1): 0.0})))
        with network.enter(0):
            origin = stack.enter_context(RecordingOrigin())
            releases = stack.enter_context(RecordingOrigin())
            stack.enter_context(host.booted())
        origin.default = respond
        releases.default = lambda request: request.respond(
            files[request.target.decode().removeprefix("/latest/download/")]
        )
        assert host.try_run("command -v python3").returncode != 0
        install = (
            f"export NEUROCACHE_RELEASES={releases.url};"
            ' curl -fsSL "$NEUROCACHE_RELEASES/latest/download/install.sh" | sh'
        )

        assert "checksum mismatch" in host.try_run(install).stderr
        assert not any((host.root / "usr/local/bin").iterdir())

        files[name] = binary
        assert __version__ in host.run(install)
        # No ACME server is reachable, so the certificate is from the built-in CA.
        host.run(f"neurocache up --site {NAME}={origin.url} --address {host.address}")
        assert host.read_property("ActiveState") == "active"
        fetch = f"curl -fsSk --resolve {NAME}:443:{host.address} https://{NAME}/about/"
        assert host.run(fetch) == "/about/"


def build_package(directory: Path) -> Path:
    """Build the Debian package without the ML libraries, whose compression takes minutes."""
    find_single_binary()  # Building it has also built the contents of the package.
    (learning := directory / "learning").mkdir()
    build = runpy.run_path(str(ROOT / "packaging/debian/build.py"))["build"]
    return Path(build(learning=learning, target=directory))


def read_commands(page: str, text: str) -> str:
    """Return the shell block of a tutorial that contains `text`, as root would run it."""
    blocks = read_blocks(ROOT / "docs/getting-started" / page)
    (block,) = (each for each in blocks if text in each)
    return block.replace("sudo ", "")


@contextlib.contextmanager
def requesting(host: SystemdHost, *urls: str) -> Iterator[None]:
    """Request the front page during the block. One of the URLs must serve it each time."""
    command = " || ".join(f"curl -fsSk --max-time {DEADLINE_S:.0f} {url}" for url in urls)
    is_done = threading.Event()

    def visit() -> None:
        is_last = False
        while not is_last:
            is_last = is_done.wait(0.05)
            assert host.run(command) == "/"

    with ThreadPoolExecutor(1) as pool:
        visitor = pool.submit(visit)
        try:
            yield
        finally:
            is_done.set()
        visitor.result()


@pytest.mark.needs("dpkg-deb")
def test_package_serves_a_site_and_moves_it_to_https_as_documented(tmp_path: Path) -> None:
    package = build_package(tmp_path)
    host, file = SystemdHost(tmp_path / "host", get_address(0)), "/etc/neurocache/config.toml"
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, host.root)
        network = stack.enter_context(contextlib.closing(Network({(0, 1): 0.0})))
        with network.enter(1):
            address, target = get_address(1), host.address
            pebble = stack.enter_context(
                running_pebble(tmp_path, http_port=80, tls_port=443, host=address, target=target)
            )
            (host.root / "opt/root.pem").write_bytes(pebble.read_root())
        shutil.copyfile(pebble.ca_file, host.root / "etc/acme.pem")
        shutil.copyfile(package, host.root / "opt/package.deb")
        with network.enter(0):
            origin = stack.enter_context(RecordingOrigin())
            stack.enter_context(host.booted())
        origin.default = lambda request: request.respond(request.target, b"Content-Type: text/html")
        host.run("dpkg --install /opt/package.deb")

        site_test = read_commands("install.md", "config init")
        host.run(site_test.replace("http://127.0.0.1:8000", origin.url))
        output = host.run(read_commands("install.md", "< site.toml"))
        assert "/usr/lib/neurocache/neurocache\n" in output, "doctor finds the program"
        assert "website" in host.run("neurocache ctl site list")

        acme = f'[https]\nacme_directory = "{pebble.directory_url}"\nacme_ca_file = "/etc/acme.pem"'
        edit, restart = read_commands("https.md", file).replace("[https]", acme).rsplit("\n", 1)
        with requesting(host, "http://localhost:8080/"):
            host.run(f"cp {file} /opt/good.toml; echo 'misspelled = 1' >> {file}")
            assert host.try_run("systemctl reload neurocache").returncode != 0
            assert host.read_property("ActiveState") == "active"
            problems = host.run("journalctl --unit neurocache --priority warning --output cat")
            assert "configuration reload failed" in problems
            assert '"level":"info"' not in problems

            host.run(f"cp /opt/good.toml {file}\n{edit}")
            host.run("systemctl reload neurocache")  # A habit, which must do no harm.
            assert "wait for a restart" in host.run("neurocache ctl status")
        with requesting(host, "http://localhost:8080/", "https://localhost/"):
            host.run(restart)
        fetch = f"curl -fsSL --cacert /opt/root.pem --connect-to ::{host.address}: http://{NAME}/"
        wait_until(lambda: host.try_run(fetch).stdout == "/", "the certificate is served")
        assert host.read_property("NRestarts") == "0"
        host.run("systemctl reload neurocache")


def count_misses(cluster: Cluster, target: bytes) -> int:
    """Count the origin requests for a page, except the background checks that follow a start."""
    requests = [each for each in list(cluster.origin.requests) if each.target == target]
    return sum(each.get(b"NeuroCache-Purpose") is None for each in requests)


def test_services_share_the_certificate_the_cache_and_the_recipe(cluster: Cluster) -> None:
    for host in cluster.hosts:
        assert host.read_property("ActiveState") == "active"
        assert host.read_property("User") == "neurocache"
        cluster.get(host, "/about/")
    assert count_misses(cluster, b"/about/") <= 1  # A check may have come first.
    for host in cluster.hosts:
        assert "fwd=bypass" in cluster.get(host, "/about/", "Cookie: wordpress_logged_in_1=a\r\n")


def test_rolling_upgrade_fails_no_request_and_keeps_the_cache(cluster: Cluster) -> None:
    wait_until(
        lambda: all("; hit" in cluster.get(host, "/about/") for host in cluster.hosts),
        "each node has the page",
    )
    with cluster.under_traffic() as statuses:
        for host in cluster.hosts:
            shutil.copy(find_single_binary(), host.root / "opt")
            host.run("install -m 755 /opt/neurocache /usr/local/bin/neurocache")
            assert __version__ in host.run("neurocache ctl restart")
            assert host.read_property("NRestarts") == "0"
    if os.environ.get("PREVIOUS_BINARY"):  # Its recipe may have stored the page under other rules.
        assert sum("; hit" in each for each in statuses) > len(statuses) / 2, statuses
        return
    # Until a new watcher has read the sitemap, a visitor may have to revalidate the stored page.
    # That can happen once on each node for each restart.
    assert not [each for each in statuses if "; hit" not in each and "fwd=stale" not in each]
    assert sum("fwd=stale" in each for each in statuses) <= len(cluster.hosts) ** 2, statuses


def test_killed_worker_is_replaced_without_a_refused_connection(cluster: Cluster) -> None:
    for host in cluster.hosts:
        events = [json.loads(line) for line in host.read_log().splitlines() if line.startswith("{")]
        worker = [event["worker_pid"] for event in events if event["event"] == "ready"][-1]
        host.run(f"kill -KILL {worker}")
        cluster.get(host, "/about/")
        wait_until(partial(is_healthy, host), "the node recovers")
        assert host.read_property("NRestarts") == "0"


def test_systemd_replaces_a_killed_supervisor(cluster: Cluster) -> None:
    host = cluster.hosts[0]
    host.run(f"kill -KILL {host.read_property('MainPID')}")
    wait_until(lambda: host.read_property("NRestarts") == "1", "systemd restarts the service")
    wait_until(partial(is_healthy, host), "the node recovers")
    cluster.get(host, "/about/")


def test_cluster_starts_at_boot_after_all_hosts_failed(cluster: Cluster) -> None:
    cluster.hosts[0].run("neurocache ctl put before failure")
    cluster.containers.close()
    cluster.boot()
    for host in cluster.hosts:
        wait_until(partial(is_healthy, host), "the node starts")
        assert host.run("neurocache ctl get before").strip() == "failure"
        cluster.get(host, "/about/")


def test_unit_permits_the_sandbox_of_a_directory_origin(cluster: Cluster) -> None:
    for host in cluster.hosts:
        (host.root / "srv/file.txt").write_text("/file.txt")
        config = host.root / "etc/neurocache/config.toml"
        config.write_text(config.read_text().replace("[node]", '[node]\ndirectories = ["/srv"]'))
        host.run("systemctl restart neurocache")
    host.run(
        f"neurocache ctl config get | sed 's#{cluster.origin.url}#file:///srv#' >/opt/site.toml;"
        " neurocache ctl config push --canary 0s /opt/site.toml"
    )
    cluster.get(host, "/file.txt")
    assert cluster.origin.count(b"/file.txt") == 0
