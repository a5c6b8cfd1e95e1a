"""The simulation of background checks, on a generated log."""

from __future__ import annotations

import json
from dataclasses import replace

from bench.freshness import run
from bench.freshness.caches import Nginx, replay_neurocache, skip_warm_up
from bench.freshness.site import apply_edits, make_site
from bench.prediction.log_formats import generated
from bench.simulation.log_clients import LogClients
from neuro.features.learning.sessions.access_log_parser import AccessRecord


def test_checks_avoid_first_waits_and_follow_edits_that_a_plugin_misses() -> None:
    recorded = json.loads(run.EDITS_FILE.read_text())["twentytwentyone"]
    site = skip_warm_up(apply_edits(make_site(generated(60), None), recorded, 30, 0))
    product, plugin = replay_neurocache(site, uses_ppo=True), Nginx(site, purges="related").replay()
    assert product.waits < 2 < plugin.waits
    assert product.outdated == Nginx(site, purges="all").replay().outdated == 0 < plugin.outdated
    assert replay_neurocache(replace(site, edits=()), uses_ppo=True).outdated > 0


def test_only_browsers_that_load_assets_are_people() -> None:
    clients = LogClients()
    for client, agent, url in (
        ("person", "Mozilla/5.0", "/a.css"),
        ("scraper", "Mozilla/5.0", "/"),
        ("bot", "Mozilla/5.0 Googlebot", "/a.css"),
        ("scanner", "Mozilla/5.0", "/a.css"),
        ("scanner", "Mozilla/5.0", "/robots.txt"),
    ):
        clients.record(AccessRecord(client, 0, "GET", "", url, 200, 1, "", agent))
    assert clients.find_people() == {"person"}
