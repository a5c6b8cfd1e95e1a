"""Tests of per-site totals against plain sums, and of real nodes against their access logs."""

from __future__ import annotations

import json
import random
import signal
import struct
from collections import Counter
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest

from neuro.cli.main import main
from neuro.edge.sites.site_table import EAGER_SITES_MAX
from neuro.telemetry import request_history_store
from neuro.telemetry.request_history_store import (
    DAY_S,
    HOUR_S,
    SPANS,
    HistoryStore,
    Selection,
    list_period_starts,
)
from neuro.telemetry.schemas.counters import ORIGINS_MAX
from neuro.telemetry.site_metrics import SITES_MAX, SiteCounts, SiteStats
from tests.support.node_process import request, wait_until
from tests.support.revisions import (
    get_page,
    push_config,
    revision_cluster,
    site_table,
    spawn_with_settings,
    start_with_revision,
    wait_for_revision,
)
from tests.telemetry.samples import make_metrics, upstream_stats

if TYPE_CHECKING:
    from pathlib import Path

START_S = 1_800_000_000


def read_sums(store: HistoryStore, span: str, now_s: int, table: str) -> Counter[Any]:
    since_s = list_period_starts(span, now_s)[0]
    tables, error = store.query_totals(Selection("totals", since_s, now_s + 1, span=span))
    assert error is None
    return sum((Counter({row[0]: row[1]}) for row in tables[table]), Counter())


@pytest.mark.slow
def test_every_span_has_the_plain_sums_whether_or_not_they_are_written(tmp_path: Path) -> None:
    chance, now_s = random.Random(1), START_S
    added: list[tuple[int, str, int]] = []
    with closing(HistoryStore(tmp_path, 1 << 20, None)) as store:
        for turn in range(300):
            now_s += chance.choice((0, 60, 60, 60, 600, HOUR_S, HOUR_S, 5 * HOUR_S, 19 * DAY_S))
            site, count = chance.choice(("", "a", "b")), chance.randrange(1, 99)
            added.append((now_s, site, count))
            store.count(now_s, {site: (count,) * 16}, {"prefetches": count})
            if chance.random() < 0.3:
                store.add(now_s, (), {})
            for span in SPANS if turn % 20 == 19 else ():
                starts = list_period_starts(span, now_s)
                periods, sites = Counter[int](), Counter[str]()
                for time_s, site, count in added:
                    if time_s >= starts[0]:
                        periods[max(each for each in starts if each <= time_s)] += count
                        sites[site] += count
                assert read_sums(store, span, now_s, "periods") == periods
                assert read_sums(store, span, now_s, "sites") == sites
                assert read_sums(store, span, now_s, "savings") == {"prefetches": sites.total()}
        assert now_s > START_S + 400 * DAY_S
        store.add(now_s, (), {})
        for span, count in SPANS.items():
            tables, _ = store.query_totals(Selection("totals", 0, now_s + 1, span=span))
            assert len(tables["periods"]) == count + 1


def test_a_clock_that_was_far_ahead_or_behind_moves_no_other_count(tmp_path: Path) -> None:
    with closing(HistoryStore(tmp_path, 1 << 20, None)) as store:
        for days, count in ((0, 1), (800, 10), (0, 2), (-800, 100)):
            store.count(START_S + days * DAY_S, {"a": (count,) * 16}, {})
            store.add(START_S + days * DAY_S, (), {})
        sums = [read_sums(store, span, START_S + 3 * HOUR_S, "sites").total() for span in SPANS]
        assert sums == [0, 3, 3, 3]


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["SITES_MAX", "UNSAVED_ROWS_MAX", "file"])
def test_sites_that_do_not_fit_count_as_others_and_the_busiest_stay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    if limit != "file":
        monkeypatch.setattr(request_history_store, limit, 100)
    bytes_max = 64 << 10 if limit == "file" else 1 << 20
    with closing(HistoryStore(tmp_path, bytes_max, None)) as store:
        store.count(START_S, {f"s{n}": (n,) * 16 for n in range(1_000)}, {})
        store.add(START_S, (), {})
        assert store.file.stat().st_size <= bytes_max
        for span in SPANS:
            found = read_sums(store, span, START_S, "sites")
            assert found.total() == sum(range(1_000))
            assert found["s999"] == 999 < found[""]


def test_metrics_do_not_grow_with_sites_and_origins_and_lose_nothing() -> None:
    rows = {f"s{row}" if row else "": row for row in range(1_000)}
    counts = SiteCounts(rows, dict.fromkeys(rows, ""), struct.pack("=20Q", *[1] * 20) * 1_000)
    metrics = make_metrics(
        origins={
            f"http://o{n}": upstream_stats(requests=2, queued_requests=3) for n in range(1_000)
        },
        extra=[(SiteStats, counts.stats())],
    )
    found = {each.name: [one.value for one in each.samples] for each in metrics.collect()}
    assert found["neurocache_site_requests"] == [1] * SITES_MAX + [1_000 - SITES_MAX]
    assert found["neurocache_origin_requests"] == [2] * ORIGINS_MAX + [2 * (1_000 - ORIGINS_MAX)]
    assert found["neurocache_origin_queued_requests"] == [3] * ORIGINS_MAX + [
        3 * (1_000 - ORIGINS_MAX)
    ]
    assert len(metrics.render()) < 600_000


@pytest.mark.slow
def test_ctl_top_shows_the_sums_of_a_node(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with revision_cluster(tmp_path, 1) as group:
        start_with_revision(group, site_table(group.origin))
        for path in ("/a", "/a", "/wrong"):
            get_page(group, 1, path)

        def read_total() -> tuple[int, int, int]:
            command = [
                "ctl",
                "site",
                "top",
                "--all",
                "-o",
                "json",
                "--timeout=60s",
                "--admin",
                str(group.nodes[1].admin),
            ]
            assert main(command) == 0
            total = json.loads(capsys.readouterr().out)["total"]
            return total["requests"], total["hits"], total["status_4xx"]

        wait_until(lambda: read_total() == (3, 1, 1), "the sums")


def compare(row: dict[str, Any], mine: list[dict[str, Any]]) -> None:
    assert mine
    assert (row["requests"], row["bytes"], row["hits"], row["status_4xx"]) == (
        len(mine),
        sum(line["bytes"] for line in mine),
        sum(line["cache"] in ("HIT", "PREFETCHED") for line in mine),
        sum(line["status"] == 404 for line in mine),
    )


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_each_node_has_the_sums_of_all_access_logs(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with revision_cluster(tmp_path, 3) as group:
        hosts = [f"s{n}.test" for n in range(EAGER_SITES_MAX + 2)]  # The last ones share a block.
        sites = [site_table(group.origin, host=host) for host in (*hosts, "*.wild.test")]
        for node in (1, 2, 3):
            own = "".join(sites) if node == 1 else ""
            log = '[log]\naccess = true\naccess_format = "json"\naccess_file = "access.log"\n'
            spawn_with_settings(group, node, own + log)
        for running in group.nodes.values():
            running.wait_until_ready()
        wait_for_revision(group, 1)
        chance = random.Random(1)
        requested_hosts = (hosts[0], *hosts[-2:], "a.wild.test", "absent.test")
        for turn in range(120):
            path = chance.choice(("/a", "/bb", "/wrong"))
            headers = {"Host": chance.choice(requested_hosts)}
            request(group.nodes[1 + turn % 2].edge, "GET", path, headers=headers)
            if turn == 60:  # sites keep their counts where they change their places
                assert push_config(group, 1, "".join(reversed(sites)), "--canary", "0s") == 0

        def read_log(node: int) -> list[dict[str, Any]]:
            lines = (tmp_path / str(node) / "access.log").read_text().split("\n")[:-1]
            return [json.loads(line) | {"node": node} for line in lines]

        wait_until(lambda: len(read_log(1) + read_log(2)) == 120, "the logs")
        lines = read_log(1) + read_log(2)

        def show(*words: str) -> Any:
            capsys.readouterr()
            options = ["--all", "--admin", str(group.nodes[1].admin), *words]
            assert main(["ctl", "site", "top", *options]) == 0
            return capsys.readouterr().out

        group.nodes[2].replace_worker()  # Only its last write saves the current minute.
        wait_until(lambda: show().startswith("all\t120\t"), "the counts of the new worker")
        for span in ("hour", "day", "month", "year"):
            found = json.loads(show("--span", span, "-o", "json"))
            compare(found["total"], lines)
            by_name = {row["name"]: row for row in found["sites"]}
            for host, name in zip(
                requested_hosts, (*requested_hosts[:3], "*.wild.test", ""), strict=True
            ):
                compare(by_name[name], [line for line in lines if line["host"] == host])
        *busy, idle = json.loads(show("--site", hosts[-1], "-o", "json"))["nodes"]
        assert (idle["node"], idle["requests"]) == (3, 0)
        unknown = ["--admin", str(group.nodes[1].admin), "--site", "a.wild.test"]
        assert main(["ctl", "site", "top", "--all", *unknown]) == 2
        assert "site `a.wild.test` does not exist" in capsys.readouterr().err
        for row in busy:
            compare(row, [x for x in lines if (x["host"], x["node"]) == (hosts[-1], row["node"])])
        count = sum(line["host"] == hosts[0] for line in read_log(1))
        assert (
            b'site_requests_total{site="s0.test"} %d.0' % count
            in group.nodes[1].get("/metrics", admin=True)[2]
        )

        group.nodes[2].signal(signal.SIGTERM)
        assert group.nodes[2].wait() == 0
        found = json.loads(show("-o", "json"))
        compare(found["total"], read_log(1))
        assert [row["node"] for row in found["nodes"] + found["gaps"]] == [1, 3, 2]
        assert main(["ctl", "site", "top", "--all", "--admin", str(group.nodes[1].admin)]) == 0
        assert "the totals of node 2 are missing" in capsys.readouterr().err
