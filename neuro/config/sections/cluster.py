"""Schemas of the `[cluster]`, `[sharing]` and `[etcd]` sections."""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from neuro.config.option_declaration import Values, option
from neuro.config.value_types import (
    ADDRESS,
    BOOLEAN,
    CONTROL_PLANE,
    DURATION,
    NAME,
    PATH,
    PEERS,
    PUBLIC_URL,
    TEXT,
    Peer,
    choice,
)
from neuro.util.node_ids import CLIENT_PORT_BASE, derive_port
from neuro.util.units import Address

_RAFT_PORT_BASE = 7000
_MIB = 1 << 20
_GIB = 1 << 30
CONTENT_PORT_OFFSET = 500


def _default_member_address(values: Values, port_base: int, *, is_raft: bool) -> Address:
    """Return this node's address in `cluster.peers`, or loopback with port `port_base` + ID."""
    node = values["node.id"]
    for peer in values["cluster.peers"] or ():
        if peer.node == node:
            listener: Address = ADDRESS.parse(str(peer.raft if is_raft else peer.client))
            return listener
    return Address("127.0.0.1", derive_port(port_base, node))


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig:
    """Cluster membership, TLS between nodes and the replicated key-value (KV) store."""

    enabled: bool = option(
        BOOLEAN,
        "Run a member of the Raft-replicated KV store",
        reason="a single node is a cluster of one, so nodes can be added later",
        default=True,
        flag="--no-cluster",
        variable="NEUROCACHE_CLUSTER",
        is_public=True,
    )
    name: str = option(
        NAME,
        "Cluster name. Nodes with a different cluster name are rejected",
        reason="keeps two clusters separate even if they know each other's addresses",
        default="neurocache",
        is_public=True,
    )
    control_plane: tuple[Address, ...] = option(
        CONTROL_PLANE,
        "Backend that replicates purges and the directory of which node holds which object: the "
        "built-in Raft or an existing etcd cluster",
        reason="there is nothing else to install, run or monitor",
        default=(),
        is_public=True,
    )
    peers: tuple[Peer, ...] | None = option(
        PEERS,
        "Initial members of the cluster, including this node; use the same list on every node. "
        "With `--join`, the members of the existing cluster",
        default_text="none (single node)",
        flag="--peers",
        is_public=True,
    )
    join: bool = option(
        BOOLEAN,
        "Join an existing cluster instead of bootstrapping a new one. Then add this node with "
        "`neurocache ctl members add`",
        reason="bootstrapping a second cluster by mistake would split the data",
        default=False,
        flag="--join",
        is_public=True,
    )
    leave_on_shutdown: bool = option(
        BOOLEAN,
        "After a graceful shutdown, do not count this node as down in health reports and purges. "
        "It counts again when it returns, and is not ready until then. Use it for nodes that are "
        "scaled in and out. Requires etcd or `cluster.join`; a Raft voter always counts",
        reason="a stopped node is usually a fault that someone should see",
        default=False,
        is_public=True,
    )
    purge_lag_max_ms: int = option(
        DURATION,
        "How long a cluster node serves its cache without knowing that it has all purges, for "
        "example without a leader. After that, it revalidates each object once per this interval. "
        "At least 1s; 0 disables the limit. A single node is exempt",
        reason="longer than a leader election, so that a failover causes no origin requests",
        default=15_000,
        minimum=0,
        is_public=True,
    )
    raft_bind: Address = option(
        ADDRESS,
        "Listen address for Raft traffic and for calls from other members. "
        "A node on etcd needs it too",
        reason="the address that other members use, or loopback",
        default_text="this node's address in `cluster.peers`, else 127.0.0.1:(7000 + id)",
        flag="--raft-bind",
        derive=lambda values: _default_member_address(values, _RAFT_PORT_BASE, is_raft=True),
        is_public=True,
    )
    client_bind: Address = option(
        ADDRESS,
        "Listen address for KV store clients and join requests",
        reason="the address that other members use, or loopback",
        default_text="this node's client address in `cluster.peers`, else 127.0.0.1:(3000 + id)",
        flag="--client-bind",
        derive=lambda values: _default_member_address(values, CLIENT_PORT_BASE, is_raft=False),
        is_public=True,
    )
    transport: str = option(
        choice("tcp", "quic"),
        "Transport protocol for Raft traffic. `quic` requires the cluster TLS files",
        reason="TCP uses less CPU",
        default="tcp",
        is_public=True,
    )
    tls_ca_file: Path | None = option(
        PATH,
        "CA certificate for mutual TLS between nodes and with KV store clients. Create it with "
        "`neurocache ctl ca`",
        variable="NEUROCACHE_CLUSTER_TLS_CA",
        is_public=True,
    )
    tls_certificate_file: Path | None = option(
        PATH,
        "This node's certificate for mutual TLS within the cluster. It is not served to HTTPS "
        "clients",
        variable="NEUROCACHE_CLUSTER_TLS_CERT",
        is_public=True,
    )
    tls_key_file: Path | None = option(
        PATH,
        "Private key for `cluster.tls_certificate_file`. The file must not be world-readable",
        variable="NEUROCACHE_CLUSTER_TLS_KEY",
        is_public=True,
    )
    managed_ca: bool = option(
        BOOLEAN,
        "Let the cluster act as its own CA. The cluster reissues this node's certificate before "
        "it expires, new nodes join with a join token, only listed keys are accepted, and the "
        "CA is rotated when a member is removed. The cluster imports `ca.key` from the "
        "directory of `cluster.tls_ca_file`. `neurocache up` and `neurocache join` set this option",
        reason="if enabled, every member holds the CA's private key",
        default=False,
        is_public=True,
    )


# -- Cache sharing between nodes.


def _default_content_bind(values: Values) -> Address:
    """Return the Raft address with its port increased by 500. Port 0 (any free port) stays 0."""
    raft: Address = values["cluster.raft_bind"]
    return Address(raft.host, raft.port + CONTENT_PORT_OFFSET if raft.port else 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class SharingConfig:
    """Cache sharing between the nodes of a cluster."""

    content_bind: Address = option(
        ADDRESS,
        "Listen address where other nodes fetch objects. It is opened only in a cluster of "
        "several nodes",
        reason="near the Raft port, so the same firewall rule can cover it",
        default_text="the address of `cluster.raft_bind`, with the port plus 500",
        flag="--content-bind",
        derive=_default_content_bind,
        is_public=True,
    )
    public_url: str | None = option(
        PUBLIC_URL,
        "URL at which clients reach this node directly, such as `https://node2.example.org`. Other "
        "nodes redirect requests for this node's objects of more than 100 MiB there: those of the "
        "object API, and those of sites with `redirect_downloads`",
        reason="a node cannot know which of its addresses clients can reach",
        default_text="none (other nodes proxy the objects)",
        is_public=True,
    )
    warm_up_ms: int = option(
        DURATION,
        "Cache warming: how long a node that starts with an empty cache may copy the most popular "
        "objects from other nodes, into at most half of its cache. `/readyz` reports `warming` "
        "during that time. 0 disables it",
        reason="a new node serves hits immediately, without extra load on the origin",
        default_text="`30s` with `cluster.managed_ca` or `cluster.join`, otherwise `0s`",
        derive=lambda values: 30_000 * (values["cluster.managed_ca"] or values["cluster.join"]),
        minimum=0,
        maximum=3_600_000,
        is_public=True,
    )


# -- etcd as the control plane. Its endpoints are set in `cluster.control_plane`.


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdConfig:
    """Connection to etcd, used with `--set cluster.control_plane=etcd://...`."""

    tls_ca_file: Path | None = option(
        PATH,
        "CA certificate for verifying etcd. Setting it enables TLS",
        is_public=True,
    )
    tls_certificate_file: Path | None = option(
        PATH,
        "Client certificate for etcd, if etcd requires mutual TLS. With `etcd.user`, it must not "
        "have a common name (CN)",
        is_public=True,
    )
    tls_key_file: Path | None = option(
        PATH,
        "Private key for `etcd.tls_certificate_file`. The file must not be world-readable",
        is_public=True,
    )
    user: str | None = option(
        TEXT,
        "etcd user name. The user needs `readwrite` permission on the prefix `/neurocache/NAME/`, "
        "where NAME is `cluster.name`",
        is_public=False,
    )
    password_file: Path | None = option(
        PATH,
        "File with the password of `etcd.user`",
        reason="other processes can read flags and environment variables",
        is_public=True,
    )
    history_ms: int = option(
        DURATION,
        "Compact etcd's history that is older than this. Compaction affects all users of that "
        "etcd. 0 leaves compaction to etcd's own settings",
        reason="the same as in Kubernetes; without compaction etcd eventually runs out of space",
        default=300_000,
        minimum=0,
        maximum=86_400_000,
        is_public=True,
    )
