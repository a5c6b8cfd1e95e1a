"""In-process nodes that share content, with a fake control plane that the test controls.

Each node has its own engine, slab and peer listener, and they communicate over real sockets.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from neuro import native
from neuro.cache.rendezvous_hash import rank_nodes
from neuro.cluster.metadata.control_plane_interfaces import CacheEntry, NodeInfo, hash_key
from neuro.peers.client import PeerSettings
from neuro.peers.selection import SharingRules
from neuro.peers.service import PeerServiceParts

SITE_KEY = b"http://site.test"
HOLDING_COUNT = 4_194_304  # NC_DIRECTORY_COUNTER_COUNT


def directory_counter(key_hash: bytes) -> ctypes.c_uint8:
    """Return the counter that signals to the engine's threads that a peer may hold the key."""
    place = int.from_bytes(key_hash[4:8], "little") % HOLDING_COUNT
    return ctypes.c_uint8.from_address(native.KEY_COUNTERS_ADDRESS + place)


@dataclass
class FakeMetadata:
    """Fake of the parts of `Metadata` that the edge uses."""

    own: int
    addresses: dict[int, str]
    entries: dict[bytes, CacheEntry] = field(default_factory=dict)
    dead: set[int] = field(default_factory=set)

    def find(self, key_hash: bytes) -> CacheEntry | None:
        return self.entries.get(key_hash)

    def nodes(self) -> tuple[NodeInfo, ...]:
        return tuple(
            NodeInfo(node, address, epoch=1, is_alive=True)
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
    position: int = 0
    last_sequence: int = 0
    is_current: bool = True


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
    edge: Any
    control: FakeControlPlane

    @property
    def sources(self) -> Any:
        return self.edge.service.peers.sources

    @property
    def server(self) -> Any:
        return self.edge.service.peers.server


class PeerCluster:
    """Cluster members by ID."""

    def __init__(self) -> None:
        self.members: dict[int, Member] = {}
        self.addresses: dict[int, str] = {}

    def __getitem__(self, node: int) -> Member:
        return self.members[node]

    def ranked(self, target: bytes) -> list[Member]:
        """Return the members in ownership order for a URL."""
        return [self[node] for node in rank_nodes(SITE_KEY + target, self.members)]


@contextlib.asynccontextmanager
async def run_cluster(
    start_edge: Callable[..., contextlib.AbstractAsyncContextManager[Any]],
    origin_url: str | Callable[[int], str],
    *,
    count: int = 3,
    rules: SharingRules | None = None,
    fetch_timeout_ms: int = 20_000,
    identify: Callable[[int], Callable[[asyncio.Transport], int]] | None = None,
    tls: Callable[[int], tuple[Any, Any]] | None = None,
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
            server_tls, client_tls = tls(node) if tls is not None else (None, None)
            parts = PeerServiceParts(
                PeerSettings(node, rules or SharingRules(), fetch_timeout_ms),
                control,  # type: ignore[arg-type]
                socket.create_server(("127.0.0.1", 0)),
                identify(node) if identify is not None else lambda _transport: 0,
                server_tls=server_tls,
                client_tls=client_tls,
            )
            url = origin_url if isinstance(origin_url, str) else origin_url(node)
            own = {**options, **(own_options or {}).get(node, {})}
            edge = await stack.enter_async_context(start_edge(url, peers=parts, **own))
            cluster.members[node] = Member(node, edge, control)
            cluster.addresses[node] = f"127.0.0.1:{edge.service.peers.port}"
        yield cluster
