"""The chart of waiting time against outdated views: its settings, its page and short real runs."""

import json
import re
import tomllib
from dataclasses import asdict, replace
from unittest.mock import Mock

import pytest

from bench import results
from bench.comparison import run, tradeoff
from bench.comparison.servers import EXPERT_PAIRS
from bench.comparison.site import DAY_S, REQUESTS_PER_VISIT, Site
from tests.bench.sample_run import NGINX


def save_runs(file, pairs, cpu_us=50_000_000, cache_bytes=256 << 20):
    """Save two rounds of each server. Each setting waits 20 ms less than the one before."""
    rounds = [
        replace(NGINX, server=kind.name, pair=pair[0].name, is_reference=kind is pair[1], rate=1)
        for pair in pairs
        for kind in pair
    ]
    rounds = [
        replace(each, waited_s=waited_s - 200 * (index // 2), outdated=25 * index, log_bytes=10**9)
        for index, each in enumerate(rounds)
        for waited_s in (900, 1_100)
    ]
    lines = (
        json.dumps(asdict(replace(each, cpu_us=cpu_us, cache_bytes=cache_bytes))) for each in rounds
    )
    file.write_text("\n".join(lines))
    return ["--write", "--append", "--results", str(file), "--servers"]


@pytest.mark.usefixtures("copied_pages")
def test_chart_needs_all_settings_full_caches_and_a_core_that_is_not_saturated(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("resource.setrlimit", Mock())  # Later tests share this process.
    assert tradeoff.main(save_runs(tmp_path / "runs", EXPERT_PAIRS[1:])) == 1
    assert tradeoff.main(save_runs(tmp_path / "runs", EXPERT_PAIRS, cpu_us=80_000_000)) == 1
    assert tradeoff.main(save_runs(tmp_path / "runs", EXPERT_PAIRS, cache_bytes=200 << 20)) == 1
    assert not (results.PAGES.parent / "pictures/tradeoff-busy.svg").exists()
    assert tradeoff.main(save_runs(tmp_path / "runs", EXPERT_PAIRS)) == 0
    section = results.read_section(run.PAGE, "tradeoff-busy")
    assert "| NeuroCache | 1/1000 | 80 (70 to 90) | 0.50 (0.50 to 0.50) |" in section
    assert (results.PAGES.parent / "pictures/tradeoff-busy.svg").read_text().count("<circle") == 8


@pytest.mark.parametrize("arguments", ["--seconds 100", "--rates 1000", "--warm-up-days 1"])
def test_another_workload_cannot_be_published(arguments):
    with pytest.raises(SystemExit):
        tradeoff.main(["--case", "whole-site", "--write", *arguments.split()])


def test_point_chart_has_linear_axes_from_0():
    chart = results.render_point_chart("Title", "x", {"A": {"a": (0, 0), "b": (0.5, 200)}})
    assert 'points="56,330 620,50"' in chart
    assert re.findall(r'"middle">([\d.]+)<', chart) == [
        "0",
        "0.05",
        *(f"{n / 20:g}" for n in range(2, 11)),
    ]


def test_each_node_has_its_limit_and_shares_images_with_logged_in_users():
    for node, _ in EXPERT_PAIRS:
        rules = tomllib.loads(node.rules)["site"]
        assert [rule["outdated_max"] for rule in rules["stale"]] == [node.setting]
        assert "/wp-content/uploads/*" in rules["bypass"][0]["unless"]["path"]


def test_visits_last_for_the_whole_run():
    lines = list(Site().plan_visits(5_000))
    assert sum(line[0] not in "VT" for line in lines) >= 5_000 * REQUESTS_PER_VISIT
    options = run.parse(tradeoff.CASES["whole-site"].list_arguments())
    assert options.visits * REQUESTS_PER_VISIT > tradeoff.RATE * (2 * DAY_S + options.seconds)


@pytest.mark.release
@pytest.mark.needs("cc", "taskset", "du", "apt-get", "dpkg-deb")
def test_both_servers_respond_correctly_with_the_expert_s_settings(tmp_path):
    node, nginx = EXPERT_PAIRS[1]
    arguments = f"--case whole-site --servers {node.name} --results {tmp_path}/runs --rounds 1"
    arguments += " --warm-up-days 0.001 --seconds 3 --cache-mib 64 --visits 1000"
    assert tradeoff.main(arguments.split()) == 0
    runs = [json.loads(line) for line in (tmp_path / "runs").read_text().splitlines()]
    assert [each["server"] for each in runs] == [node.name, nginx.name]
    assert runs[1]["speculative_requests"]
