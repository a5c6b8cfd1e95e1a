"""A local cluster of real `neurocache serve` processes: startup and shutdown.

This module builds each node's command line and decides the order in which processes start and stop.
The state is saved after every step, so `stop` can find all processes even if the command that
started them was interrupted.
"""

from __future__ import annotations

import os
import secrets
import shlex
import signal
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, cast

from neuro.cluster.pki import ca
from neuro.config.sections.cluster import CONTENT_PORT_OFFSET
from neuro.kvstore.client.client import Client
from neuro.kvstore.client.retry import TIMEOUT_MS
from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context
from neuro.testbed import cluster_port_assignment
from neuro.testbed.cluster_state import ClusterLocation, ClusterState, NodeState
from neuro.testbed.detached_processes import (
    ProcessId,
    find_orphans,
    program_environment,
    spawn,
)
from neuro.testbed.errors import LocalClusterError, NotReady
from neuro.testbed.http_client import STATUS_TIMEOUT_S, fetch_json, has_discovered_all
from neuro.testbed.port_reservation import reserve_port, share_reservations
from neuro.util.own_command import program_command

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from neuro.server.reports.schemas import Status

NODES_MAX: Final = 9
"""Maximum cluster size. More voters add no benefit, and more processes only overload the host."""
READY_DEADLINE_S: Final = 60.0
CONFIG_NAME: Final = "neurocache.toml"
_POLL_S: Final = 0.05
_LOG_TAIL_LINES: Final = 8
ROLE_SUBCOMMAND: Final = "role"
"""The subcommand in `neurocache test role ...`, which starts the testbed's helper processes."""


class LocalCluster:
    """A cluster of node processes on this host. Methods that change its state also save it."""

    def __init__(self, location: ClusterLocation, state: ClusterState) -> None:
        self.location = location
        self.state = state

    @classmethod
    def open(cls, location: ClusterLocation) -> LocalCluster:
        """Load a previously started cluster from its directory.

        Raises:
            NoSuchCluster: The directory contains no cluster.
        """
        return cls(location, location.load())

    # -- Startup and shutdown

    @classmethod
    def plan(
        cls,
        location: ClusterLocation,
        *,
        count: int,
        has_auto_ports: bool,
        transport: str = "tcp",
        origin_url: str = "",
        memory: str = "64MiB",
    ) -> LocalCluster:
        """Assign ports and command lines for a new cluster, without starting any process.

        Also writes the purge token and, for QUIC, the certificates that the commands refer to.

        Args:
            count: Number of nodes.
            has_auto_ports: Whether to pick free ports instead of the default ones.
            origin_url: Origin to proxy; empty to run the demo origin.

        Raises:
            PortsTaken: The default ports are in use.
            LocalClusterError: `count` is out of range.
        """
        if not 1 <= count <= NODES_MAX:
            raise LocalClusterError(f"invalid node count {count}: expected 1 to {NODES_MAX}")
        nodes = (
            cluster_port_assignment.plan_free(count)
            if has_auto_ports
            else cluster_port_assignment.plan_default(count)
        )
        origin_port = 0
        if not origin_url:
            origin_port = reserve_port() if has_auto_ports else cluster_port_assignment.ORIGIN_PORT
        if not has_auto_ports:
            cluster_port_assignment.check_free(nodes, origin_port=origin_port)
        state = ClusterState(
            name=location.name,
            transport=transport,
            origin_url=origin_url or f"http://127.0.0.1:{origin_port}",
            origin_port=origin_port,
            memory=memory,
            nodes=nodes,
        )
        cluster = cls(location, state)
        cluster.prepare(f"test-{state.name}", site_args=("--origin", state.origin_url))
        return cluster

    def prepare(self, cluster_name: str, config: str = "", site_args: Sequence[str] = ()) -> None:
        """Build the nodes' command lines, and write the files that they refer to.

        Args:
            config: Text of the nodes' configuration file. An empty one is written too, because the
                nodes would otherwise read the file of a node that is installed on this host.
        """
        file = self.location.directory / CONFIG_NAME
        file.write_text(config, encoding="utf-8")
        self.state.created_at = datetime.now(UTC).isoformat(timespec="seconds")
        self._write_token()
        if self.state.transport == "quic":
            self._make_certificates()
        for node in self.state.nodes:
            node.command = self._make_command(
                node, cluster_name, ("--config", str(file), *site_args)
            )

    def start(
        self, report: Callable[[str], None] = lambda _: None, origin_role: Sequence[str] = ()
    ) -> None:
        """Start all processes, and wait until every node is ready and has discovered its peers.

        Args:
            origin_role: Name and arguments of a helper to run instead of the plain demo origin.

        Raises:
            NotReady: A node timed out or exited. The message includes the end of its log.
        """
        self.save()
        if self.state.origin_port:
            role = origin_role or ("origin", str(self.state.origin_port))
            self.state.origin = self.spawn_role(*role)
            self.save()
        for node in self.state.nodes:
            self.spawn_node(node.id)
        for node in self.state.nodes:
            self.wait_until_ready(node.id)
            report(f"node {node.id} is ready")
        self._wait_for_discovery()

    def stop(self) -> list[str]:
        """Call `stop_processes`, delete the cluster's directory, and return what was killed."""
        killed = self.stop_processes()
        self.location.remove()
        return killed

    def stop_processes(self) -> list[str]:
        """Stop all of the cluster's processes except the calling one.

        Returns:
            Descriptions of the processes that had to be killed with SIGKILL.
        """
        processes = [each for each in self.state.processes() if each.pid != os.getpid()]
        for process in processes:
            if process.signal(signal.SIGTERM):
                process.signal(signal.SIGCONT)
        killed = [f"process {process.pid}" for process in processes if not process.stop()]
        for mark in ("serve", ROLE_SUBCOMMAND):
            for stray in find_orphans(self.location.directory, mark):
                stray.kill()
                killed.append(f"process {stray.pid}, left by an interrupted command")
        return killed

    # -- Node control

    def spawn_node(self, node_id: int) -> None:
        """Start or restart a node's process."""
        node = self.state.find_node(node_id)
        node.process = spawn(
            [*program_command(), *node.command],
            directory=self.location.directory,
            log=self.location.log_path(f"node-{node_id}"),
            environment=program_environment(),
            inherited_fds=self._share_reservations(),
        )
        self.save()

    def wait_until_ready(self, node_id: int) -> None:
        """Block until the node's `/readyz` endpoint reports that it is ready.

        Raises:
            NotReady: The node exited, or was not ready within `READY_DEADLINE_S`.
        """
        node = self.state.find_node(node_id)
        until_s = time.monotonic() + READY_DEADLINE_S
        reasons = "no response"
        while time.monotonic() < until_s:
            if not node.process.is_running():
                raise NotReady(f"node {node_id} exited: {self._tail(node_id)}")
            document = fetch_json(node.admin, "/readyz")
            if document is not None and document.get("ready") is True:
                return
            if document is not None:
                reasons = ", ".join(document.get("reasons", ()))
            time.sleep(_POLL_S)
        raise NotReady(
            f"node {node_id} is not ready after {READY_DEADLINE_S:.0f} s: {reasons}\n"
            f"  {self._tail(node_id)}"
        )

    def _wait_for_discovery(self) -> None:
        """Wait until every node has discovered all peers. Until then a ready node serves
        standalone.
        """
        until_s = time.monotonic() + READY_DEADLINE_S
        for node in self.state.nodes:
            while not has_discovered_all(self.status(node.id), len(self.state.nodes)):
                if time.monotonic() > until_s:
                    raise NotReady(
                        f"node {node.id} has not discovered all other nodes: {self._tail(node.id)}"
                    )
                time.sleep(_POLL_S)

    def stop_node(self, node_id: int) -> bool:
        """Stop a node with SIGTERM, and return whether it exited without needing SIGKILL."""
        return self.state.find_node(node_id).process.stop()

    # -- Node queries

    def status(self, node_id: int, *, timeout_s: float = STATUS_TIMEOUT_S) -> Status | None:
        """Fetch a node's status from its admin API, or return None if it does not respond."""
        node = self.state.find_node(node_id)
        try:
            token = self.purge_token()
        except FileNotFoundError:  # Another command is removing the cluster.
            return None
        document = fetch_json(node.admin, "/api/v1/status", token=token, timeout_s=timeout_s)
        # Another cluster's node may have taken the port, and rejects the token.
        return cast("Status", document) if document and "error" not in document else None

    def find_leader(self) -> int:
        """Return the ID of the node that claims leadership in the highest term, or else 0."""
        leaders = []
        for node in self.state.nodes:
            document = self.status(node.id)
            store = document.get("store") if document else None
            if store and store["role"] == "leader":
                leaders.append((store["term"], node.id))
        return max(leaders)[1] if leaders else 0

    def client(self, *nodes: int, timeout_ms: int = TIMEOUT_MS) -> Client:
        """Create a KV store client for the given node IDs, or for all nodes if none are given."""
        chosen = [node for node in self.state.nodes if not nodes or node.id in nodes]
        context = None
        if self.state.transport == "quic":
            context = make_client_context(self._certificates("client-test"))
        return Client([node.endpoint for node in chosen], timeout_ms=timeout_ms, tls=context)

    @property
    def token_path(self) -> Path:
        """The file with the purge token, which all nodes of this cluster accept."""
        return self.location.directory / "purge.token"

    def purge_token(self) -> str:
        """Return the bearer token that authorizes purges, and reading the status of any node."""
        return self.token_path.read_text(encoding="ascii").strip()

    def save(self) -> None:
        """Write the cluster's state to its directory."""
        self.location.save(self.state)

    # -- Commands, files and helper processes

    def _make_command(
        self, node: NodeState, cluster_name: str, site_args: Sequence[str]
    ) -> list[str]:
        """Build the `neurocache` arguments for one node, as an operator would type them."""
        host = "127.0.0.1"
        peers = ",".join(f"{each.id}={host}:{each.raft}/{each.client}" for each in self.state.nodes)
        args = [
            *("serve", "--id", str(node.id), *site_args),
            *("--edge", f"{host}:{node.edge}", "--admin", f"{host}:{node.admin}"),
            *(
                "--memory",
                self.state.memory,
                "--threads",
                "1",
                "--set",
                "node.shutdown_timeout=10s",
            ),
            *("--data", str(self.location.directory / f"node-{node.id}")),
            *(
                "--set",
                f"admin.purge_token_file={self.token_path}",
                "--local-writes",
            ),
            *("--set", f"sharing.public_url=http://{host}:{node.edge}"),
            *("--set", f"cluster.name={cluster_name}", "--peers", peers),
        ]
        if node.content != node.raft + CONTENT_PORT_OFFSET:
            args += ["--content-bind", f"{host}:{node.content}"]
        if self.state.transport == "quic":
            args += ["--set", "cluster.transport=quic"]
            files = self._certificates(f"node-{node.id}")
            args += [
                "--set",
                f"cluster.tls_ca_file={files.ca}",
                "--set",
                f"cluster.tls_certificate_file={files.certificate}",
            ]
            args += ["--set", f"cluster.tls_key_file={files.key}"]
        return args

    def _write_token(self) -> None:
        file = self.token_path
        file.touch(mode=0o600)
        file.write_text(secrets.token_urlsafe(24) + "\n", encoding="ascii")

    def _make_certificates(self) -> None:
        ca.init_ca(self._ca_directory())
        for node in self.state.nodes:
            ca.issue_node(self._ca_directory(), node.id)
        ca.issue_client(self._ca_directory(), "test")

    def _ca_directory(self) -> Path:
        return self.location.directory / "ca"

    def _certificates(self, name: str) -> TlsFiles:
        directory = self._ca_directory()
        return TlsFiles(directory / "ca.pem", directory / f"{name}.pem", directory / f"{name}.key")

    def spawn_role(self, role: str, *args: str) -> ProcessId:
        """Start a helper process (see `helper_entry_points`). The caller must save its ID."""
        return spawn(
            [*program_command(), "test", ROLE_SUBCOMMAND, role, *args],
            directory=self.location.directory,
            log=self.location.log_path(role),
            environment=program_environment(),
            inherited_fds=self._share_reservations(),
        )

    def _share_reservations(self) -> list[int]:
        """Every process holds the reservations of all nodes, so a stopped node keeps its ports."""
        return share_reservations(port for node in self.state.nodes for port in node.ports)

    def _tail(self, node_id: int) -> str:
        return self.read_log_tail(f"node-{node_id}")

    def read_log_tail(self, component: str) -> str:
        """Return the last lines of a process's log, indented for an error message."""
        with suppress(OSError):
            text = self.location.log_path(component).read_text(encoding="utf-8", errors="replace")
            return "\n  ".join(text.splitlines()[-_LOG_TAIL_LINES:])
        return "no log file"


def format_command(node: NodeState) -> str:
    """Return a node's command line, quoted for a shell."""
    return shlex.join(["neurocache", *node.command])
