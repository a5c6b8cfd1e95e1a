"""A local cluster of real `neurocache serve` processes: started, waited for, broken, mended, ended.

Owns the commands that nodes are started with and the order in which parts start and end. Every
step is written down before the next, so whatever happens to the command that does it, `stop` finds
all of it again. Never judges the cluster.
"""

from __future__ import annotations

import contextlib
import secrets
import shlex
import signal
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.client.client import Client
from neuro.cluster.log.slow_disk import VARIABLE
from neuro.cluster.pki import ca
from neuro.cluster.pki.ca import TlsFiles
from neuro.config.sections.cluster import CONTENT_PORT_OFFSET
from neuro.testbed import ports
from neuro.testbed.errors import LocalClusterError, NotReady
from neuro.testbed.fault_proxy import isolate, read_partition, set_partition
from neuro.testbed.free_ports import reserve_port
from neuro.testbed.http_client import fetch_json, has_discovered_all
from neuro.testbed.process import (
    ProcessId,
    find_orphans,
    program_command,
    program_environment,
    spawn,
)
from neuro.testbed.state import ClusterLocation, ClusterState, NodeState

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

NODES_MAX: Final = 9
"""More voters help nobody, and more processes only measure the machine."""
READY_DEADLINE_S: Final = 60.0
_POLL_S: Final = 0.05
_LOG_TAIL_LINES: Final = 8
ROLE_SUBCOMMAND: Final = "role"
"""`neurocache test role ...`: how this program starts its own helpers."""


class LocalCluster:
    """One cluster of this machine; every method that changes something saves the state."""

    def __init__(self, location: ClusterLocation, state: ClusterState) -> None:
        self.location = location
        self.state = state

    @classmethod
    def open(cls, location: ClusterLocation) -> LocalCluster:
        """One that was started.

        Raises:
            NoSuchCluster: there is none.
        """
        return cls(location, location.load())

    # -- start and end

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
        has_faults: bool = False,
        extra: Sequence[str] = (),
        program: Sequence[str] = (),
        count_max: int = NODES_MAX,
    ) -> LocalCluster:
        """Decides ports and commands; starts nothing, but makes what commands name.

        `program` are the words that start another build's program; none: this one.

        Raises:
            PortsTaken: others have the default ports.
            LocalClusterError: so many nodes are not possible.
        """
        if not 1 <= count <= count_max:
            raise LocalClusterError(f"invalid node count {count}: expected 1 to {count_max}")
        nodes = ports.plan_free(count) if has_auto_ports else ports.plan_default(count)
        origin_port = 0
        if not origin_url:
            origin_port = reserve_port() if has_auto_ports else ports.ORIGIN_PORT
        if not has_auto_ports:
            ports.check_free(nodes, origin_port=origin_port, has_relays=has_faults)
        state = ClusterState(
            name=location.name,
            transport=transport,
            origin_url=origin_url or f"http://127.0.0.1:{origin_port}",
            origin_port=origin_port,
            memory=memory,
            has_faults=has_faults,
            created_at=datetime.now(UTC).isoformat(timespec="seconds"),
            nodes=nodes,
        )
        cluster = cls(location, state)
        cluster._write_token()
        if transport == "quic":
            cluster._make_certificates()
        for node in nodes:
            node.command, node.program = [*cluster._make_command(node), *extra], [*program]
        return cluster

    def start(self, report: Callable[[str], None] = lambda _: None) -> None:
        """Starts everything; returns when every node is ready and knows of the others.

        Raises:
            NotReady: a node ended, or took too long; the end of its log is in the message.
        """
        self.save()
        if self.state.origin_port:
            self.state.origin = self.spawn_role("origin", str(self.state.origin_port))
            self.save()
        if self.state.has_faults:
            self.state.relays = self.spawn_role("relays", str(self.location.directory))
            self.save()
        for node in self.state.nodes:
            self.spawn_node(node.id)
        for node in self.state.nodes:
            self.wait_until_ready(node.id)
            report(f"node {node.id} is ready")
        self._wait_for_discovery()
        if self.state.has_faults:
            set_partition(self.location, self.state, ())

    def stop(self) -> list[str]:
        """Ends everything and deletes it; names what had to be killed."""
        processes = self.state.processes()
        for process in processes:
            if process.signal(signal.SIGTERM):
                process.signal(signal.SIGCONT)
        killed = [f"process {process.pid}" for process in processes if not process.stop()]
        for mark in ("serve", ROLE_SUBCOMMAND):
            for stray in find_orphans(self.location.directory, mark):
                stray.kill()
                killed.append(f"process {stray.pid}, left by an interrupted command")
        self.location.remove()
        return killed

    # -- nodes

    def spawn_node(self, node_id: int, command: Sequence[str] | None = None) -> None:
        """Starts a node, or starts it again; with another command from now on."""
        node = self.state.find_node(node_id)
        if command is not None:
            node.command = list(command)
        environment = program_environment()
        if self.state.has_faults:
            environment[VARIABLE] = str(self._delay_file(node_id))
        node.process = spawn(
            [*(node.program or program_command()), *node.command],
            directory=self.location.directory,
            log=self.location.log_path(f"node-{node_id}"),
            environment=environment,
        )
        node.is_paused = False
        self.save()

    def wait_until_ready(self, node_id: int) -> None:
        """Returns when `/readyz` says so.

        Raises:
            NotReady: it ended, or took too long.
        """
        node = self.state.find_node(node_id)
        until_s = time.monotonic() + READY_DEADLINE_S
        reasons = "no response"
        while time.monotonic() < until_s:
            if not node.process.is_running():
                raise NotReady(
                    f"node {node_id} exited: {self._tail(node_id)}",
                    hint=f"neurocache test logs {node_id}",
                )
            document = fetch_json(node.admin, "/readyz")
            if document is not None and document.get("ready") is True:
                return
            if document is not None:
                reasons = ", ".join(document.get("reasons", ()))
            time.sleep(_POLL_S)
        raise NotReady(
            f"node {node_id} is not ready after {READY_DEADLINE_S:.0f} s: {reasons}",
            hint=f"neurocache test logs {node_id}",
        )

    def _wait_for_discovery(self) -> None:
        """A node that is ready serves; until it knows of the others it does so by itself."""
        until_s = time.monotonic() + READY_DEADLINE_S
        for node in self.state.nodes:
            while not has_discovered_all(self.status(node.id), len(self.state.nodes)):
                if time.monotonic() > until_s:
                    hint = f"neurocache test logs {node.id}"
                    raise NotReady(f"node {node.id} has not discovered all other nodes", hint=hint)
                time.sleep(_POLL_S)

    def is_running(self, node_id: int) -> bool:
        """Whether its process lives, paused or not."""
        return self.state.find_node(node_id).process.is_running()

    def kill(self, node_id: int) -> None:
        """kill -9."""
        self.state.find_node(node_id).process.kill()
        self.save()

    def stop_node(self, node_id: int) -> bool:
        """SIGTERM; whether it ended by itself."""
        return self.state.find_node(node_id).process.stop()

    def pause(self, node_id: int) -> None:
        """SIGSTOP: connections stay, nothing is answered."""
        node = self.state.find_node(node_id)
        node.is_paused = node.process.signal(signal.SIGSTOP)
        self.save()

    def resume(self, node_id: int) -> None:
        """SIGCONT."""
        node = self.state.find_node(node_id)
        node.process.signal(signal.SIGCONT)
        node.is_paused = False
        self.save()

    def partition(self, node_id: int) -> None:
        """Parts a node from all others, both ways; clients still reach everybody.

        Raises:
            LocalClusterError: the cluster has no relays.
        """
        pairs = read_partition(self.location)[1] | isolate(self.state, node_id)
        set_partition(self.location, self.state, pairs)

    def slow_disk(self, node_id: int, delay_us: int) -> None:
        """Makes each sync of a node's log take longer.

        Raises:
            LocalClusterError: its nodes were not started for that.
        """
        self.state.find_node(node_id)
        if not self.state.has_faults:
            raise LocalClusterError(
                f"cannot slow down a disk: cluster `{self.state.name}` has fault injection "
                "disabled",
                hint="start it with `neurocache test start --faults`",
            )
        self._delay_file(node_id).write_text(str(delay_us), encoding="ascii")

    def heal(self) -> list[str]:
        """Ends every fault and starts what is dead; says what there was to do."""
        done = []
        if self.state.has_faults:
            if read_partition(self.location)[1]:
                set_partition(self.location, self.state, ())
                done.append("healed the network partition")
            for node in self.state.nodes:
                if self._read_delay(node.id):
                    self._delay_file(node.id).unlink(missing_ok=True)
                    done.append(f"removed the disk delay of node {node.id}")
        for node in self.state.nodes:
            if node.is_paused and node.process.is_running():
                self.resume(node.id)
                done.append(f"resumed node {node.id}")
            if not node.process.is_running():
                self.spawn_node(node.id)
                done.append(f"restarted node {node.id}")
        for node in self.state.nodes:
            self.wait_until_ready(node.id)
        return done

    def list_faults(self, node_id: int) -> list[str]:
        """What is done to a node now, in words for a table."""
        node, found = self.state.find_node(node_id), []
        if not node.process.is_running():
            return ["dead"]
        if node.is_paused:
            found.append("paused")
        if isolate(self.state, node_id) <= read_partition(self.location)[1]:
            found.append("partitioned")
        if delay_us := self._read_delay(node_id):
            found.append(f"slow disk ({delay_us // 1_000} ms)")
        return found

    # -- what nodes say

    def status(self, node_id: int, *, timeout_s: float = 2.0) -> dict[str, Any] | None:
        """A node's status document; None while it does not answer."""
        node = self.state.find_node(node_id)
        return fetch_json(node.admin, "/api/v1/status", timeout_s=timeout_s)

    def find_leader(self) -> int:
        """Who says that it leads, in the latest term; 0 when nobody does."""
        leaders = []
        for node in self.state.nodes:
            if node.is_paused:
                continue
            document = self.status(node.id)
            store = document.get("store") if document else None
            if store and store["role"] == "leader":
                leaders.append((store["term"], node.id))
        return max(leaders)[1] if leaders else 0

    def client(self, *nodes: int, timeout_ms: int = 5_000) -> Client:
        """A client of the store, through these nodes or through all."""
        chosen = [node for node in self.state.nodes if not nodes or node.id in nodes]
        context = None
        if self.state.transport == "quic":
            context = ca.make_client_context(self._certificates("client-test"))
        return Client([node.endpoint for node in chosen], timeout_ms=timeout_ms, tls=context)

    def purge_token(self) -> str:
        """What purges need."""
        return (self.location.directory / "purge.token").read_text(encoding="ascii").strip()

    def save(self) -> None:
        """Writes the state down."""
        self.location.save(self.state)

    # -- parts

    def _make_command(self, node: NodeState) -> list[str]:
        """The words after `neurocache`: what a person would type for this node."""
        host, has_relays = "127.0.0.1", self.state.has_faults
        peers = ",".join(
            f"{each.id}={host}:{each.relay if has_relays else each.raft}/{each.client}"
            for each in self.state.nodes
        )
        args = [
            *("serve", "--id", str(node.id), "--origin", self.state.origin_url),
            *("--edge", f"{host}:{node.edge}", "--admin", f"{host}:{node.admin}"),
            *("--memory", self.state.memory, "--threads", "1", "--shutdown-timeout", "10s"),
            *("--data", str(self.location.directory / f"node-{node.id}")),
            *("--purge-token-file", str(self.location.directory / "purge.token"), "--local-writes"),
            *("--cluster-name", f"test-{self.state.name}", "--peers", peers),
        ]
        if has_relays:
            args += ["--raft-bind", f"{host}:{node.raft}"]
        if node.content != node.raft + CONTENT_PORT_OFFSET:
            args += ["--content-bind", f"{host}:{node.content}"]
        if self.state.transport == "quic":
            args += ["--raft-transport", "quic"]
            files = self._certificates(f"node-{node.id}")
            args += [
                "--cluster-tls-ca",
                str(files.ca),
                "--cluster-tls-cert",
                str(files.certificate),
            ]
            args += ["--cluster-tls-key", str(files.key)]
        return args

    def _write_token(self) -> None:
        file = self.location.directory / "purge.token"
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

    def _delay_file(self, node_id: int) -> Path:
        return self.location.directory / f"node-{node_id}.delay"

    def _read_delay(self, node_id: int) -> int:
        with suppress(OSError, ValueError):
            return int(self._delay_file(node_id).read_text(encoding="ascii"))
        return 0

    def spawn_role(self, role: str, *args: str) -> ProcessId:
        """Starts a helper process of this program; the caller writes down which it is."""
        return spawn(
            [*program_command(), "test", ROLE_SUBCOMMAND, role, *args],
            directory=self.location.directory,
            log=self.location.log_path(role),
            environment=program_environment(),
        )

    def _tail(self, node_id: int) -> str:
        with suppress(OSError):
            text = self.location.log_path(f"node-{node_id}").read_text(
                encoding="utf-8", errors="replace"
            )
            return "\n  ".join(text.splitlines()[-_LOG_TAIL_LINES:])
        return "no log file"


def format_command(node: NodeState) -> str:
    """The command as it can be typed."""
    return shlex.join(["neurocache", *node.command])


# -- A local cluster for the length of a block: for benches and tests.


@contextlib.contextmanager
def running_cluster(
    directory: Path, name: str = "temporary", **options: Any
) -> Iterator[LocalCluster]:
    """A cluster below a directory, on free ports; `wanted` as `LocalCluster.plan` takes it.

    Raises:
        LocalClusterError: it can not be started.
    """
    location = ClusterLocation(name, directory)
    with location.locked():
        cluster = LocalCluster.plan(location, has_auto_ports=True, **options)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.stop()
