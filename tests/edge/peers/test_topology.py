"""The choice of peers by round-trip time and origin health."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from neuro.abi.records import PeerRoute
from neuro.cluster.coordination.responsiveness import Responsiveness
from neuro.cluster.metadata.control_plane_interfaces import NodeInfo
from neuro.cluster.metadata.member_reports import MemberReport
from neuro.edge.peers.sharing_group import GROUP_SIZE_MAX, choose_group
from neuro.edge.peers.topology import NetworkView, Topology, choose_route
from neuro.util.tasks import Changes

ORIGIN, BACKUP = "http://origin", "http://backup"
# Node 2 is in the same data center. Node 3 is nearer than the origin, and node 4 is not.
VIEW = NetworkView(1, {2: 0.001, 3: 0.030, 4: 0.200}, {ORIGIN: 0.100})


def route(*, is_cluster_wide: bool = False, **changes: Any) -> PeerRoute:
    return choose_route(replace(VIEW, **changes), [[ORIGIN]], is_cluster_wide=is_cluster_wide)


def test_only_near_nodes_own_keys() -> None:
    assert route() == PeerRoute((1, 2), (2, 3, 4), far=(3, 4), slow=(4,))


def test_a_peer_within_5_ms_is_near_however_near_the_origin_is() -> None:
    assert route(peers_s={2: 0.005, 3: 0.006}, origins_s={ORIGIN: 0.0}).owners == (1, 2)


def test_a_peer_is_near_if_the_detour_is_small_compared_with_a_distant_origin() -> None:
    assert route(peers_s={2: 0.010, 3: 0.020}, origins_s={ORIGIN: 0.300}).owners == (1, 2)


def test_all_nodes_own_keys_on_request() -> None:
    expected = PeerRoute((1, 2, 3, 4), (2, 3, 4), far=(3, 4))
    assert route(is_cluster_wide=True) == expected


def test_a_peer_that_cannot_reach_the_origin_is_skipped() -> None:
    found = route(origins_down={2: [ORIGIN]})
    assert (found.owners, found.fallbacks) == ((1,), (3, 4))


def test_a_peer_that_reaches_the_backup_origin_stays_an_owner() -> None:
    view = replace(VIEW, origins_down={2: [ORIGIN]})
    assert choose_route(view, [[ORIGIN, BACKUP]], is_cluster_wide=False).owners == (1, 2)


def test_a_node_without_the_origin_uses_the_nearest_peer_that_reaches_it() -> None:
    found = route(origins_down={1: [ORIGIN], 2: [ORIGIN]}, origins_up={3: [ORIGIN], 4: [ORIGIN]})
    assert (found.owners, found.fallbacks, found.is_origin_unreachable) == ((3,), (3, 4), True)


def test_keys_keep_their_owners_if_the_origin_is_down_for_all() -> None:
    found = route(origins_down={node: [ORIGIN] for node in (1, 2, 3, 4)})
    assert found == PeerRoute((1, 2), far=(3, 4))


def test_a_silent_peer_owns_no_keys() -> None:
    route = choose_route(NetworkView(1, {2: 0, 3: 0}, silent={3}), [], is_cluster_wide=False)
    assert (route.owners, route.fallbacks) == ((1, 2), (2,))


def list_groups(regions: dict[int, str]) -> set[frozenset[int]]:
    return {frozenset(choose_group(node, regions)) for node in regions}


def test_a_small_cluster_is_one_group() -> None:
    assert len(list_groups({node: f"r{node % 5}" for node in range(GROUP_SIZE_MAX)})) == 1


def test_groups_are_bounded_disjoint_regional_and_stable() -> None:
    regions = {node: f"r{node % 4}" if node < 80 else "large" for node in range(180)}
    groups = list_groups(regions)
    assert sorted(node for group in groups for node in group) == [*regions]
    assert max(map(len, groups)) <= GROUP_SIZE_MAX
    assert all(frozenset(range(first, 80, 4)) in groups for first in range(4))
    assert len(groups - list_groups(regions | {60_000: "large"})) == 1


async def test_a_node_knows_all_members_but_uses_only_its_group() -> None:
    nodes = [NodeInfo(node, f"host{node}:1", epoch=1) for node in range(1, 301)]
    metadata: Any = SimpleNamespace(nodes=lambda: nodes)
    reports = {node.id: MemberReport(region=str(node.id % 10)) for node in nodes}
    topology = Topology(1, metadata, Responsiveness(), Changes(), read_reports=lambda _: reports)
    topology.refresh_members()
    assert len(topology.members) == 299
    assert topology.route((), is_cluster_wide=True).owners == tuple(range(1, 301, 10))
    assert [*topology.peers] == [*range(11, 301, 10)]
