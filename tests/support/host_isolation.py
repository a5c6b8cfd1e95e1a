"""A pytest plugin that keeps the tests away from the nodes that a user runs on this host.

The default configuration file and data directory are in a temporary directory, also for child
processes. A test of the quick suite fails if its own process connects to a default port of a node
or of the demo.
"""

from __future__ import annotations

import socket
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from neuro.util import config_paths
from tests.support.programs import is_extended

if TYPE_CHECKING:
    from collections.abc import Iterator

_NODE_PORTS = frozenset(base + node for base in (3000, 7000, 8080, 9000) for node in range(4))
DEFAULT_PORTS = _NODE_PORTS | {9010}
"""The KV, cluster, edge and admin ports of the first three nodes, and the ports of the demo."""
_LOOPBACK_HOSTS = ("127.0.0.1", "::1", "localhost")


def pytest_configure(config: pytest.Config) -> None:
    """Isolate the whole run, because some modules load a configuration when they are imported."""
    directory = tempfile.TemporaryDirectory(prefix="neurocache-home-")
    config.add_cleanup(directory.cleanup)
    home = Path(directory.name)
    home.chmod(0o755)  # Some nodes run as another user.
    if config_paths.SYSTEM_FILE.parent.exists():  # Subprocesses find the user's file first.
        (home / "neurocache").mkdir()
        (home / "neurocache" / "config.toml").touch()
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    patch.setattr(config_paths, "SYSTEM_FILE", home / "missing.toml")
    patch.setenv("XDG_CONFIG_HOME", str(home))
    patch.setenv("XDG_DATA_HOME", str(home / "data"))
    patch.setenv("XDG_STATE_HOME", str(home / "state"))  # The demo keeps its nodes there.
    patch.delenv("STATE_DIRECTORY", raising=False)
    patch.delenv(config_paths.CONFIG_VARIABLE, raising=False)


@pytest.fixture(autouse=True)
def _isolate_from_host(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    """Ignore the host's HTTP proxy and a neurocache.toml in the checkout, and guard the ports.

    Extended tests are exempt: some download packages, build the checkout or run the demo.
    """
    with pytest.MonkeyPatch.context() as patch:
        if not any(map(is_extended, request.node.iter_markers())):
            patch.setenv("no_proxy", "*")
            patch.chdir(tmp_path_factory.getbasetemp())
            patch.setattr(socket.socket, "connect", _connect_unless_default)
        yield


def _connect_unless_default(connection: socket.socket, address: Any) -> None:
    if address[0] in _LOOPBACK_HOSTS and address[1] in DEFAULT_PORTS:
        pytest.fail(f"port {address[1]} may belong to another node: use `reserve_port`")
    socket.SocketType.connect(connection, address)
