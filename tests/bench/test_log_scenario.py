"""The simulation of a log whose results can be calculated by hand."""

from __future__ import annotations

import pytest

from bench.simulation.log_clients import LogClients
from bench.simulation.log_scenario import make_scenario
from bench.simulation.prediction_annotated_trace import Access
from bench.simulation.scenario_simulation import OFF, Features, Scenario, Simulation
from bench.simulation.simulated_cache import CacheCounters
from neuro.features.learning.sessions.access_log_parser import AccessRecord


def make_site() -> Scenario:
    """Return two pages that are viewed every 100 s. Their TTL makes every third view wait."""
    accesses, clients = [], LogClients()
    for visit in range(1_500):
        client, at_s = f"c{visit}", 1e9 + visit * 100
        sizes = {"/same": 1_000 + visit % 7, "/changing": 1_000 + visit // 3 * 20}
        for url, size_bytes in sizes.items():
            clients.record(AccessRecord(client, at_s, "GET", "", url, 200, size_bytes, "", ""))
            accesses.append(Access(at_s, client, url, size_bytes, True))
    return make_scenario(accesses, clients, page_ttl_s=250, asset_ttl_s=86_400, one_in=1_000)


def replay(site: Scenario, features: Features) -> CacheCounters:
    simulation = Simulation(site, features)
    for _ in range(site.window_count):
        simulation.step()
    return simulation.cache.counters


@pytest.mark.slow
def test_each_mechanism_has_the_expected_effect() -> None:
    site = make_site()
    plain = replay(site, OFF)
    assert (plain.view_waits, plain.outdated_views, plain.fetches) == (1_000, 0, 1_000)
    budget = replay(site, Features(prefetch=False))
    assert 497 <= budget.view_waits < 900
    assert budget.outdated_views <= 3
    assert budget.fetches == 1_000
    refresh = replay(site, Features(stale=False))
    assert refresh.view_waits < 900
    assert refresh.fetches > 1_000
    assert refresh.outdated_views > 0  # A refresh can precede a change within the next TTL.
    assert replay(site, Features(checks=True)).view_waits < budget.view_waits
