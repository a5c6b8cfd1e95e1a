"""In-process nodes that share content, with a fake control plane that the test controls.

Each node has its own engine, slab and peer listener, and they communicate over real sockets.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import socket
import ssl
from collections import UserDict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import pytest

from neuro import native
from neuro.cluster.metadata.control_plane_interfaces import CacheEntry, NodeInfo, hash_key
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.edge.peers.service import PeerServiceParts
from neuro.edge.peers.settings import SHARING_RULES
from neuro.engine.cache.rendezvous_hash import rank_nodes
from tests.support.memory_calls import CallNetwork

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping, Sequence
    from pathlib import Path

    from neuro.abi.records import PeerRoute, SharingRules
    from tests.support.edge import Edge, StartEdge

SITE_KEY = b"http://site.test"
HOLDING_COUNT = 4_194_304  # NC_DIRECTORY_COUNTER_COUNT
PATIENT = SHARING_RULES._replace(
    directory_timeout_ms=20_000,
    connect_timeout_ms=20_000,
    lookup_timeout_ms=20_000,
    silent_timeout_ms=20_000,
)
"""Timeouts that do not expire on a busy machine."""
COPIES_ONLY_POPULAR = PATIENT._replace(copy_bytes_max=0)


def directory_counter(key_hash: bytes) -> ctypes.c_uint8:
    """Return the counter that signals to the engine's threads that a peer may hold the key."""
    place = int.from_bytes(key_hash[4:8], "little") % HOLDING_COUNT
    return ctypes.c_uint8.from_address(native.KEY_COUNTERS_ADDRESS + place)


@dataclass
class FakeMetadata:
    """Fake of the parts of `Metadata` that the edge uses."""

    own: int
    addresses: Mapping[int, str]
    entries: dict[bytes, CacheEntry] = field(default_factory=dict)
    dead: set[int] = field(default_factory=set)

    def find(self, key_hash: bytes) -> CacheEntry | None:
        return self.entries.get(key_hash)

    def nodes(self) -> tuple[NodeInfo, ...]:
        return tuple(
            NodeInfo(node, address, epoch=1)
            for node, address in sorted(self.addresses.items())
            if node not in self.dead
        )

    def set_holders(
        self, target: bytes, *nodes: int, size: int, content_hash: bytes, expires_at: int
    ) -> None:
        """Record that these nodes hold a site's URL."""
        key = hash_key(SITE_KEY + target)
        self.entries[key] = CacheEntry(key, content_hash, size, nodes, expires_at, 0)
        directory_counter(key).value = 1


@dataclass
class FakePurges:
    """Fake purge log that reports every assignment to its listeners."""

    listeners: list[Callable[[], None]] = field(default_factory=list)
    position: int = 0
    last_sequence: int = 0
    is_current: bool = True
    has_uncommitted: bool = False

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        for listener in self.listeners:
            listener()

    def watch_purges(self, listener: Callable[[], None]) -> Callable[[], None]:
        self.listeners.append(listener)
        return lambda: self.listeners.remove(listener)

    watch_position = watch_purges


class Addresses(UserDict[int, str]):
    """The peer ports of the live nodes. Every change is reported to the members."""

    def __init__(self, members: Mapping[int, Member]) -> None:
        super().__init__()
        self._members = members

    def __setitem__(self, node: int, address: str) -> None:
        super().__setitem__(node, address)
        self.notify()

    def __delitem__(self, node: int) -> None:
        super().__delitem__(node)
        self.notify()

    def notify(self) -> None:
        for member in self._members.values():
            for listener in member.control.membership.node_listeners:
                listener()


@dataclass
class FakeMembership:
    """Fake membership in which nodes have always been members, unless a test changes that."""

    listeners: list[Callable[[int], None]] = field(default_factory=list)
    node_listeners: list[Callable[[], None]] = field(default_factory=list)

    def watch_nodes(self, listener: Callable[[], None]) -> Callable[[], None]:
        self.node_listeners.append(listener)
        return lambda: self.node_listeners.remove(listener)

    def watch_epoch(self, listener: Callable[[int], None]) -> Callable[[], None]:
        self.listeners.append(listener)
        return lambda: self.listeners.remove(listener)

    def begin_anew(self) -> None:
        for listener in self.listeners:
            listener(2)


@dataclass
class FakeControlPlane:
    metadata: FakeMetadata
    purges: FakePurges = field(default_factory=FakePurges)
    membership: FakeMembership = field(default_factory=FakeMembership)


@dataclass
class Member:
    """One node of the cluster."""

    node: int
    edge: Edge
    control: FakeControlPlane

    def set_route(self, route: PeerRoute) -> None:
        """Use this route for all sites, whatever the round-trip times."""
        topology = self.edge.peers.topology
        pytest.MonkeyPatch().setattr(topology, "route", lambda *_, **__: route)
        topology._on_change(self.edge.peers._origins)

    @property
    def sent(self) -> Any:
        """The counters of this node's requests to peers."""
        self.edge.service.wait_for_engine()
        return self.edge.peers.stats()["sent"]

    @property
    def received(self) -> Any:
        self.edge.service.wait_for_engine()
        return self.edge.peers.stats()["received"]


async def exchange_bytes(member: Member, request: bytes, **options: Any) -> bytes:
    """Send bytes to a member's peer port, and return all that arrives until the connection ends."""
    port = member.edge.peers.port
    reader, writer = await asyncio.open_connection("127.0.0.1", port, **options)
    try:
        writer.write(request)
        return await asyncio.wait_for(reader.read(), 60)
    except ConnectionError, ssl.SSLError:
        return b""
    finally:
        writer.transport.abort()


class PeerCluster:
    """Cluster members by ID."""

    def __init__(self) -> None:
        self.members: dict[int, Member] = {}
        self.addresses = Addresses(self.members)
        self.network = CallNetwork(lambda: self.addresses)

    def __getitem__(self, node: int) -> Member:
        return self.members[node]

    def ranked(self, target: bytes) -> list[Member]:
        """Return the members in ownership order for a URL."""
        return [self[node] for node in rank_nodes(SITE_KEY + target, self.members)]


@contextlib.asynccontextmanager
async def run_cluster(
    start_edge: StartEdge,
    origin_url: str | Callable[[int], str | None],
    *,
    count: int = 3,
    rules: SharingRules = PATIENT,
    identify: Callable[[int], Callable[[asyncio.Transport], int]] | None = None,
    tls: Callable[[int], Sequence[Path]] | None = None,
    public_url: Callable[[int], str] = lambda _: "",
    own_options: Mapping[int, dict[str, Any]] | None = None,
    **options: Any,
) -> AsyncIterator[PeerCluster]:
    """Run fully connected members 1 to `count`, with one shared origin or one each.

    `own_options` holds per-member options.
    """
    cluster = PeerCluster()
    async with contextlib.AsyncExitStack() as stack:
        for node in range(1, count + 1):
            control = FakeControlPlane(FakeMetadata(node, cluster.addresses))
            port = cluster.network.add(node)
            parts = PeerServiceParts(
                node,
                control,  # type: ignore[arg-type]
                port.calls,
                port.responsiveness,
                socket.create_server(("127.0.0.1", 0)),
                identify(node) if identify is not None else lambda _transport: 0,
                tls_files=None if tls is None else tls(node),
                rules=rules,
                public_url=public_url(node),
            )
            url = origin_url if isinstance(origin_url, str) else origin_url(node)
            own = {"cdn_id": f"node-{node}", **options, **(own_options or {}).get(node, {})}
            edge = await stack.enter_async_context(start_edge(url, peers=parts, **own))
            cluster.members[node] = Member(node, edge, control)
            cluster.addresses[node] = f"127.0.0.1:{edge.peers.port}"
        yield cluster


def make_site(**rules: Any) -> SiteConfig:
    return SiteConfig(hosts=("*",), origins=(OriginEntry("http://origin.test"),), **rules)
