"""The simulation of background checks, on a generated log."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from bench.freshness import run
from bench.freshness.caches import Nginx, Result, replay_neurocache, skip_warm_up
from bench.freshness.site import apply_edits, make_site
from bench.prediction.log_formats import generated
from bench.simulation.log_clients import LogClients
from neuro.features.learning.sessions.access_log_parser import AccessRecord


@pytest.mark.slow
def test_checks_avoid_first_waits_and_follow_edits_that_a_plugin_misses() -> None:
    recorded = json.loads(run.EDITS_FILE.read_text())["twentytwentyone"]
    site = skip_warm_up(apply_edits(make_site(generated(60), None), recorded, 30, 0))
    product, plugin = replay_neurocache(site), Nginx(site, purges="related").replay()
    assert product.waits < 2 < plugin.waits
    assert Nginx(site, purges="all").replay().outdated == 0
    assert product.outdated < plugin.outdated / 2


@pytest.mark.slow
def test_counter_on_every_page_causes_requests_and_waits_but_no_outdated_views() -> None:
    site = skip_warm_up(make_site(generated(60), None))
    plain, hourly = replay_neurocache(site), replay_neurocache(replace(site, has_hourly_text=True))
    assert hourly.fetches > plain.fetches
    assert hourly.waits > plain.waits
    assert hourly.outdated == plain.outdated


def test_each_target_is_compared_with_its_own_reference() -> None:
    nginx = Result(waits=1, outdated=9, fetches=0, crawler_waits=3)
    product = Result(waits=1.6, outdated=0.3, fetches=0, crawler_waits=3.6)
    results = {run.PRODUCT: product, run.CRAWLER: nginx}
    assert run.list_misses("nasa", results) == ["waits"]
    assert run.list_misses("semicomplete", results) == ["waits", "outdated views"]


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
