"""Makes the archives in tests/cluster/compatibility/data_directories, by running a release.

    python -m tests.support.release_data NAME SOURCE_TREE

SOURCE_TREE is a built checkout of the release. The result is one archive each of a standalone node
and of a cluster of two, after a clean stop and after `kill -9`. An archive has the nodes' files,
a backup, and `facts.json`. The nodes run in Linux namespaces, which hide this host's name and paths.
"""

from __future__ import annotations

import base64
import contextlib
import http.server
import json
import os
import re
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
import zlib
from compression.zstd import CompressionParameter
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neuro.features.learning.gpt.model_file import Model, encode_model, read_pretrained
from neuro.util.linux_process import list_children
from neuro.util.units import Address, parse_address
from tests.support.node_process import request, wait_until
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator

ARCHIVES = ROOT / "tests/cluster/compatibility/data_directories"
HOME = Path("/srv")
"""Where the nodes' directories were when an archive was made."""
EDGE_PORT, ADMIN_PORT, ORIGIN_PORT, RAFT_PORT = 7180, 7190, 7170, 7101
"""A Raft log has the members' addresses, so the ports are fixed. Each archive has its own hosts."""
UPLOADS = {"small.js": b"console.log('hello')\n", "large.bin": bytes(range(256)) * 1_200}
PASSWORD = b"staging:correct-horse"
PAGE = {"Host": "a.test", "Accept": "text/html", "User-Agent": "Mozilla/5.0"}
_COMPRESSION: dict[int, int] = {
    CompressionParameter.compression_level: 17,
    CompressionParameter.window_log: 27,  # Members have similar files.
}
_SITES = """
[https]
certificates = "auto"

[[site]]
hosts = ["a.test"]
origins = ["{origin}"]
recipe = "website"

[[site]]
hosts = ["private.test"]
origins = ["{origin}"]
[[site.access]]
password_file = "password"

[[site]]
hosts = ["down.test"]
origins = ["http://{dead}"]
"""
_MISLEADING_SITE = """
[[site]]
hosts = ["misleading.test"]
origins = ["{origin}"]
limits.client_burst = 7
[[site.access]]
path = ["/open/*"]
[[site.access]]
path = ["/a/*,/b/*", "/users/<id>", "/denied/*"]
deny = ["0.0.0.0/0"]
[[site.body_limit]]
bytes_max = 0
"""
_WRITE_LEARNED_STATE = """
import asyncio, pathlib, sys, types
from neuro import native
from neuro.features.learning.eviction.service import EvictionService
from neuro.features.learning.ppo.agent import OnlineAgent
from neuro.features.learning.stale.change_history import DURATION
from neuro.features.learning.train.service import TrainingService
from neuro.util.clock import SystemClock

async def write(data):
    agent = OnlineAgent(data)
    learner = agent.learner(DURATION)
    learner.restore(learner.export() | {"updates": 7})
    await agent.save()
    stub = types.SimpleNamespace
    eviction = stub(_file=data / "eviction-weights", _apply=lambda: None)
    await EvictionService.activate(eviction, native.pretrained_eviction_weights())
    training = stub(_file=data / "training.json", _clock=SystemClock(), _last={})
    await TrainingService._record(training, stub(name="eviction"), stub(), "better", "example")

asyncio.run(write(pathlib.Path(sys.argv[1])))
"""
"""Runs the release's own code for the files that a node would write only after hours of traffic."""


@contextlib.contextmanager
def serving_origin(host: str, text: str, port: int = ORIGIN_PORT) -> Iterator[str]:
    """Run an origin whose pages have `text` and are cacheable for a day, and yield its URL.

    A POST changes a page's text to `new`.
    """
    edited: set[str] = set()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            word = "new" if self.path in edited else text
            body, kind = f"<html><body><main>{word}</main></body></html>", "text/html"
            if self.path == "/sitemap.xml":
                url = "<url><loc>http://a.test/kept</loc></url>"
                body = f'<urlset xmlns="http://www.sitemaps.org/schemas/sitemap/0.9">{url}</urlset>'
                kind = "application/xml"
            self.send_response(200)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Cache-Control", "max-age=86400")
            self.end_headers()
            self.wfile.write(body.encode())

        def do_POST(self) -> None:
            edited.add(self.path)
            self.do_GET()

        def log_message(self, *_: Any) -> None:
            pass

    with http.server.ThreadingHTTPServer((host, port), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{host}:{server.server_port}"
        finally:
            server.shutdown()


class Node:
    """A node with the file `node.toml` and the data directory `data` in its own directory."""

    def __init__(self, directory: Path, host: str, source_tree: Path = ROOT) -> None:
        self.directory, self.host = directory, host
        self.file, self.data = directory / "node.toml", directory / "data"
        self.edge, self.admin = Address(host, EDGE_PORT), Address(host, ADMIN_PORT)
        self._source_tree = source_tree
        self._process: subprocess.Popen[bytes] | None = None

    def run_python(self, *args: str | Path) -> str:
        """Run the release's Python, and return its output."""
        command, environment = self._prepare(*args)
        return subprocess.check_output(command, env=environment, cwd=self.directory, text=True)

    def run(self, *args: str | Path) -> str:
        """Run a command of the release with this node's file, and return its output."""
        return self.run_python("-m", "neuro.cli.main", *args, "--config", self.file)

    def _prepare(self, *args: str | Path) -> tuple[list[str], dict[str, str]]:
        environment = os.environ | {"PYTHONPATH": str(self._source_tree)}
        return [sys.executable, "-P", *map(str, args)], environment

    def launch(self) -> None:
        arguments = ("serve", "--config", self.file, "--set", "log.format=json")
        command, environment = self._prepare("-m", "neuro.cli.main", *arguments)
        with (self.directory / "log").open("wb") as log:
            self._process = subprocess.Popen(
                command, env=environment, cwd=self.directory, stdout=log, stderr=log
            )

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self._process is None or self._process.poll() is None, self.read_log()
            with contextlib.suppress(OSError):
                paths = ("/readyz", "/readyz/store")
                return all(request(self.admin, "GET", path)[0] == 200 for path in paths)
            return False

        wait_until(is_ready, "the node is ready")

    def read_log(self) -> str:
        return (self.directory / "log").read_text()

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        """End the node if it runs. SIGKILL reaches all of its processes."""
        if self._process is None:
            return
        pids = [self._process.pid]
        if number == signal.SIGKILL:
            for pid in pids:
                pids += list_children(pid)
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        self._process.wait()
        self._process = None

    def authorize(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {(self.data / 'token').read_text().strip()}"}

    def call(self, path: str, document: object = None) -> Any:
        """Call the admin API, with a POST if there is a document. Raises `ValueError`."""
        body = document if isinstance(document, bytes | None) else json.dumps(document).encode()
        method = "GET" if body is None else "POST"
        status, _, content = request(self.admin, method, f"/api/v1/{path}", body, self.authorize())
        if status != 200:
            raise ValueError(f"{path}: status {status}: {content!r}")
        return json.loads(content)

    def call_store(self, op: str, **fields: object) -> Any:
        """Send one request to the KV store. Only a standalone node accepts it without TLS."""
        message = json.dumps({"id": 1, "op": op, **fields}).encode()
        address = (self.host, RAFT_PORT + 1)
        with socket.create_connection(address) as connection, connection.makefile("rb") as stream:
            connection.sendall(len(message).to_bytes(4) + message)
            return json.loads(stream.read(int.from_bytes(stream.read(4))))

    def send_object(
        self, method: str, name: str, body: bytes | None = None, **headers: str
    ) -> tuple[int, dict[str, str], bytes]:
        headers |= {"Host": "objects.test", **self.authorize()}
        return request(self.edge, method, f"/cache/{name}", body, headers)

    def write_standalone_file(self) -> None:
        self.directory.mkdir(parents=True)
        self.file.write_text(
            f'node.data_dir = "{self.data}"\nnode.cache_size = "16MiB"\n'
            f'edge.bind = "{self.edge}"\nadmin.bind = "{self.admin}"\n'
            f'cluster.raft_bind = "{self.host}:{RAFT_PORT}"\n'
            f'cluster.client_bind = "{self.host}:{RAFT_PORT + 1}"\n'
            f'objects.hosts = ["objects.test"]\n'
        )


def fill(node: Node, origin: str, *, is_standalone: bool) -> dict[str, Any]:
    """Give a running node some state of each kind, and return what a test needs to check it."""
    facts: dict[str, Any] = {"has_misleading_site": True}
    files = {"password": base64.b64encode(PASSWORD).decode()}
    for sites in (_SITES, _SITES + _MISLEADING_SITE):
        text = sites.format(origin=origin, dead=f"{node.host}:1")
        try:
            node.call("config/push", {"text": text, "files": files, "canary_s": 0})
        except ValueError:
            if sites == _SITES:
                raise
            facts["has_misleading_site"] = False
        else:
            hosts = re.findall(r'hosts = \["(.*)"\]', text)
            wait_until(lambda: hosts[-1] in str(node.call("sites")), "the revision")  # noqa: B023
            time.sleep(2)
    node.call("kv/put", {"key": "release", "value": "v42"})
    if is_standalone:
        facts["lease"] = node.call_store("lease_grant", ttl_ms=86_400_000)["lease"]
        node.call_store("put", key="leased", value="held", lease=facts["lease"])
    for name, body in (UPLOADS | {"deleted": b"x"}).items():
        assert node.send_object("PUT", name, body)[0] == 201
    assert node.send_object("DELETE", "deleted")[0] == 204
    weights = bytes(len(read_pretrained().weights))  # Zeros keep the archive small.
    node.call("models?activate=true", encode_model(Model(weights, {})))
    code = json.dumps({"code": node.call("session/code", {})["code"]}).encode()
    headers = {"Host": "localhost", "Content-Type": "application/json", "X-NeuroCache-Action": "1"}
    _, reply, content = request(node.admin, "POST", "/api/v1/session", code, headers)
    facts["session"] = {
        "Host": "localhost",
        "Cookie": reply["set-cookie"].partition(";")[0],
        "X-NeuroCache-Action": json.loads(content)["proof"],
    }
    for number in range(10, 20):
        for path in ("/", "/kept", "/purged", "/invalidated"):
            assert request(node.edge, "GET", path, None, PAGE, client=f"127.0.{number}.1")[0] == 200
        request(node.edge, "GET", "/", None, {"Host": "down.test"})
    request(parse_address(origin.removeprefix("http://")), "POST", "/purged")
    node.call("purge", {"prefixes": ["http://a.test/purged"]})
    node.call("prediction/forget", {"url_prefix": "http://a.test/forgotten"})
    facts["requests"] = node.call("analytics?span=year")["total"]["requests"]
    time.sleep(6)  # The node saves some files periodically.
    return facts


def _make_standalone(directory: Path, network: str, source_tree: Path) -> list[Node]:
    node = Node(directory / "1", f"{network}.1", source_tree)
    node.write_standalone_file()
    return [node]


def _make_cluster(directory: Path, network: str, source_tree: Path, origin: str) -> list[Node]:
    nodes = [Node(directory / f"{each}", f"{network}.{each}", source_tree) for each in (1, 2)]
    arguments = ["up", "--tls", "auto", "--site", f"a.test={origin}"]
    pids = []
    for node in nodes:
        node.directory.mkdir(parents=True)
        output = node.run(
            *arguments,
            *("--data", node.data, "--address", node.host, "--port", str(RAFT_PORT)),
            *("--edge", str(node.edge), "--admin", str(node.admin), "--cache-size", "16MiB"),
            *("--set", "objects.hosts=objects.test"),
        )
        arguments = ["join", *re.findall(r"nc1_\S+", output)[:1]]
        pids += map(int, re.findall(r"as process (\d+)", output))
    for pid in pids:
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not list_children(pid), "the node has stopped")  # noqa: B023
    return nodes


def start(nodes: list[Node]) -> None:
    """Start the nodes of a cluster, and wait until all are ready."""
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait_until_ready()


def _archive(name: str, directory: Path, facts: dict[str, Any]) -> None:
    def select(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if Path(member.name).name in ("log", "node.log", "wal-spare"):
            return None
        return member.replace(uid=0, gid=0, uname="", gname="", deep=False)

    (directory / "facts.json").write_text(json.dumps(facts | {"time_s": int(time.time())}))
    with tarfile.open(ARCHIVES / f"{name}.tar.zst", "w:zst", options=_COMPRESSION) as archive:
        for path in sorted(directory.iterdir()):
            archive.add(path, path.name, filter=select)


def _make_archives(name: str, source_tree: Path, *, is_standalone: bool) -> None:
    number = zlib.crc32(name.encode())
    network, directory = f"127.{100 + number % 100}.{number // 100 % 250}", HOME / name
    with serving_origin(f"{network}.9", "old") as origin:
        if is_standalone:
            nodes = _make_standalone(directory, network, source_tree)
        else:
            nodes = _make_cluster(directory, network, source_tree, origin)
        start(nodes)
        facts = fill(nodes[0], origin, is_standalone=is_standalone)
        facts |= {"network": network, "home": str(directory)}
        nodes[0].run("ctl", "cluster", "backup", directory / "backup")
        for node in nodes:
            node.stop()
            node.run_python("-c", _WRITE_LEARNED_STATE, node.data)
        _archive(f"{name}-stopped", directory, facts)

        start(nodes)
        nodes[0].call("kv/put", {"key": "late", "value": "acknowledged"})
        assert nodes[0].send_object("PUT", "late", b"acknowledged")[0] == 201
        for node in nodes[1:]:
            node.stop(signal.SIGKILL)
        # Without a quorum, this purge stays in the outbox.
        request(nodes[0].edge, "POST", "/invalidated", b"", PAGE)
        time.sleep(2)
        nodes[0].stop(signal.SIGKILL)
        time.sleep(1)
        _archive(f"{name}-killed", directory, facts)


def main() -> None:
    release, source_tree = sys.argv[1], Path(sys.argv[2]).resolve()
    if os.getpid() == 1:
        socket.sethostname("example")
        for kind in ("standalone", "cluster"):
            _make_archives(f"{release}-{kind}", source_tree, is_standalone=kind == "standalone")
        return
    # As another user than root, `up` installs no service.
    namespaces = ("--net", "--uts", "--pid", "--fork", "--mount-proc", "--map-user=1000")
    script = f'ip link set lo up && mount --no-mtab --bind "$0" {HOME} && exec "$@"'
    with tempfile.TemporaryDirectory() as directory:
        command = ("sh", "-c", script, directory, *sys.orig_argv)
        subprocess.run(["unshare", *namespaces, "--keep-caps", *command], check=True)


if __name__ == "__main__":
    main()
