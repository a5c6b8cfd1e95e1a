"""Exceptions for local test clusters. Each has an error code and can carry a hint for the fix.

LocalClusterError               local_cluster
├── PortsTaken                  ports_taken
├── NoSuchCluster               no_such_cluster
├── NotReady                    cluster_not_ready
└── Unsupported                 unsupported
"""

from __future__ import annotations

from neuro.errors import NeuroCacheError


class LocalClusterError(NeuroCacheError):
    """A local cluster cannot be started, found or used. `hint` suggests a fix."""

    code = "local_cluster"
    hint: str = ""


class PortsTaken(LocalClusterError):
    """Ports that the cluster needs are in use by other processes."""

    code = "ports_taken"


class NoSuchCluster(LocalClusterError):
    """No local cluster with the requested name exists."""

    code = "no_such_cluster"


class NotReady(LocalClusterError):
    """A node did not become ready after a start or restart."""

    code = "cluster_not_ready"


class Unsupported(LocalClusterError):
    """The requested operation is not supported by this cluster or host."""

    code = "unsupported"
