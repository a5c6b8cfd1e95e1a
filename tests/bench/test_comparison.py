"""The comparison with other caches: its targets on known results, and short real runs."""

from __future__ import annotations

import asyncio
import json
import lzma
import math
import os
import re
import struct
import subprocess
import sys
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from bench import results
from bench.comparison import measure, origin, report, run
from bench.comparison.servers import CACHES, NeuroCache, NeuroCacheWithFormulas, Nginx
from bench.comparison.site import DAY_S, Site, list_change_rates
from bench.cpu_time import cpu_time_us
from neuro.config.sites.recipes import RECIPES
from tests.bench.sample_run import NGINX

if TYPE_CHECKING:
    from pathlib import Path

BOTH_RATES = (0, 1_000)


def make_pair(name: str, rates: tuple[int, ...] = BOTH_RATES, **changes: Any) -> list[measure.Run]:
    """Return the rounds of a server beside the tuned nginx. `changes` apply to that server."""
    reference = replace(NGINX, pair=f"{name} nginx-tuned", is_reference=True)
    own = replace(reference, server=name, is_reference=False, **changes)
    return [replace(each, rate=rate) for rate in rates for each in (own, reference)] * 4


def make_runs(**changed: dict[str, Any]) -> list[measure.Run]:
    plain = {"requests": 112_000, **changed.get("plain", {})}
    return [
        *make_pair("neurocache", **{"waited_s": 700, **changed.get("ours", {})}),
        *make_pair("neurocache-plain", **plain),
        *make_pair("nginx-tuned", **changed.get("nginx", {})),
    ]


@pytest.mark.parametrize(
    ("changed", "missed"),
    [
        ({"ours": {"waited_s": 1_010}}, "Waiting time per page view (ms) has a ratio of 1.01"),
        ({"ours": {"views": 9_900}}, "Page views per second has a ratio of 0.99"),
        ({"ours": {"cache_bytes": 200 << 20}}, "cache sizes have a ratio of 2.00"),
        ({"ours": {"cpu_us": 100_000_000}}, "shares of the core have a ratio of 1.11"),
        ({"ours": {"cpu_us": 50_000_000}}, "use only 78% of the core"),
        ({"ours": {"seconds": 1}}, "fewer than 4 rounds"),
        ({"plain": {"requests": 110_000}}, "CPU time per request (µs) has a ratio of 0.91"),
        ({"nginx": {"requests": 97_000}}, "CPU time per request (µs) has a ratio of 1.03"),
    ],
)
def test_each_missed_target_is_listed(changed: dict[str, dict[str, Any]], missed: str) -> None:
    assert not list(report.list_missed_targets(make_runs()))
    assert missed in "\n".join(report.list_missed_targets(make_runs(**changed)))


@pytest.mark.parametrize(
    ("change", "missed"),
    [({"memory_bytes": 351 << 20}, "251 MiB beyond"), ({"requests": 99_000}, "ratio of 1.01")],
)
def test_each_missed_aim_is_listed(change: dict[str, Any], missed: str) -> None:
    assert not list(report.list_missed_aims(make_runs()))
    (text,) = report.list_missed_aims(make_runs(ours=change))
    assert missed in text


def test_table_has_the_ratio_of_the_totals_and_the_range_of_the_rounds() -> None:
    runs = make_pair("neurocache", rates=(1_000,), waited_s=700)
    runs[0] = replace(runs[0], waited_s=1_100)
    row = "| Waiting time per page view (ms) | 80 | 100 | 0.80 | 0.70 to 1.10 |"
    assert row in report.render_tables(runs)
    assert report.list_ratios(runs)["Waiting time per page view"] == {
        "NeuroCache": 0.8,
        "nginx, tuned": 1,
    }
    wait, *_ = report.list_comparisons(runs, "1.26")
    assert list(wait.render()[1:]) == [
        "nginx 1.26, tuned",
        "80",
        "100",
        "0.80",
        "0.70 to 1.10",
        "neither",
    ]
    assert wait.title == "Busy site, 1,000 requests/s: wait per page view (ms)"
    row = "| Until minute 6 | 70 / 100 | 1.00 / 1.00 | 0.40 / 0.40 | 200 / 200 |"
    assert row in report.render_tables(runs)


def test_another_purge_rate_cannot_replace_the_results(tmp_path: Path) -> None:
    (file := tmp_path / "runs").write_text("saved")
    arguments = ["--purges-per-s", "5", "--servers", "--results", str(file)]
    assert run.main(arguments) == 0
    assert file.read_text() == "saved"
    with pytest.raises(SystemExit):
        run.parse([*arguments, "--write"])


def test_node_runs_the_recipe_as_it_ships() -> None:
    assert NeuroCache.rules == RECIPES["wordpress"].rules


@pytest.mark.parametrize(
    "arguments",
    [
        "--seconds 719",
        "--seconds 720 --rounds 73",
        "--seconds 720 --rates 500",
        "--servers varnish --rates 400 --seconds 39",
    ],
)
def test_short_runs_cannot_be_published(arguments: str) -> None:
    run.parse(["--write", "--seconds", "720"])
    run.parse(["--write", "--servers", "varnish"])
    run.parse(arguments.split())
    with pytest.raises(SystemExit):
        run.parse([*arguments.split(), "--write"])


@pytest.mark.usefixtures("copied_pages")
def test_run_at_one_rate_keeps_the_results_of_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Nginx, "read_version", lambda: "1.0")
    saturation, summary = results.read_section(run.PAGE, "rate-0"), results.read_summary(run.PAGE)
    run.write_page(make_pair("neurocache", (1_000,), cpu_us=45_000_000))
    assert results.read_section(run.PAGE, "rate-1000").startswith("Measured on 2026-01-01.")
    assert results.read_section(run.PAGE, "rate-0") == saturation
    assert results.read_summary(run.PAGE)[-1] == summary[-1]
    assert "| nginx 1.0, tuned | 450 µs | 900 µs | NeuroCache |" in results.README.read_text()


async def test_origin_reveals_the_version_of_a_minute_ago(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site, timers = Site(), list[tuple[float, Any]]()
    monkeypatch.setattr(origin, "Site", lambda: site)
    server = origin.Origin(file := tmp_path / "versions", 0)
    with monkeypatch.context() as patch:
        patch.setattr(asyncio.get_running_loop(), "call_later", lambda *args: timers.append(args))
        server.serve(f"GET /edit/{site.slugs[1]}/ HTTP/1.1", Mock())
    assert struct.unpack_from("4I", file.read_bytes()) == (0, 0, 1, 0)
    ((delay_s, callback),) = timers
    callback()
    assert (delay_s, struct.unpack_from("4I", file.read_bytes())) == (2, (0, 0, 1, 1))


@pytest.mark.slow
@pytest.mark.parametrize("ttl_s", [0, 20])
def test_origin_states_a_ttl_for_pages_only_if_it_has_one(tmp_path: Path, ttl_s: int) -> None:
    server, site = origin.Origin(tmp_path / "versions", 0, ttl_s), Site()
    page, _ = server._make_response("", f"/{site.slugs[1]}/", 0)
    image, _ = server._make_response("", next(iter(site.list_images(1))), 0)
    assert (b"max-age=20\r" in page, b"ETag" in page) == (bool(ttl_s), bool(ttl_s))
    assert b"max-age=86400\r" in image


def test_two_thirds_of_the_short_visits_have_one_page() -> None:
    site = run._make_site(run.parse(["--short-visits"]))
    visits = "".join(site.plan_visits(3_000)).split("V ")[1:]
    share = sum(visit.count("\nP ") == 1 for visit in visits) / len(visits)
    assert share == pytest.approx(2 / 3, abs=0.03)


def test_wikispeedia_replays_its_games_over_links_in_their_order(tmp_path: Path) -> None:
    data = {"links": [[[1, 900, 2], [2, 5, 2]], [[0, 1, 2]], []], "paths": [[0, 1, 0, 2], [1]]}
    (file := tmp_path / "games.json.xz").write_bytes(lzma.compress(json.dumps(data).encode()))
    site = run._make_site(run.parse(["--wikispeedia", str(file)]))
    pages = [int(line.split()[1]) for line in site.plan_visits(2) if line.startswith("P ")]
    assert pages == [0, 1, 0, 2, 1]
    body = site.make_body(f"/{site.slugs[0]}/").decode()
    assert re.findall(r'<a href="/(.*?)/"', body) == [site.slugs[2], site.slugs[1]]


def test_log_normal_change_rates_have_the_stated_median_and_spread() -> None:
    intervals_s = sorted(1 / rate for rate in list_change_rates(is_log_normal=True))
    median_s, one_sigma_s = intervals_s[50_000], intervals_s[84_134]
    assert median_s == pytest.approx(3 * DAY_S, rel=0.05)
    assert math.log(one_sigma_s / median_s) == pytest.approx(2, rel=0.05)


@pytest.mark.slow
def test_cpu_time_includes_running_and_exited_children() -> None:
    script = "import time\nwhile time.process_time() < 0.2: pass\nprint(flush=True)\ninput()"
    command = ["sh", "-c", '"$0" -c "$1"; echo; read line', sys.executable, script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        assert shell.stdin and shell.stdout
        for _ in ("running", "exited"):
            shell.stdout.readline()
            assert cpu_time_us(shell.pid) >= 180_000
            os.write(shell.stdin.fileno(), b"\n")


def test_round_without_a_page_view_ends_the_run_and_is_not_saved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(run, "run_all", lambda _: iter([NGINX, replace(NGINX, views=0)]))
    monkeypatch.setattr(run, "list_pairs", lambda _: [])
    monkeypatch.setattr("resource.setrlimit", Mock())  # Later tests share this process.
    file = tmp_path / "runs"
    assert run.main(["--results", str(file)]) == 1
    assert len(file.read_text().splitlines()) == 1
    assert "no page view" in capsys.readouterr().err


VIEWS_MIN = 100


class NginxWithoutLogins(Nginx):
    name = "faulty"

    def sites(self) -> str:
        return (
            super().sites().replace('proxy_set_header Connection ""', 'proxy_set_header Cookie ""')
        )


class NginxThatDoesNotStart(Nginx):
    name = "broken"

    def sites(self) -> str:
        return "invalid;"


class NginxWithOldVersions(Nginx):
    name = "outdated"

    def sites(self) -> str:
        return f"proxy_hide_header X-Version; {super().sites()}"


class NodeThatStillRunsPpo(NeuroCacheWithFormulas):
    name = "mislabeled"
    sections = ""


@pytest.mark.release
@pytest.mark.needs("cc", "taskset", "du", "apt-get", "dpkg-deb")
def test_all_servers_respond_correctly_and_faulty_ones_are_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run, "FILL_REQUESTS_PER_MIB", 4)
    monkeypatch.setattr(measure, "pick_page", lambda *_: 0)
    for kind in (
        NginxThatDoesNotStart,
        NginxWithoutLogins,
        NginxWithOldVersions,
        NodeThatStillRunsPpo,
    ):
        monkeypatch.setitem(CACHES, kind.name, kind)
    runs: dict[str, Any] = {}
    measured = set(run.parse([]).servers) - {"broken", "mislabeled"}
    # A busy host needs a longer run, until each server has had enough visits to be judged.
    for seconds in (2, 8, 32):
        file = tmp_path / f"runs-{seconds}"
        arguments = f"--reference nginx --rounds 1 --rates 1000 --seconds {seconds} --visits 1000"
        assert run.main([*arguments.split(), "--results", str(file)]) == 1
        runs = {each["server"]: each for each in map(json.loads, file.read_text().splitlines())}
        if runs.keys() == measured and all(each["views"] >= VIEWS_MIN for each in runs.values()):
            break
    assert runs.keys() == measured
    assert runs["outdated"]["outdated"] > runs["nginx"]["outdated"]
    assert all(each["long_outdated"] <= each["outdated"] for each in runs.values())
    speculating = ("neurocache", "neurocache-hand-rule", "neurocache-formulas", "nginx-tuned")
    for name, each in runs.items():
        assert (each["errors"] > 0) == (name == "faulty"), name
        assert (each["http3_connections"] > 0) == (name != "varnish"), name
        assert (each["speculative_requests"] > 0) == (name in speculating), name
