"""What is known of a local cluster between two commands: one directory and one file each.

Owns where clusters lie (`$XDG_STATE_HOME/neurocache/clusters/NAME`, mode 0700), the form of
`cluster.json`, and the lock that one command holds while it changes a cluster. Starts nothing.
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

from neuro.testbed.errors import LocalClusterError, NoSuchCluster
from neuro.testbed.process import NO_PROCESS, ProcessId

if TYPE_CHECKING:
    from collections.abc import Iterator

SCHEMA_VERSION: Final = 2
DEFAULT_NAME: Final = "default"
_FILE_NAME: Final = "cluster.json"
_LOCK_NAME: Final = "lock"
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,31}")


@dataclass
class NodeState:
    """One node: its ports, the command that runs it, and its process."""

    id: int
    edge: int
    client: int
    raft: int
    admin: int
    relay: int = 0
    content: int = 0
    command: list[str] = field(default_factory=list)
    program: list[str] = field(default_factory=list)
    """The words that start its program; none: this one."""
    process: ProcessId = NO_PROCESS
    is_paused: bool = False

    @property
    def endpoint(self) -> str:
        """Where clients of the store connect."""
        return f"127.0.0.1:{self.client}"


@dataclass
class ClusterState:
    """One cluster."""

    name: str
    transport: str = "tcp"
    origin_url: str = ""
    origin_port: int = 0
    memory: str = ""
    has_faults: bool = False
    created_at: str = ""
    nodes: list[NodeState] = field(default_factory=list)
    origin: ProcessId = NO_PROCESS
    relays: ProcessId = NO_PROCESS
    monitor: ProcessId = NO_PROCESS

    def find_node(self, node: int) -> NodeState:
        """A node by its id.

        Raises:
            LocalClusterError: there is none.
        """
        for each in self.nodes:
            if each.id == node:
                return each
        known = ", ".join(str(each.id) for each in self.nodes)
        raise LocalClusterError(
            f"cluster `{self.name}` has no node {node}", hint=f"use one of {known}"
        )

    def processes(self) -> list[ProcessId]:
        """All that have been started, the last one first."""
        nodes = (node.process for node in self.nodes)
        return [self.monitor, *nodes, self.relays, self.origin]

    @property
    def is_running(self) -> bool:
        """Whether any of its processes lives."""
        return any(process.is_running() for process in self.processes())

    def to_json(self) -> str:
        """The file's text."""
        return json.dumps({"schema_version": SCHEMA_VERSION, **asdict(self)}, indent=1) + "\n"

    @classmethod
    def from_json(cls, text: str) -> ClusterState:
        """Reads what `to_json` wrote.

        Raises:
            LocalClusterError: it is of another version, or not such a file.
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
            for name in ("origin", "relays", "monitor"):
                document[name] = ProcessId(**document[name])
            document["nodes"] = [
                NodeState(**{**node, "process": ProcessId(**node["process"])})
                for node in document["nodes"]
            ]
            return cls(**document)
        except (ValueError, KeyError, TypeError) as error:
            raise LocalClusterError(f"cannot read `{_FILE_NAME}`: {error}") from error


def clusters_root() -> Path:
    """Where this user's clusters lie."""
    base = os.environ.get("XDG_STATE_HOME") or str(Path.home() / ".local" / "state")
    return Path(base).absolute() / "neurocache" / "clusters"


class ClusterLocation:
    """The directory of one cluster."""

    def __init__(self, name: str, root: Path | None = None) -> None:
        """Makes nothing yet.

        Raises:
            LocalClusterError: that is no name.
        """
        if not _NAME.fullmatch(name):
            raise LocalClusterError(
                f"invalid cluster name `{name}`",
                hint="use at most 32 lowercase letters, digits and `-`",
            )
        self.name = name
        self.directory = (root or clusters_root()) / name

    def exists(self) -> bool:
        """Whether a cluster has been started here and not been stopped."""
        return (self.directory / _FILE_NAME).exists()

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Holds the cluster against other commands; makes its directory.

        Raises:
            LocalClusterError: another command has it, or the directory can not be made.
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
        """What was saved.

        Raises:
            NoSuchCluster: nothing was.
        """
        try:
            text = (self.directory / _FILE_NAME).read_text(encoding="utf-8")
        except OSError as error:
            raise NoSuchCluster(
                f"cluster `{self.name}` does not exist", hint="neurocache test start -n 3"
            ) from error
        return ClusterState.from_json(text)

    def save(self, state: ClusterState) -> None:
        """Writes it, whole or not at all."""
        temporary = self.directory / f"{_FILE_NAME}.new"
        temporary.write_text(state.to_json(), encoding="utf-8")
        temporary.replace(self.directory / _FILE_NAME)

    def remove(self) -> None:
        """Deletes everything that belongs to the cluster."""
        shutil.rmtree(self.directory, ignore_errors=True)

    def log_path(self, component: str) -> Path:
        """The file into which a part writes: `node-1`, `origin`, `relays`."""
        return self.directory / f"{component}.log"


def list_clusters(root: Path | None = None) -> list[ClusterLocation]:
    """All clusters of this user, by name."""
    base = root or clusters_root()
    if not base.is_dir():
        return []
    names = sorted(item.name for item in base.iterdir() if _NAME.fullmatch(item.name))
    return [location for name in names if (location := ClusterLocation(name, base)).exists()]


def select_cluster(name: str | None) -> ClusterLocation:
    """The cluster that is meant: the named one, `default`, or the only one there is.

    Raises:
        NoSuchCluster: there is none, or it is not clear which.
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
