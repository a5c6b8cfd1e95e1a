"""On three nodes, changes of WordPress appear within a minute, despite restarts and partitions.

These tests run in real time and mostly wait. `pytest -rP` shows the measured times.
"""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING

import pytest

from tests.applications.deployment import Deployment, open_deployment
from tests.applications.editors import WORDPRESS, WORDPRESS_API, Change, log_in_to_wordpress
from tests.applications.scenario import Scenario

if TYPE_CHECKING:
    from collections.abc import Iterator


pytestmark = [pytest.mark.slow, pytest.mark.real_deadlines, pytest.mark.needs("nginx")]

PARTITION_S = 30


@pytest.mark.root
@pytest.mark.needs("ip")
@pytest.mark.needs("nft")
def test_every_change_appears_in_time_on_three_nodes() -> None:
    with open_deployment() as site:
        scenario = Scenario(site, WORDPRESS)
        scenario.start(3)
        for change in WORDPRESS.change(site):
            scenario.follow(change)
        assert not scenario.problems


@pytest.mark.root
@pytest.mark.needs("ip")
@pytest.mark.needs("nft")
def test_saves_during_a_restart_and_a_partition_appear_in_time() -> None:
    with open_deployment() as site:
        scenario = Scenario(site, WORDPRESS)
        scenario.start(3)
        for change in save_during_faults(site):
            # The origin's log does not show when a node has caught up.
            scenario.follow(change, may_view_early=False)
        assert not scenario.problems


def save_during_faults(site: Deployment) -> Iterator[Change]:
    """Edit inner pages, which no probe shows, and withdraw one."""
    cluster, editor = site.cluster, log_in_to_wordpress(site.open_client())
    (watcher,) = site.read_checks()["watchers"]
    other = next(node for node in cluster.ids if node != watcher)

    def edit(node: int, story: int, **fields: str) -> float:
        with site.entering_at(node):
            editor.post(f"{WORDPRESS_API}/posts/{100 + story}", json=fields).raise_for_status()
        return time.time()

    saved_s = edit(watcher, 41, content="Saved just before a crash")
    cluster.kill(watcher)
    edit(other, 42, content="Saved during a restart")
    cluster.spawn(watcher).wait_until_ready()
    yield Change("restart of the watcher", "/story-41/", saved_s=saved_s)

    with isolating(site, other):
        saved_s = edit(other, 43, content="Saved at an isolated node")
    yield Change("partition of the editor's node", "/story-43/", saved_s=saved_s)

    with isolating(site, watcher):
        saved_s = edit(other, 44, content="Saved without the watcher")
        edit(watcher, 45, status="draft")
    yield Change("partition of the watcher", "/story-44/", saved_s=saved_s)


@contextlib.contextmanager
def isolating(site: Deployment, node: int) -> Iterator[None]:
    """Cut a node off from the others until `PARTITION_S` after the block."""
    network = site.cluster.network
    for other in set(site.cluster.ids) - {node}:
        network.block(node, other)
        network.block(other, node)
    yield
    time.sleep(PARTITION_S)
    network.heal()
