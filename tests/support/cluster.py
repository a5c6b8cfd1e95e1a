"""The fixture for clusters of real nodes.

`Cluster` only starts and ends nodes. Functions for one feature take it as an argument: see
`sharing`, `revisions` and `raft_members`. `networks` has the networks that can be partitioned.
"""

from __future__ import annotations

import itertools
import signal
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Self

from neuro.cli.main import main
from neuro.cluster.pki import ca
from neuro.kvstore.client.client import Client
from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context
from tests.support import deadlines
from tests.support.etcd_server import EtcdServer
from tests.support.networks import Network
from tests.support.node_process import ServedNode, wait_until
from tests.support.ports import reserve_port
from tests.support.recording_origin import RecordingOrigin


class Cluster:
    """Nodes by ID, each in a subdirectory named after its ID. Leaving the context kills them.

    A node keeps its data and its addresses when it is started again.

    Args:
        args: Arguments of `serve` for all nodes.
        count: The initial members are 1 to `count`. Other IDs can be started as well.
        node_args: Returns more arguments for one node.
        threads: Serving threads; 0 leaves that to the configuration.
        has_tls: Whether members and clients use certificates, which are in the subdirectory `ca`.
        etcd: The control plane to use instead of Raft. The caller starts and stops it.
        origin: Made available to helpers. `args` or a configuration file must name it.
        options: Passed to `ServedNode`.
    """

    def __init__(
        self,
        directory: Path,
        *args: str,
        count: int = 3,
        node_args: Callable[[int], Sequence[str]] = lambda _: (),
        threads: int = 1,
        network: Network | None = None,
        transport: str = "",
        has_tls: bool = False,
        etcd: EtcdServer | None = None,
        origin: RecordingOrigin | None = None,
        **options: Any,
    ) -> None:
        self.directory, self.etcd, self.network = directory, etcd, network or Network()
        self.ids = tuple(range(1, count + 1))
        self.nodes: dict[int, ServedNode] = {}
        """The nodes that were started, and not stopped or killed since."""
        self.client_tls: TlsFiles | None = None
        self._node_args, self._options, self._origin = node_args, options, origin
        self._args = list(args)
        self._args += ["--set", f"cluster.transport={transport}"] if transport else []
        self._args += ["--set", f"cluster.control_plane={etcd.url}"] if etcd else []
        self._ports: dict[tuple[int, str], int] = defaultdict(reserve_port)
        self._tls: dict[int, TlsFiles] = {}
        self._threads, self._has_tls, self._restarts = threads, has_tls, itertools.count(1)
        if has_tls:
            ca.init_ca(directory / "ca")
            self.client_tls = ca.issue_client(directory / "ca", "test")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(*self.nodes)

    @property
    def origin(self) -> RecordingOrigin:
        assert self._origin is not None
        return self._origin

    def make_directory(self, node: int) -> Path:
        """Return a node's working directory, and create it if necessary."""
        directory = self.directory / str(node)
        directory.mkdir(parents=True, exist_ok=True)
        return directory

    def spawn(
        self, node: int, *args: str, members: Sequence[int] | None = None, **options: Any
    ) -> ServedNode:
        """Start a node without waiting for it. `members` replaces the initial ones in `--peers`."""
        assert node not in self.nodes or self.nodes[node].process.poll() is not None
        directory = self.make_directory(node)
        if (log := directory / "log.jsonl").exists():
            log.rename(directory / f"log-{next(self._restarts)}.jsonl")
        command = ["--id", str(node), *self._args, *self._node_args(node), *args]
        for flag in {"--edge", "--admin"}.difference(command):
            command += [flag, f"127.0.0.1:{self._ports[node, flag]}"]
        if self._threads and "--threads" not in command:
            command += ["--threads", str(self._threads)]
        if "--no-cluster" not in command:
            command += self._list_member_args(node, self.ids if members is None else members)
        options = self._options | options
        options["launcher"] = (*self.network.command(node), *options.get("launcher", ()))
        self.nodes[node] = ServedNode(directory, *command, **options)
        return self.nodes[node]

    def start(self) -> None:
        """Start the initial members, and wait until they are ready."""
        for node in self.ids:
            self.spawn(node)
        self.wait_until_ready()

    def stop(self, node: int) -> None:
        """Stop a node with SIGTERM, and assert that it exits cleanly."""
        self.nodes[node].signal(signal.SIGTERM)
        assert self.nodes[node].wait() == 0
        del self.nodes[node]

    def kill(self, *nodes: int) -> None:
        """Kill nodes with SIGKILL, and wait until they have exited."""
        survivors = self.nodes.keys() - set(nodes)
        assert deadlines.scale == 1 or not survivors, (
            "the other nodes detect a crash by their deadlines: mark the test `real_deadlines`"
        )
        for node in nodes:
            process = self.nodes.pop(node).process
            process.kill()
            process.wait()

    def add_member(self, node: int, *args: str) -> None:
        """Add a member through node 1, which refuses while it is promoting the previous one."""
        command = ["ctl", "members", "add", str(node), *self.network.binds(node), *args]
        command += ["--endpoints", self.get_kv_address(1), "--timeout=60s"]
        wait_until(lambda: main(command) == 0, f"node {node} is added")

    def wait_until_ready(self) -> None:
        """Wait until all running nodes are ready."""
        for node in self.nodes.values():
            node.wait_until_ready()

    def wait_until_joined(self) -> None:
        """Wait until the running nodes are ready, and each has a lease that the others know."""

        def knows_all(node: int) -> bool:
            peers = self.read_status(node)["shared"]["nodes"]
            return {each["node"] for each in peers} >= self.nodes.keys()

        self.wait_until_ready()
        wait_until(lambda: all(map(knows_all, self.nodes)), "all nodes know each other")

    def read_status(self, node: int) -> Any:
        """Return a node's `/api/v1/status`."""
        return self.nodes[node].get_json("/api/v1/status")[1]

    def get_kv_address(self, node: int) -> str:
        """Return the address of a member's KV client port."""
        return self.network.binds(node)[1]

    def client(self, *nodes: int, timeout_ms: int = 60_000) -> Client:
        """Return a KV client for these members, or for the initial ones."""
        context = make_client_context(self.client_tls) if self.client_tls else None
        endpoints = [self.get_kv_address(node) for node in nodes or self.ids]
        return Client(endpoints, timeout_ms=timeout_ms, tls=context)

    def _list_member_args(self, node: int, members: Sequence[int]) -> list[str]:
        raft, client = self.network.binds(node)
        args = ["--raft-bind", raft, "--client-bind", client]
        args += ["--content-bind", raft.rpartition(":")[0] + ":0"]
        if members and self.etcd is None:
            ports = {n: self.get_kv_address(n).rpartition(":")[2] for n in sorted(members)}
            peers = (f"{n}={self.network.address(n)}/{port}" for n, port in ports.items())
            args += ["--peers", ",".join(peers)]
        if self._has_tls:
            if node not in self._tls:
                hosts = self.network.hosts(node)
                self._tls[node] = ca.issue_node(self.directory / "ca", node, hosts=hosts)
            files = self._tls[node]
            args += ["--set", f"cluster.tls_ca_file={files.ca}"]
            args += ["--set", f"cluster.tls_certificate_file={files.certificate}"]
            args += ["--set", f"cluster.tls_key_file={files.key}"]
        return args
