"""Persistent state of local clusters, shared between `neurocache test` commands.

Each cluster has a directory, `$XDG_STATE_HOME/neurocache/clusters/NAME` with mode 0700. It contains
`cluster.json` and a lock file that a command holds while it changes the cluster.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import shutil
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.testbed.detached_processes import NO_PROCESS, ProcessId
from neuro.testbed.errors import LocalClusterError, NoSuchCluster
from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from collections.abc import Iterator

SCHEMA_VERSION: Final = 4
DEFAULT_NAME: Final = "default"
_FILE_NAME: Final = "cluster.json"
_LOCK_NAME: Final = "lock"
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,31}")


@dataclass
class NodeState:
    """The saved state of one local node: its ports, command line and process."""

    id: int
    edge: int
    client: int
    raft: int
    admin: int
    content: int
    command: list[str] = field(default_factory=list)
    process: ProcessId = NO_PROCESS

    @property
    def ports(self) -> list[int]:
        """The ports that are assigned to the node, in the order of its fields."""
        return [self.edge, self.client, self.raft, self.admin, self.content]

    @property
    def endpoint(self) -> str:
        """The `host:port` address that KV store clients connect to."""
        return f"127.0.0.1:{self.client}"


@dataclass
class ClusterState:
    """The saved state of a local cluster: its settings, nodes and helper processes."""

    name: str
    transport: str = "tcp"
    origin_url: str = ""
    origin_port: int = 0
    memory: str = ""
    created_at: str = ""
    nodes: list[NodeState] = field(default_factory=list)
    origin: ProcessId = NO_PROCESS
    monitor: ProcessId = NO_PROCESS
    plain_cache: list[ProcessId] = field(default_factory=list)
    """The nodes with which the demo compares this cluster."""

    def find_node(self, node: int) -> NodeState:
        """Return the state of the node with ID `node`.

        Raises:
            LocalClusterError: The cluster has no such node.
        """
        for each in self.nodes:
            if each.id == node:
                return each
        known = ", ".join(str(each.id) for each in self.nodes)
        raise LocalClusterError(
            f"cluster `{self.name}` has no node {node}", hint=f"use one of {known}"
        )

    def processes(self) -> list[ProcessId]:
        """Return all processes in shutdown order: monitor, nodes, plain cache, origin."""
        nodes = (node.process for node in self.nodes)
        return [self.monitor, *nodes, *self.plain_cache, self.origin]

    @property
    def is_running(self) -> bool:
        """Whether any process of the cluster is running."""
        return any(process.is_running() for process in self.processes())

    def to_json(self) -> str:
        """Serialize the state as the contents of `cluster.json`."""
        return json.dumps({"schema_version": SCHEMA_VERSION, **asdict(self)}, indent=1) + "\n"

    @classmethod
    def from_json(cls, text: str) -> ClusterState:
        """Parse the contents of `cluster.json`.

        Raises:
            LocalClusterError: The text is malformed or has a different schema version.
        """
        try:
            document: dict[str, Any] = json.loads(text)
            version = document.pop("schema_version")
            if version != SCHEMA_VERSION:
                raise LocalClusterError(
                    "the cluster was started by a different NeuroCache version (state file "
                    f"version {version}, expected {SCHEMA_VERSION})",
                    hint="stop it with the version that started it",
                )
            for name in ("origin", "monitor"):
                document[name] = ProcessId(**document[name])
            document["plain_cache"] = [ProcessId(**each) for each in document["plain_cache"]]
            document["nodes"] = [
                NodeState(**{**node, "process": ProcessId(**node["process"])})
                for node in document["nodes"]
            ]
            return cls(**document)
        except (ValueError, KeyError, TypeError) as error:
            raise LocalClusterError(f"cannot read `{_FILE_NAME}`: {error}") from error


def clusters_root() -> Path:
    """Return the directory that contains the current user's local clusters."""
    base = os.environ.get("XDG_STATE_HOME") or str(Path.home() / ".local" / "state")
    return Path(base).absolute() / "neurocache" / "clusters"


class ClusterLocation:
    """The directory of one local cluster, which holds its state file, lock and logs."""

    def __init__(self, name: str, root: Path | None = None) -> None:
        """Validate the cluster name and compute its directory, without creating it.

        Raises:
            LocalClusterError: The name is invalid.
        """
        if not _NAME.fullmatch(name):
            raise LocalClusterError(
                f"invalid cluster name `{name}`",
                hint="use at most 32 lowercase letters, digits and `-`",
            )
        self.name = name
        self.directory = (root or clusters_root()) / name

    def exists(self) -> bool:
        """Whether this directory holds a cluster that was started and has not been stopped."""
        return (self.directory / _FILE_NAME).exists()

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Create the directory and hold an exclusive lock on it for the duration of the context.

        Raises:
            LocalClusterError: Another command holds the lock, or the directory cannot be created.
        """
        try:
            self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self.directory.chmod(0o700)
            lock = os.open(
                self.directory / _LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600
            )
        except OSError as error:
            raise LocalClusterError(
                f"cannot use directory `{self.directory}`: {error.strerror}",
                hint="choose a different directory with XDG_STATE_HOME=DIR",
            ) from error
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield
        except BlockingIOError as error:
            raise LocalClusterError(
                f"cluster `{self.name}` is locked by another command",
                hint="wait for that command to finish, or use a different `--name`",
            ) from error
        finally:
            os.close(lock)

    def load(self) -> ClusterState:
        """Read the cluster's saved state.

        Raises:
            NoSuchCluster: There is no state file.
        """
        try:
            text = (self.directory / _FILE_NAME).read_text(encoding="utf-8")
        except OSError as error:
            raise NoSuchCluster(
                f"cluster `{self.name}` does not exist", hint="neurocache test start -n 3"
            ) from error
        return ClusterState.from_json(text)

    def save(self, state: ClusterState) -> None:
        """Write the cluster's state file atomically."""
        replace_file(self.directory / _FILE_NAME, state.to_json().encode(), is_durable=False)

    def clear(self) -> None:
        """Delete everything in the cluster's directory except the lock, which the caller holds."""
        for path in self.directory.iterdir():
            if path.is_dir():
                shutil.rmtree(path, ignore_errors=True)
            elif path.name != _LOCK_NAME:
                path.unlink(missing_ok=True)

    def remove(self) -> None:
        """Delete the cluster's directory and all its contents."""
        # Once the lock file is gone, another command can lock a new one. It must find no cluster.
        with contextlib.suppress(OSError):
            (self.directory / _FILE_NAME).unlink()
        shutil.rmtree(self.directory, ignore_errors=True)

    def log_path(self, component: str) -> Path:
        """Return the log file path of a component, such as `node-1`, `origin` or `monitor`."""
        return self.directory / f"{component}.log"


def list_clusters(root: Path | None = None) -> list[ClusterLocation]:
    """Return the locations of all of this user's local clusters, sorted by name."""
    base = root or clusters_root()
    if not base.is_dir():
        return []
    names = sorted(item.name for item in base.iterdir() if _NAME.fullmatch(item.name))
    return [location for name in names if (location := ClusterLocation(name, base)).exists()]


def select_cluster(name: str | None) -> ClusterLocation:
    """Select the cluster called `name`; without a name, `default` or else the only cluster.

    Raises:
        NoSuchCluster: No name was given, and there are several clusters but no `default`.
    """
    if name is not None:
        return ClusterLocation(name)
    default = ClusterLocation(DEFAULT_NAME)
    found = list_clusters()
    if default.exists() or not found:
        return default
    if len(found) == 1:
        return found[0]
    names = ", ".join(f"`{location.name}`" for location in found)
    raise NoSuchCluster(f"several clusters exist: {names}", hint="select one with `--name NAME`")
