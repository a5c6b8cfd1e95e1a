"""Chooses the peers that a node uses for a site, from round-trip times and origin health.

Sharing a cache must not make a miss slower than fetching it directly. The nodes therefore divide
the keys only among peers that are near each other, so each region makes one origin request per
object. `choose_route` has the policy; `Topology` collects its input. The engine applies the result.
The peers of a node are the other members of its `sharing_group`.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import deque
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import TYPE_CHECKING, Final

from neuro.abi.records import PeerRoute
from neuro.cluster.coordination.responsiveness import Link
from neuro.edge.peers.round_trips import measure_round_trips
from neuro.edge.peers.sharing_group import choose_group
from neuro.util.tasks import Changes, Watcher, sleep_until_tick
from neuro.util.units import format_address

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence

    from neuro.cluster.coordination.responsiveness import Responsiveness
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
ORIGIN_PAUSE_S: Final = 1.0
"""The least time between repeated measurements of origins. With many origins, they take turns."""
CHANGE_SHARE_MIN: Final = 0.1
"""A smaller change of a round-trip time is jitter, and does not cause new routes."""
RETRY_INTERVAL_S: Final = 1.0
"""Interval for a peer whose last measurement has failed."""
SAMPLE_COUNT: Final = 3
"""The minimum of this many samples counts, because queuing can only add to a round-trip time."""
MEASUREMENTS_MAX: Final = 32
"""Concurrent test connections."""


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
    silent: Collection[int] = ()
    """Peers whose peer port does not respond. Without a quorum, a dead node keeps its lease."""

    def list_troubled_origins(self) -> set[str]:
        """Return the origins that are down for any node."""
        return set[str]().union(*self.origins_down.values())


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
    peers = [node for node in peers if node not in view.silent]

    # An origin that is down here too is no reason to avoid a peer, which may still have objects.
    lost = list_lost_sets(view.own)
    usable = [node for node in peers if all(each in lost for each in list_lost_sets(node))]
    lost_urls = {url for each in lost for url in each}
    if relays := [node for node in usable if lost_urls.intersection(view.origins_up.get(node, ()))]:
        limit_s = math.inf if is_cluster_wide else view.peers_s[relays[0]] + NEAR_S
        owners = [node for node in relays if view.peers_s[node] <= limit_s]
        return PeerRoute(
            tuple(sorted(owners)), tuple(relays), tuple(sorted(far)), is_origin_unreachable=True
        )

    fallbacks = tuple(node for node in usable if not list_lost_sets(node))
    if is_cluster_wide:
        return PeerRoute(tuple(sorted([view.own, *usable])), fallbacks, tuple(sorted(far)))
    slow = tuple(node for node in sorted(far) if view.peers_s[node] >= origin_s and not lost)
    return PeerRoute(tuple(sorted({view.own, *usable} - far)), fallbacks, tuple(sorted(far)), slow)


@dataclass(slots=True)
class _Target:
    """The recent measurements of one address."""

    samples_s: deque[float] = field(default_factory=lambda: deque(maxlen=SAMPLE_COUNT))
    due_s: float = 0.0
    round_trip_s: float = 0.0
    """The estimate, in whole milliseconds."""

    def record(self, sample_s: float | None) -> None:
        """Add a measurement, which is None if the connection has failed."""
        if sample_s is not None:
            self.samples_s.append(sample_s)
            least_s = round(min(self.samples_s), 3)
            if not math.isclose(least_s, self.round_trip_s, rel_tol=CHANGE_SHARE_MIN):
                self.round_trip_s = least_s


class Topology:
    """Tracker of a node's distance to its peers and origins, and of who reaches the origins."""

    def __init__(
        self,
        own: int,
        metadata: Metadata,
        responsiveness: Responsiveness,
        activity: Changes,
        *,
        on_change: Callable[[Collection[str]], None] = lambda _: None,
        read_reports: Callable[[Iterable[int]], Mapping[int, MemberReport]] = lambda _: {},
        origins: Container[str] = (),
    ) -> None:
        """Create the tracker.

        Args:
            on_change: Called when `route` may give a new result, with the URLs of the origins
                whose routes may differ from the default ones before or after the change.
            origins: The URLs of the origins that are in use, which the caller keeps current.
            read_reports: Returns the current health reports of the given nodes.
        """
        self._activity = activity  # Requests reveal that an origin is down for this node.
        self._changes = Changes()
        self._metadata = metadata
        self._responsiveness = responsiveness
        self._targets: dict[str, _Target] = {}  # By HOST:PORT.
        self._new_origins: dict[str, str] = {}  # HOST:PORT by URL.
        self._measured_origins: dict[str, tuple[str, _Target]] = {}  # In the order of `due_s`.
        self._origins_s: dict[str, float] = {}
        self._view = NetworkView(own, origins_s=self._origins_s)
        self._regions: dict[int, str] = {}
        self._group = {own}
        self.members: dict[int, str] = {}
        """The address of each other live node that has a peer port."""
        self.peers: dict[int, str] = {}
        """The `members` that are in this node's group."""
        self._on_change, self._read_reports = on_change, read_reports
        self._origins = origins

    def route(self, origin_sets: Iterable[OriginsSettings], *, is_cluster_wide: bool) -> PeerRoute:
        """Return the current peers for a site with these origins; see `choose_route`."""
        urls = [[member.origin.url for member in each.members] for each in origin_sets]
        return choose_route(self._view, urls, is_cluster_wide=is_cluster_wide)

    def add_origins(self, origins: OriginsSettings) -> None:
        """Schedule the measurement of newly opened origins."""
        for origin in (member.origin for member in origins.members):
            if origin.uses_tcp and origin.url not in self._measured_origins:
                self._new_origins[origin.url] = format_address(origin.host, origin.port)

    def refresh_members(self) -> None:
        """Read the membership and the health reports again. Call it when they change."""
        own = self._view.own
        self.members = {
            node.id: node.content_address
            for node in self._metadata.nodes()
            if node.content_address and node.id != own
        }
        reports = self._read_reports((own, *self.members))
        regions = {n: reports[n].region if n in reports else "" for n in (own, *self.members)}
        if regions != self._regions:
            self._regions, self._group = regions, choose_group(own, regions)
        peers = {node: address for node, address in self.members.items() if node in self._group}
        if peers != self.peers:
            self.peers = peers
            self._changes.notify()
        self._refresh_view()

    async def run(self) -> None:
        """Keep the view current until cancelled."""
        async with contextlib.AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
            stack.callback(self._responsiveness.watch(self._refresh_view))
            tasks.create_task(self._measure_peers())
            tasks.create_task(self._measure_origins())
            watcher = Watcher(self._activity, POLL_S)
            while True:
                self._refresh_view()
                await watcher.wait()

    def _refresh_view(self) -> None:
        old, reports = self._view, self._read_reports(self._group)
        targets = {node: self._get(at) for node, at in self.peers.items()}
        self._view = view = replace(
            old,
            peers_s={node: each.round_trip_s for node, each in targets.items()},
            silent=self._responsiveness.list_unresponsive(Link.PEER_PORT) & targets.keys(),
            origins_down={node: report.origins_down for node, report in reports.items()},
            origins_up={node: report.origins_up for node, report in reports.items()},
        )
        if view != old:
            urls = old.list_troubled_origins() | view.list_troubled_origins()
            if (view.peers_s, view.silent) != (old.peers_s, old.silent):
                urls.update(self._origins_s)
            self._changes.notify()
            self._on_change(urls)

    def _get(self, address: str) -> _Target:
        return self._targets.get(address) or _Target()

    async def _measure_peers(self) -> None:
        watcher = Watcher(self._changes, POLL_S)
        while True:
            self._targets = {at: self._get(at) for at in self.peers.values()}
            now_s = asyncio.get_running_loop().time()
            due = {node: at for node, at in self.peers.items() if self._get(at).due_s <= now_s}
            for node, round_trip_s in (await measure_round_trips(due)).items():
                target = self._targets[due[node]]
                target.record(round_trip_s)
                if round_trip_s is None:
                    self._responsiveness.suspect(node, Link.PEER_PORT)
                    target.due_s = now_s + RETRY_INTERVAL_S
                else:
                    self._responsiveness.record_connection(node, Link.PEER_PORT)
                    target.due_s = now_s + PEER_INTERVAL_S
            if due:
                self._refresh_view()
            due_s = min((target.due_s for target in self._targets.values()), default=math.inf)
            await watcher.wait(due_in_s=due_s - asyncio.get_running_loop().time())

    async def _measure_origins(self) -> None:
        """Measure the origins while a peer is far. Otherwise, their distance does not matter."""
        watcher = Watcher(self._changes, POLL_S)
        while True:
            while max(self._view.peers_s.values(), default=0.0) <= NEAR_S:
                await watcher.wait()
            now_s, changed = asyncio.get_running_loop().time(), []
            due = self._take_due_origins(now_s)
            results = await measure_round_trips({url: at for url, (at, _) in due.items()})
            for url, (_, target) in due.items():
                target.record(results[url])
                target.due_s = now_s + ORIGIN_INTERVAL_S
                if target.round_trip_s != self._origins_s.get(url, 0.0):
                    self._origins_s[url] = target.round_trip_s
                    changed.append(url)
            self._measured_origins |= due
            if changed:
                self._on_change(changed)
            await sleep_until_tick(ORIGIN_PAUSE_S)

    def _take_due_origins(self, now_s: float) -> dict[str, tuple[str, _Target]]:
        """Remove some new origins and the most overdue one, and return those still in use."""
        new = [*islice(self._new_origins, MEASUREMENTS_MAX)]
        due = {url: (self._new_origins.pop(url), _Target()) for url in new}
        oldest = next(iter(self._measured_origins), None)
        if oldest is not None and self._measured_origins[oldest][1].due_s <= now_s:
            due[oldest] = self._measured_origins.pop(oldest)
            if oldest not in self._origins:
                self._origins_s.pop(oldest, None)
        return {url: each for url, each in due.items() if url in self._origins}
