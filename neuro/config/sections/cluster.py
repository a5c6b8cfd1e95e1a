"""The options of a group: who is in it, where each is reached, what nodes share, and etcd.

Owns that part of the schema; `schema` puts it beside the others. Never reads anything.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from neuro.config.kinds import (
    ADDRESS,
    BOOLEAN,
    CLIENT_PORT_BASE,
    CONTROL_PLANE,
    DURATION,
    NAME,
    PATH,
    PEERS,
    TEXT,
    Peer,
    choice,
)
from neuro.config.option import Values, option
from neuro.units import Address

_RAFT_PORT_BASE = 7000
_MIB = 1 << 20
_GIB = 1 << 30
CONTENT_PORT_OFFSET = 500


def _own_address(values: Values, port_base: int, *, is_raft: bool) -> Address:
    """This node's address in `cluster.peers`, or the default one."""
    node = values["node.id"]
    for peer in values["cluster.peers"] or ():
        if peer.node == node:
            listener: Address = ADDRESS.parse(str(peer.raft if is_raft else peer.client))
            return listener
    return Address("127.0.0.1", port_base + node)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig:
    """The replicated key-value store, and the group of nodes that keeps it."""

    enabled: bool = option(
        BOOLEAN,
        "Run a member of the replicated store",
        reason="a node alone is a group of one, and others can be added later",
        default=True,
        flag="--cluster",
    )
    name: str = option(
        NAME,
        "Name of the group; members of another group are refused",
        reason="keeps two groups apart that know each other's addresses",
        default="neurocache",
        flag="--cluster-name",
    )
    control_plane: tuple[Address, ...] = option(
        CONTROL_PLANE,
        "What nodes agree with on who holds what and what was purged: their own Raft, or an etcd "
        "that is there already",
        reason="nothing else has to be installed, run or watched",
        default=(),
        flag="--control-plane",
    )
    peers: tuple[Peer, ...] | None = option(
        PEERS,
        "All founders of the group with this node, the same on each; or members of a running "
        "group, with `--join`",
        default_text="none: this node alone",
        flag="--peers",
    )
    join: bool = option(
        BOOLEAN,
        "Enter a running group, to which this node is then added with `neurocache ctl members add`",
        reason="founding a second group by mistake would split the data",
        default=False,
        flag="--join",
    )
    shared_config: bool = option(
        BOOLEAN,
        "Take sites, `[https]`, `[zone]`, `[origin]`, `[cache]` and `[policy]` from the group, "
        "where `neurocache ctl config push` changes them for all nodes",
        reason="a node's own file says all, until somebody decides otherwise",
        default=False,
        flag="--shared-config",
    )
    initial_config: Path | None = option(
        PATH,
        "File with those sections, which becomes revision 1 if the group has none yet",
        flag="--initial-config",
    )
    raft_bind: Address = option(
        ADDRESS,
        "Address that other members connect to",
        reason="what the other members are told, or only this machine",
        default_text="this node's address in `cluster.peers`, else 127.0.0.1:(7000 + id)",
        flag="--raft-bind",
        derive=lambda values: _own_address(values, _RAFT_PORT_BASE, is_raft=True),
    )
    client_bind: Address = option(
        ADDRESS,
        "Address that clients of the store connect to",
        reason="what the other members are told, or only this machine",
        default_text="this node's client address in `cluster.peers`, else 127.0.0.1:(3000 + id)",
        flag="--client-bind",
        derive=lambda values: _own_address(values, CLIENT_PORT_BASE, is_raft=False),
    )
    transport: str = option(
        choice("tcp", "quic"),
        "What members' messages travel on; `quic` needs certificates",
        reason="costs less CPU time",
        default="tcp",
        flag="--raft-transport",
    )
    lease_reads: bool = option(
        BOOLEAN,
        "Let a leader answer reads by itself for 0.8 s after a majority was heard, instead of "
        "asking it for each read. Trusts that the clocks of all members run at the same rate, to "
        "a fifth, also in virtual machines, which must not be paused",
        reason="a clock that stands still could make reads old, and nobody would notice",
        default=False,
        flag="--lease-reads",
    )
    tls_ca_file: Path | None = option(
        PATH,
        "Certificate of the group's authority; see `neurocache ctl ca`",
        flag="--cluster-tls-ca",
    )
    tls_certificate_file: Path | None = option(
        PATH,
        "Certificate of this node",
        flag="--cluster-tls-cert",
    )
    tls_key_file: Path | None = option(
        PATH,
        "Key of this node's certificate; readable by its owner only",
        flag="--cluster-tls-key",
    )
    managed_ca: bool = option(
        BOOLEAN,
        "Let the group sign certificates: this node's is renewed in its file, machines join by "
        "invitation, and a node's counts only while it is a member. A `ca.key` beside "
        "`cluster.tls_ca_file` is given to the group for that. `neurocache up` and `join` set it",
        reason="then every member with data holds the authority's key",
        default=False,
        flag="--managed-ca",
    )
    witness: bool = option(
        BOOLEAN,
        "This node is a witness of its group: it votes, and neither shares nor purges",
        reason="a member serves",
        default=False,
        flag="--witness",
    )


# -- The options of content that nodes share: the door for peers, and which copies are kept.


def _beside_raft(values: Values) -> Address:
    """The address for members' messages, 500 ports further; 0 stays what the kernel chooses."""
    raft: Address = values["cluster.raft_bind"]
    return Address(raft.host, raft.port + CONTENT_PORT_OFFSET if raft.port else 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class SharingConfig:
    """What nodes of a group do with each other's objects."""

    enabled: bool = option(
        BOOLEAN,
        "Ask other nodes of the group for what this one misses, and give them what it has",
        reason="however many nodes miss, the origin is asked once",
        default=True,
        flag="--sharing",
    )
    content_bind: Address = option(
        ADDRESS,
        "Address where other nodes fetch objects; open only in a group of several",
        reason="beside the port for members' messages, behind the same firewall",
        default_text="the address of `cluster.raft_bind`, 500 ports further",
        flag="--content-bind",
        derive=_beside_raft,
    )
    warm_up_ms: int = option(
        DURATION,
        "How long a node that starts with an empty cache may copy from the others what the group "
        "asks for most, into half of its cache; meanwhile `/readyz` says `warming`. 0: not at all",
        reason="the first visitors of a new machine get hits, and the origin notices nothing",
        default_text="`30s` with `cluster.managed_ca` or `cluster.join`, else `0s`",
        flag="--warm-up",
        derive=lambda values: 30_000 * (values["cluster.managed_ca"] or values["cluster.join"]),
        minimum=0,
        maximum=3_600_000,
    )


# -- The options of etcd as control plane: who this node is to it, and how much it remembers. Where
# etcd is stands in `cluster.control_plane`.


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdConfig:
    """Access to etcd, with `--control-plane etcd://...`."""

    tls_ca_file: Path | None = option(
        PATH,
        "Certificate authority of etcd; with it, connections are made with TLS",
        flag="--etcd-ca",
    )
    tls_certificate_file: Path | None = option(
        PATH,
        "Certificate that this node shows to etcd, where it asks for one",
        flag="--etcd-cert",
    )
    tls_key_file: Path | None = option(
        PATH,
        "Key of that certificate; readable by its owner only",
        flag="--etcd-key",
    )
    user: str | None = option(
        TEXT,
        "User of etcd, who needs `readwrite` on the prefix `/neurocache/NAME/` of the group",
        flag="--etcd-user",
    )
    password_file: Path | None = option(
        PATH,
        "File with that user's password",
        reason="a secret in a flag or variable is seen by every process on the machine",
        flag="--etcd-password-file",
    )
    history_ms: int = option(
        DURATION,
        "How much of its history etcd keeps, for all who use it; 0: as etcd is set up itself",
        reason="as Kubernetes does it: an etcd that nobody tells to forget is full one day",
        default=300_000,
        flag="--etcd-history",
        minimum=0,
        maximum=86_400_000,
    )
