"""Checks that stops, pauses, partitions and the recovery of etcd lose nothing, and are reported.

Three nodes run in network namespaces. Each round injects one fault, and changes uploads, sites and
pages around it. The soak uses only ports, signals and `ctl`, so `--program` can be any build.

- After the recovery, every node has the newest version of each upload, and exactly the added sites.
- No request that starts more than `cluster.purge_lag_max` after a purge gets the purged page.
- `ctl health --cluster` fails while a fault lasts, and passes again afterward.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import http.client
import itertools
import json
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from neuro.cli import exit_codes
from tests.support.cluster import Cluster
from tests.support.etcd_server import EtcdServer, enter_etcd
from tests.support.networks import NamespaceNetwork
from tests.support.node_process import clean_environment, wait_until
from tests.support.paused_thread import pause_thread
from tests.support.program import SOURCES
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

NODES = (1, 2, 3)
EDGE_PORT, ADMIN_PORT = 8080, 9001
HOST = "pages.test"
PAGES = tuple(f"/page/{number}" for number in range(4))
BOUND_S = 15 + 1
"""The default of `cluster.purge_lag_max`, and the time for a request to reach its node."""
FAULT_S = BOUND_S + 3
"""How long a fault lasts after a purge. That is also enough for a lease to end."""
BLOCKED_PORT_S = 40
"""The additional time to notice a blocked port, which an idle node uses only every 30 s."""
ALONE_S = 20
RECOVERY_S = 180
READERS_PER_NODE = 2
UPLOADS_MAX, SITES_MAX = 40, 4
TOKEN = "soak-token-of-this-run"


class Reply(NamedTuple):
    """The status is 0 if there was no response."""

    status: int
    body: bytes


class Run:
    """The nodes, and what they must have according to the acknowledged changes."""

    def __init__(
        self, cluster: Cluster, network: NamespaceNetwork, program: Sequence[str], seed: int
    ) -> None:
        self.cluster, self.network, self.random = cluster, network, random.Random(seed)
        self.counts = Counter[str]()
        self._program = program
        self._numbers = itertools.count(1)
        self._uploads: dict[str, bytes | None] = {}
        self._sites: dict[str, bool] = {}
        self._page_version = 0
        self._purges: list[tuple[float, int]] = []
        """When each version of the pages was purged."""
        self._purged_responses: list[str] = []
        cluster.origin.default = self._respond

    @property
    def etcd(self) -> EtcdServer:
        assert self.cluster.etcd is not None
        return self.cluster.etcd

    def _respond(self, request: RecordedRequest) -> None:
        self.cluster.origin.take()  # Otherwise, a long run would keep all requests.
        request.respond(b"%d" % self._page_version, b"Cache-Control: max-age=86400")

    # -- Nodes.

    def start(self, *nodes: int) -> None:
        """Start nodes in this order. The first is alone for a while, as after a power failure."""
        for node in nodes:
            host = self.network.hosts(node)[0]
            table = f'[[site]]\nhosts = ["{HOST}"]\norigins = ["{self.cluster.origin.url}"]\n'
            (self.cluster.make_directory(node) / "neurocache.toml").write_text(table)
            addresses = ("--edge", f"{host}:{EDGE_PORT}", "--admin", f"{host}:{ADMIN_PORT}")
            self.cluster.spawn(node, *addresses).wait_until_listening()
            if node != nodes[-1]:
                time.sleep(ALONE_S if node == nodes[0] else 0)

    def stop(self, *nodes: int) -> None:
        """Stop nodes gracefully, in this order."""
        for node in nodes:
            errors = [each for each in self.cluster.nodes[node].log() if "exception" in each]
            assert not errors, errors[0]
            self.cluster.stop(node)

    def shuffle(self, nodes: Collection[int] = NODES) -> list[int]:
        return self.random.sample(sorted(nodes), len(nodes))

    def _send(
        self, node: int, request: str, body: bytes | None = None, host: str = HOST, wait_s: int = 30
    ) -> Reply:
        method, path = request.split()
        port = ADMIN_PORT if path.startswith("/api/") else EDGE_PORT
        operator = {"Authorization": f"Bearer {TOKEN}"}
        headers = {"Host": host} if path in PAGES else operator
        connection = http.client.HTTPConnection(self.network.hosts(node)[0], port, timeout=wait_s)
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return Reply(response.status, response.read())
        except OSError, http.client.HTTPException:
            return Reply(0, b"")
        finally:
            connection.close()

    def _post(self, node: int, path: str, **body: Any) -> Reply:
        return self._send(node, f"POST /api/v1/{path}", json.dumps(body).encode())

    # -- Changes. Each is repeated until it is acknowledged, so that its outcome is known.

    def change(self, nodes: Sequence[int] = NODES) -> None:
        """Change pages, uploads and sites through the nodes that work."""
        self.purge(nodes)
        existing = [key for key, body in self._uploads.items() if body is not None]
        self.random.shuffle(existing)
        for key in (*existing[:5], *(f"file-{next(self._numbers)}" for _ in range(15))):
            self._upload(nodes, key, b"%d" % next(self._numbers))
        # If etcd loses a deletion, a node that has missed it may undo it.
        for key in existing[UPLOADS_MAX:] if len(nodes) == len(NODES) else ():
            self._upload(nodes, key, None)
        self._set_site(nodes, f"site-{next(self._numbers)}.test", exists=True)
        for host in [host for host, exists in self._sites.items() if exists][:-SITES_MAX]:
            self._set_site(nodes, host, exists=False)

    def purge(self, nodes: Sequence[int]) -> None:
        """Change all pages at the origin, and purge them."""
        self._page_version += 1
        node = self.random.choice(nodes)
        _wait(lambda: self._post(node, "purge", hosts=[HOST]).status == 200, "a purge")
        self._purges.append((time.monotonic(), self._page_version - 1))
        self.counts["purges"] += 1

    def _upload(self, nodes: Sequence[int], key: str, body: bytes | None) -> None:
        node, request = self.random.choice(nodes), f"{'PUT' if body else 'DELETE'} /cache/{key}"
        _wait(lambda: self._send(node, request, body).status in (201, 204, 404), request)
        self._uploads[key] = body
        self.counts["changes of uploads"] += 1

    def _set_site(self, nodes: Sequence[int], host: str, *, exists: bool) -> None:
        site = {"hosts": [host], "origins": [self.cluster.origin.url]}
        change = {"site": site} if exists else {"name": host, "remove": True}

        def is_applied() -> bool:
            history = self._send(nodes[0], "GET /api/v1/config/history")
            if history.status == 200 and self._has_site(nodes[0], host) != exists:
                base = json.loads(history.body)["stable"]
                self._post(nodes[0], "config/site", base=base, canary_s=0, **change)
            return all(self._has_site(node, host) == exists for node in nodes)

        _wait(is_applied, f"the change of {host}")
        self._sites[host] = exists
        self.counts["changes of sites"] += 1

    def _has_site(self, node: int, host: str) -> bool:
        return self._send(node, f"GET {PAGES[0]}", host=host).status == 200

    # -- Checkers.

    @contextlib.contextmanager
    def read_pages(self) -> Iterator[None]:
        """Request pages from all nodes during the block, and record the purged ones."""
        done = threading.Event()

        def read(node: int) -> None:
            for page in itertools.cycle(PAGES):
                started_s = time.monotonic()
                # A short timeout keeps a recent request waiting at a paused node.
                if (reply := self._send(node, f"GET {page}", wait_s=1)).status == 200:
                    self._check_page(node, int(reply.body), started_s)
                if done.wait(0.1):
                    return

        with ThreadPoolExecutor(len(NODES) * READERS_PER_NODE) as threads:
            readers = [threads.submit(read, node) for node in NODES * READERS_PER_NODE]
            try:
                yield
            finally:
                done.set()
        for reader in readers:
            reader.result()

    def _check_page(self, node: int, version: int, started_s: float) -> None:
        self.counts["page responses"] += 1
        purged_s = next((at_s for at_s, purged in self._purges if purged == version), started_s)
        if (late_s := started_s - purged_s) > BOUND_S:
            self._purged_responses.append(f"node {node}, {late_s:.1f} s after the purge")

    def check_health(self, node: int) -> subprocess.CompletedProcess[str]:
        """Run `ctl health --cluster` against a node."""
        self.counts["health checks"] += 1
        command = [*self._program, "ctl", "health", "--cluster", "--timeout", "3s"]
        command += ["--endpoints", self.cluster.get_kv_address(node)]
        return subprocess.run(
            command, env=clean_environment(), capture_output=True, text=True, check=False
        )

    def check_recovery(self) -> None:
        """Wait until all nodes have everything, and the cluster says that it is healthy."""
        assert not self._purged_responses, f"purged pages were served: {self._purged_responses[:3]}"
        deadline_s = time.monotonic() + RECOVERY_S
        while faults := self._list_faults():
            assert time.monotonic() < deadline_s, f"{len(faults)} faults remain: {faults[:5]}"
            time.sleep(1)

    def _list_faults(self) -> list[str]:
        # A read makes a copy of an upload, so only one node is asked in each round.
        faults, reader = list[str](), self.random.choice(NODES)
        for key, body in self._uploads.items():
            found = self._send(reader, f"GET /cache/{key}")
            if not (found == (200, body) if body else found.status == 404):
                faults.append(f"upload {key} on node {reader} is {found}, not {body!r}")
        for node, (host, exists) in itertools.product(NODES, self._sites.items()):
            if self._has_site(node, host) != exists:
                faults.append(f"site {host} is {'lost' if exists else 'back'} on node {node}")
        if not faults and (health := self.check_health(reader)).returncode:
            faults.append(f"the health check fails without a fault: {health.stdout}{health.stderr}")
        return faults


def _wait(is_true: Callable[[], object], what: str) -> None:
    wait_until(is_true, what, poll_s=0.5, deadline_s=RECOVERY_S)


# -- Faults of one node. Each lasts for a block.


@contextlib.contextmanager
def kill(run: Run, node: int) -> Iterator[None]:
    run.cluster.kill(node)
    yield
    run.start(node)


@contextlib.contextmanager
def pause(run: Run, node: int) -> Iterator[None]:
    run.cluster.nodes[node].signal(signal.SIGSTOP)
    yield
    run.cluster.nodes[node].signal(signal.SIGCONT)


def pause_control_thread(run: Run, node: int) -> contextlib.AbstractContextManager[None]:
    """The engine keeps serving, until the supervisor replaces the worker after 20 s."""
    return pause_thread(run.cluster.nodes[node].process.worker_pid)


@contextlib.contextmanager
def partition(run: Run, node: int) -> Iterator[None]:
    """Cut a node off from the other nodes and from etcd, but not from its clients and origin."""
    for other in set(NODES) - {node}:
        run.network.block(node, other)
        run.network.block(other, node)
    if run.cluster.etcd is not None:
        run.network.block_servers(node, run.etcd.port)
    yield
    run.network.heal()


@contextlib.contextmanager
def block_cluster_port(run: Run, node: int) -> Iterator[None]:
    run.network.block_outgoing_cluster_traffic(node)
    yield
    run.network.heal()


NodeFault = Callable[[Run, int], contextlib.AbstractContextManager[None]]


def _fail_one_node(fault: NodeFault) -> Callable[[Run], None]:
    def inject(run: Run) -> None:
        node, *others = run.shuffle()
        with fault(run, node):
            run.purge(others)
            time.sleep(FAULT_S)
            if fault is pause_control_thread:
                return  # The supervisor is about to end this fault by itself.
            wait_until(
                lambda: run.check_health(others[0]).returncode == exit_codes.UNHEALTHY,
                f"the health check reports the fault of node {node}",
                poll_s=1,
                deadline_s=BLOCKED_PORT_S if fault is block_cluster_port else 0,
            )
            run.change(others)

    return inject


# -- Operations on the whole cluster.


def stop_all(run: Run) -> None:
    run.change()
    run.stop(*run.shuffle())
    run.start(*run.shuffle())


def restore_etcd(run: Run) -> None:
    """Restore a backup that lacks the last changes, while any number of nodes are stopped."""
    backup = run.cluster.directory / "backup"
    run.etcd.kill()
    run.etcd.save(backup)
    run.etcd.start()
    run.change()
    run.check_recovery()
    stopped = run.shuffle()[: run.random.randint(0, len(NODES))]
    run.stop(*stopped)
    run.etcd.kill()
    run.etcd.restore(backup)
    shutil.rmtree(backup)
    run.etcd.start()
    run.start(*run.shuffle(stopped))


def wipe_etcd(run: Run) -> None:
    """One node misses the last changes, and is the first to use an empty etcd half of the time."""
    behind, *others = run.shuffle()
    run.stop(behind)
    run.change(others)
    run.stop(*others)
    run.etcd.kill()
    shutil.rmtree(run.cluster.directory / "etcd" / "data")
    run.etcd.start()
    run.start(*run.random.choice(([behind, *others], run.shuffle())))


_NODE_FAULTS: tuple[NodeFault, ...] = (
    kill, pause, pause_control_thread, partition, block_cluster_port,
)  # fmt: skip
FAULTS = {fault.__name__: _fail_one_node(fault) for fault in _NODE_FAULTS} | {"stop_all": stop_all}
ETCD_FAULTS = {"restore_etcd": restore_etcd, "wipe_etcd": wipe_etcd}


@contextlib.contextmanager
def start_run(directory: Path, options: argparse.Namespace) -> Iterator[Run]:
    """Yield a healthy cluster with a few uploads and sites."""
    program = [str(options.program.resolve())] if options.program else SOURCES
    network = NamespaceNetwork()
    asyncio.run(network.start(NODES, is_udp=False))
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: asyncio.run(network.close()))
        host, syncs = network.clients_address, "--unsafe-no-fsync=false"  # etcd gets killed.
        etcd = enter_etcd(stack, directory, options.control_plane, syncs, host=host)
        (token := directory / "token").touch(mode=0o600)
        token.write_text(TOKEN)
        args = ["--insecure", "--token-file", str(token)]
        if etcd is not None:
            args += ["--set", "cluster.leave_on_shutdown=true"]  # As in the Helm chart.
        origin = stack.enter_context(RecordingOrigin(host))
        cluster = Cluster(
            directory, *args, network=network, etcd=etcd, origin=origin, program=program
        )
        run = Run(stack.enter_context(cluster), network, program, options.seed)
        for node in NODES:
            run.start(node)
        cluster.wait_until_joined()
        run.change()
        run.check_recovery()
        yield run


def soak(directory: Path, options: argparse.Namespace) -> Counter[str]:
    """Inject all selected faults in random orders until the time is over. Raises AssertionError."""
    faults = FAULTS | (ETCD_FAULTS if options.control_plane == "etcd" else {})
    names = options.fault or list(faults)
    with start_run(directory, options) as run, run.read_pages():
        started_s = time.monotonic()
        remaining = run.random.sample(names, len(names))
        while remaining or time.monotonic() - started_s < 60 * options.minutes:
            name = remaining.pop() if remaining else run.random.choice(names)
            print(f"{time.monotonic() - started_s:5.0f} s: {name}", flush=True)
            faults[name](run)
            run.check_recovery()
            run.counts[name] += 1
        return run.counts


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak.operations", description=__doc__)
    parser.add_argument("--minutes", type=float, default=20.0, help="each fault runs at least once")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--control-plane", choices=("raft", "etcd"), default="raft")
    parser.add_argument("--fault", action="append", choices=[*FAULTS, *ETCD_FAULTS])
    parser.add_argument("--program", type=Path, help="a single binary instead of the sources")
    options = parser.parse_args()
    if options.control_plane != "etcd" and ETCD_FAULTS.keys() & set(options.fault or ()):
        parser.error("this fault needs `--control-plane etcd`")
    directory = Path(tempfile.mkdtemp(prefix="neurocache-operations-"))
    print(f"seed {options.seed}: running in {directory}, which is kept after a failure", flush=True)
    counts = soak(directory, options)
    shutil.rmtree(directory)
    print("PASS:", ", ".join(f"{name}: {count}" for name, count in sorted(counts.items())))
    return 0


if __name__ == "__main__":
    sys.exit(main())
