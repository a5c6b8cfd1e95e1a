"""When a member counts as unresponsive, and when it no longer does."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial

import pytest

from neuro.cluster.coordination.responsiveness import (
    LASTING_S,
    PROBE_INTERVAL_S,
    STARTING_FAILURES_MIN,
    Link,
    Responsiveness,
)
from neuro.util.service import run_tasks
from tests.cluster.replica_group import INSTANT_S

pytestmark = pytest.mark.virtual_time

PORT = Link.PEER_PORT


class Network:
    """The members 1 to 3. Only the peer port of node 2 has been open so far."""

    def __init__(self) -> None:
        self.view = Responsiveness()
        self.view.set_leases({1: 1, 2: 2, 3: 3})
        self.view.record_connection(2, PORT)
        self.responding: set[int] = set()
        self.probed: list[int] = []

    async def probe(self, node: int) -> None:
        self.probed.append(node)
        if node in self.responding:
            self.view.record_response(node, PORT)
        else:
            self.view.suspect(node, PORT)


@pytest.fixture
async def network() -> AsyncIterator[Network]:
    made = Network()
    async with run_tasks(partial(made.view.probe_suspects, PORT, made.probe)):
        yield made


async def wait_for_probes(count: float) -> None:
    await asyncio.sleep(count * PROBE_INTERVAL_S + INSTANT_S)


async def test_failed_requests_count_only_if_a_probe_fails_too(network: Network) -> None:
    network.responding.add(2)
    for _ in range(100):
        network.view.suspect(2, PORT)
    assert network.view.list_unresponsive(PORT) == set()
    await wait_for_probes(10)
    assert (network.view.list_unresponsive(PORT), network.probed) == (set(), [2])


async def test_outage_lasts_from_the_first_failure_until_a_response(
    network: Network, caplog: pytest.LogCaptureFixture
) -> None:
    view, seen = network.view, list[set[int]]()
    view.watch(lambda: seen.append(view.list_unresponsive(PORT)))
    view.suspect(2, PORT)
    await wait_for_probes(1)
    assert view.list_unresponsive(PORT, PROBE_INTERVAL_S / 2) == {2}
    assert (seen[-1], view.list_unresponsive(PORT, LASTING_S), caplog.messages) == ({2}, set(), [])
    view.record_connection(2, PORT)  # The kernel of a paused node still accepts connections.
    await asyncio.sleep(2 * LASTING_S)
    assert view.list_unresponsive(PORT, LASTING_S) == {2}
    assert view.list_unresponsive(Link.CLUSTER_PORT) == view.list_responsive(PORT) == set()
    assert caplog.messages == ["peer unresponsive"]
    network.responding.add(2)
    await wait_for_probes(1)
    assert seen[-1] == view.list_unresponsive(PORT) == set()
    assert view.list_responsive(PORT) == {2}


async def test_peer_that_has_not_opened_its_port_yet_gets_more_time(network: Network) -> None:
    network.view.suspect(3, PORT)
    await wait_for_probes(STARTING_FAILURES_MIN - 2)
    assert network.view.list_unresponsive(PORT) == set()
    await wait_for_probes(1)
    assert network.view.list_unresponsive(PORT) == {3}


async def test_member_without_a_lease_has_only_that_outage_and_gets_no_probes(
    network: Network,
) -> None:
    network.view.suspect(2, PORT)
    await wait_for_probes(1)
    network.view.set_leases({1: 1, 3: 3})
    network.view.suspect(2, PORT)
    assert network.view.list_down((1, 2, 3), LASTING_S) == set()
    await asyncio.sleep(LASTING_S + INSTANT_S)
    assert network.view.list_down((1, 2, 3), LASTING_S) == {2}
    assert network.view.list_unresponsive(PORT) == set()
    assert network.probed == [2]


async def test_new_lease_ends_the_outages_of_the_old_process(network: Network) -> None:
    network.view.suspect(2, PORT)
    await wait_for_probes(1)
    network.view.set_leases({1: 1, 2: 2, 3: 4})
    assert network.view.list_unresponsive(PORT) == {2}
    network.view.set_leases({1: 1, 2: 5, 3: 4})
    assert network.view.list_unresponsive(PORT) == set()
