"""Under traffic, scales five nodes to three and back, and rebuilds each in turn.

It uses the commands of docs/guides/cluster/cluster-operations.md, and no acknowledged upload may
ever be missing. `TEST_PROGRAM` selects the single binary.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import itertools
import random
import shutil
import subprocess
import tempfile
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.node_process import request, wait_until
from tests.support.program import PROGRAM

CLIENT_COUNT, PAUSE_S = 2, 0.1


class Run:
    """A cluster, its operator and its clients."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.edges = {number: node.edge for number, node in cluster.nodes.items()}
        """The nodes that receive traffic."""
        self.keys: list[str] = []
        self.counts: Counter[str] = Counter()
        self.done = threading.Event()
        self._numbers = itertools.count()

    def send(self, method: str, key: str, body: bytes | None = None) -> tuple[int, bytes]:
        """Send a request to a random node. The status is 0 without a response."""
        edge, status, received = random.choice(list(self.edges.values())), 0, b""
        with contextlib.suppress(OSError, http.client.HTTPException):
            status, _, received = request(edge, method, f"/cache/{key}", body)
        self.counts[f"{method} {status}"] += 1
        return status, received

    def upload(self) -> None:
        key = f"file-{next(self._numbers)}"
        if self.send("PUT", key, key.encode() * 100)[0] == 201:
            self.keys.append(key)

    def can_read(self, key: str) -> bool:
        """Whether an upload is available now. Asserts that it is neither missing nor damaged."""
        status, body = self.send("GET", key)
        assert status in (0, 503) or (status, body) == (200, key.encode() * 100), (key, status)
        return status == 200

    def run_client(self) -> None:
        while not self.done.wait(PAUSE_S):
            self.upload()
            self.can_read(random.choice(self.keys))

    def ctl(self, *args: str) -> bool:
        return subprocess.call([*PROGRAM, "ctl", *args], stdout=subprocess.DEVNULL) == 0

    def ctl_at(self, node: int, *args: str) -> bool:
        token = self.cluster.directory / str(node) / "data" / "token"
        admin = self.cluster.nodes[node].admin
        return self.ctl(*args, f"--admin={admin}", f"--token-file={token}", "--timeout=60s")

    def ctl_cluster(self, *args: str) -> bool:
        return self.ctl(*args, f"--endpoints={self.cluster.get_kv_address(1)}", "--timeout=60s")

    def wipe(self, node: int) -> None:
        self.cluster.stop(node)
        shutil.rmtree(self.cluster.directory / str(node) / "data")

    def remove(self, node: int) -> None:
        del self.edges[node]
        if self.cluster.etcd is None:
            assert self.ctl_cluster("members", "remove", str(node))
            self.wipe(node)
        else:
            assert self.ctl_at(node, "drain", "--move-uploads")
            self.wipe(node)
            wait_until(lambda: self.ctl_at(1, "members", "forget", str(node)), "the node is gone")

    def add(self, node: int) -> None:
        if self.cluster.etcd is None:
            self.cluster.add_member(node)
        self.start(node)

    def rebuild(self, node: int) -> None:
        assert self.ctl_at(node, "drain", "--move-uploads")
        del self.edges[node]
        self.wipe(node)
        self.start(node)

    def start(self, node: int) -> None:
        cluster = self.cluster
        args = () if cluster.etcd else ("--join",)
        cluster.spawn(node, *args, members=[*cluster.nodes, node])
        cluster.wait_until_joined()
        self.edges[node] = cluster.nodes[node].edge


def soak(run: Run, upload_count: int) -> None:
    """Perform all steps. Raises `AssertionError` if one fails or an upload is lost."""
    steps = [(run.remove, 5), (run.remove, 4), (run.add, 6), (run.add, 7)]
    steps += [(run.rebuild, node) for node in (1, 2, 3, 6, 7)]
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda _: run.upload(), range(upload_count)))
        clients = [threads.submit(run.run_client) for _ in range(CLIENT_COUNT)]
        try:
            for step, node in steps:
                step(node)
                wait_until(lambda: run.ctl_cluster("health", "--cluster"), "a healthy cluster")
                print(f"{step.__name__} {node}: done, {len(run.keys)} uploads", flush=True)
        finally:
            run.done.set()
        for client in clients:
            client.result()
        assert all(threads.map(run.can_read, run.keys))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.soak.scaling", description=__doc__)
    parser.add_argument("--control-plane", choices=("raft", "etcd"), default="raft")
    parser.add_argument("--uploads", type=int, default=600, help="before the first step")
    parser.add_argument("--copies", type=int, default=2, help="with 1, only moves prevent a loss")
    args = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="neurocache-scaling-"))
    print(f"running in {directory}, which is kept after a failure", flush=True)
    with contextlib.ExitStack() as stack:
        etcd = enter_etcd(stack, directory, args.control_plane)
        flags = "--set", f"objects.copies={args.copies}", "--set", "sharing.warm_up=0s"
        cluster = Cluster(directory, *flags, count=5, etcd=etcd, memory="64MiB", program=PROGRAM)
        stack.enter_context(cluster).start()
        cluster.wait_until_joined()
        soak(run := Run(cluster), args.uploads)
    shutil.rmtree(directory)
    print(f"PASS: {len(run.keys)} uploads, none lost;", dict(sorted(run.counts.items())))


if __name__ == "__main__":
    main()
