"""Chooses the peers that a node uses for a site, from round-trip times and origin health.

Sharing a cache must not make a miss slower than fetching it directly. The nodes therefore divide
the keys only among peers that are near each other, so each region makes one origin request per
object. `choose_route` has the policy; `Topology` collects its input. The engine applies the result.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.peers.round_trips import measure_round_trips
from neuro.util.tasks import Changes, Watcher
from neuro.util.units import format_address

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from neuro.cluster.metadata.control_plane_interfaces import Metadata
    from neuro.cluster.metadata.member_reports import MemberReport
    from neuro.engine.settings import OriginsSettings

NEAR_S: Final = 0.005
"""A peer within this round-trip time is always near."""
NEAR_SHARE: Final = 0.05
"""A peer within this share of the origin's round-trip time is near too. By the triangle inequality,
a miss through it takes at most 10% longer.
"""
POLL_S: Final = 0.25
PEER_INTERVAL_S: Final = 5.0
ORIGIN_INTERVAL_S: Final = 60.0
RETRY_INTERVAL_S: Final = 1.0
"""Interval for a peer whose last measurement has failed."""
SAMPLE_COUNT: Final = 3
"""The minimum of this many samples counts, because queuing can only add to a round-trip time."""
MEASUREMENTS_MAX: Final = 32
"""Concurrent test connections."""


@dataclass(frozen=True, slots=True)
class PeerRoute:
    """The nodes that take part in the misses of one site on this node."""

    owners: tuple[int, ...] = ()
    """Nodes among which rendezvous hashing chooses a key's owner. May exclude this node."""
    fallbacks: tuple[int, ...] = ()
    """Peers that can fetch if this node cannot connect to the origin, nearest first."""
    far: frozenset[int] = frozenset()
    """Peers whose small responses are stored even if they are cold."""
    slow: frozenset[int] = frozenset()
    """Peers that are not worth querying even if they have the object: the origin is nearer."""
    is_origin_unreachable: bool = False
    """Whether all requests go to `fallbacks` first."""


@dataclass(frozen=True, slots=True)
class NetworkView:
    """What a node knows about its peers and origins. Times are round-trip times in seconds."""

    own: int
    peers_s: Mapping[int, float] = field(default_factory=dict)
    """All live peers by ID; 0 until the first measurement."""
    origins_s: Mapping[str, float] = field(default_factory=dict)
    """The measured origins by URL."""
    origins_down: Mapping[int, Collection[str]] = field(default_factory=dict)
    """For each node, including this one, the origins that it cannot reach."""
    origins_up: Mapping[int, Collection[str]] = field(default_factory=dict)
    """For each peer, the origins that are down for another node and that it does reach."""
    overloaded: Collection[str] = ()


def choose_route(
    view: NetworkView, origin_sets: Sequence[Collection[str]], *, is_cluster_wide: bool
) -> PeerRoute:
    """Choose the peers for a site.

    Args:
        origin_sets: The URLs of the site's origins, and those of each of its routes.
        is_cluster_wide: Whether the site prefers one origin request per cluster to low latency.
    """

    def list_lost_sets(node: int) -> list[Collection[str]]:
        down = view.origins_down.get(node, ())
        return [urls for urls in origin_sets if urls and all(url in down for url in urls)]

    urls = {url for each in origin_sets for url in each}
    origin_s = min((view.origins_s.get(url, 0.0) for url in urls), default=0.0)
    near_s = max(NEAR_S, NEAR_SHARE * origin_s)
    peers = sorted(view.peers_s, key=lambda node: (max(view.peers_s[node], near_s), node))
    far = frozenset(node for node in peers if view.peers_s[node] > near_s)

    # An origin that is down here too is no reason to avoid a peer, which may still have objects.
    lost = list_lost_sets(view.own)
    usable = [node for node in peers if all(each in lost for each in list_lost_sets(node))]
    lost_urls = {url for each in lost for url in each}
    if relays := [node for node in usable if lost_urls.intersection(view.origins_up.get(node, ()))]:
        limit_s = math.inf if is_cluster_wide else view.peers_s[relays[0]] + NEAR_S
        owners = [node for node in relays if view.peers_s[node] <= limit_s]
        return PeerRoute(tuple(sorted(owners)), tuple(relays), far, is_origin_unreachable=True)

    fallbacks = tuple(node for node in usable if not list_lost_sets(node))
    if is_cluster_wide or urls.intersection(view.overloaded):
        return PeerRoute(tuple(sorted([view.own, *usable])), fallbacks, far)
    slow = frozenset(node for node in far if view.peers_s[node] >= origin_s and not lost)
    return PeerRoute(tuple(sorted({view.own, *usable} - far)), fallbacks, far, slow)


@dataclass(slots=True)
class _Target:
    """The recent measurements of one address."""

    samples_s: deque[float] = field(default_factory=lambda: deque(maxlen=SAMPLE_COUNT))
    due_s: float = 0.0
    has_failed: bool = False

    @property
    def round_trip_s(self) -> float:
        """The estimate, in whole milliseconds so that jitter does not count as a change."""
        return round(min(self.samples_s, default=0.0), 3)


class Topology:
    """Tracker of a node's distance to its peers and origins, and of who reaches the origins."""

    def __init__(
        self,
        own: int,
        metadata: Metadata,
        activity: Changes,
        *,
        on_change: Callable[[], None] = lambda: None,
        read_reports: Callable[[], Mapping[int, MemberReport]] = dict,
        list_origins: Callable[[], Iterable[OriginsSettings]] = tuple,
        list_overloaded: Callable[[], Collection[str]] = tuple,
    ) -> None:
        """Create the tracker.

        Args:
            on_change: Called when `route` may give a new result.
            read_reports: Returns the current health report of each node, including this one.
        """
        self._activity = activity  # Only requests can overload an origin.
        self._changes = Changes()
        self._metadata = metadata
        self._targets: dict[str, _Target] = {}  # By HOST:PORT.
        self._origin_addresses: dict[str, str] = {}
        self._view = NetworkView(own)
        self._on_change, self._read_reports = on_change, read_reports
        self._list_origins, self._list_overloaded = list_origins, list_overloaded

    def route(self, origin_sets: Iterable[OriginsSettings], *, is_cluster_wide: bool) -> PeerRoute:
        """Return the current peers for a site with these origins; see `choose_route`."""
        urls = [[member.origin.url for member in each.members] for each in origin_sets]
        return choose_route(self._view, urls, is_cluster_wide=is_cluster_wide)

    def get_peer_reachability(self) -> dict[int, bool]:
        """Return for each live peer whether it accepted the last test connection, if any."""
        return {node: not self._get(at).has_failed for node, at in self._list_peers().items()}

    def refresh(self) -> None:
        """Read the membership and the health reports again. Call it when they change."""
        reports, peers = self._read_reports(), self._list_peers()
        view = NetworkView(
            self._view.own,
            {node: self._get(at).round_trip_s for node, at in peers.items()},
            {url: self._get(at).round_trip_s for url, at in self._origin_addresses.items()},
            {node: report.origins_down for node, report in reports.items()},
            {node: report.origins_up for node, report in reports.items()},
            self._list_overloaded(),
        )
        if view != self._view or peers.values() - self._targets.keys():
            self._changes.notify()
        if view != self._view:
            self._view = view
            self._on_change()

    async def run(self) -> None:
        """Keep the view current until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._measure_forever())
            watcher = Watcher(self._activity, POLL_S)
            while True:
                self.refresh()
                await watcher.wait()

    def _get(self, address: str) -> _Target:
        return self._targets.get(address) or _Target()

    def _list_peers(self) -> dict[int, str]:
        nodes = (node for node in self._metadata.nodes() if node.id != self._view.own)
        return {node.id: node.content_address for node in nodes if node.content_address}

    def _list_origin_addresses(self) -> dict[str, str]:
        """Return the origins to measure. Their distance matters only if a peer is far."""
        if max(self._view.peers_s.values(), default=0.0) <= NEAR_S:
            return {}
        origins = (member.origin for each in self._list_origins() for member in each.members)
        return {
            origin.url: self._origin_addresses.get(origin.url)
            or format_address(origin.host, origin.port)
            for origin in origins
            if origin.uses_tcp
        }

    async def _measure_forever(self) -> None:
        watcher = Watcher(self._changes, POLL_S)
        while True:
            peers = self._list_peers().values()
            self._origin_addresses = self._list_origin_addresses()
            self._targets = {at: self._get(at) for at in (*peers, *self._origin_addresses.values())}
            now_s = asyncio.get_running_loop().time()
            due = [at for at, target in self._targets.items() if target.due_s <= now_s]
            results = await measure_round_trips({at: at for at in due[:MEASUREMENTS_MAX]})
            for address, round_trip_s in results.items():
                target = self._targets[address]
                target.has_failed = round_trip_s is None
                if round_trip_s is not None:
                    target.samples_s.append(round_trip_s)
                peer_interval_s = RETRY_INTERVAL_S if target.has_failed else PEER_INTERVAL_S
                target.due_s = now_s + (peer_interval_s if address in peers else ORIGIN_INTERVAL_S)
            if results:
                self.refresh()
            due_s = min((target.due_s for target in self._targets.values()), default=math.inf)
            await watcher.wait(due_in_s=due_s - asyncio.get_running_loop().time())
