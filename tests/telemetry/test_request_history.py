"""The request history of one node: sampling, percentiles, limits and disk failures."""

from __future__ import annotations

import contextlib
import http.client
import json
import math
import sqlite3
import subprocess
import time
from collections import Counter
from typing import TYPE_CHECKING, Any

import pytest

from neuro.config.data_files import STATISTICS
from neuro.edge.origins.url_origin_stats import OriginCosts
from neuro.telemetry.request_history_store import HistoryStore, Sample, Selection
from neuro.util.clock import SystemClock
from tests.support.node_process import DEADLINE_S, request, running_origin, served, wait_until
from tests.support.revisions import HOST, site_table

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.node_process import ServedNode

EXACT_BURST = 1_000  # exact_burst in zig/src/shared/request_history.zig
ERROR = Sample(1_000, "5xx", 1, "", "192.0.2.1", "a" * 200, "GET", "a/", 500, "miss", "status", "")


def summarize(node: ServedNode, kind: str) -> Any:
    return node.get_private_json(f"/api/v1/requests?kind={kind}")


def read_total(node: ServedNode) -> tuple[int, Any]:
    found = node.get_private_json("/api/v1/analytics")
    return found["total"]["requests"], found["gaps"]


def count(store: HistoryStore, kind: Any) -> Any:
    return store.query(Selection(kind, 0, 1 << 32))["total"][0][1]


@pytest.mark.slow
def test_rare_error_survives_sampling_and_percentiles_match_the_log(tmp_path: Path) -> None:
    options = ["--no-cluster", "--access-log", "--set", "log.access_format=json"]
    options += ["--set", "log.access_clients=network"]
    with running_origin() as origin, served(tmp_path, "--origin", origin.url, *options) as node:
        target = "/caf%C3%A9?token=secret"
        origin.responses[b"/caf%C3%A9"] = lambda each: each.respond(b"", status=b"500 Error")
        with contextlib.closing(http.client.HTTPConnection(*node.edge, DEADLINE_S)) as connection:
            for _ in range(2_000):
                connection.request("GET", "/page")
                connection.getresponse().read()
        assert request(node.edge, "GET", target, client="127.0.9.66")[0] == 500
        wait_until(lambda: node.output_file.read_text().count("}\n") == 2_001, "the access log")

        assert request(node.admin, "GET", "/api/v1/requests")[0] == 403
        errors = summarize(node, "5xx")
        assert errors["clients"] == [{"value": "127.0.9.0", "requests": 1}]
        assert errors["urls"][0]["value"] == f"http://{node.edge}/caf%C3%A9?"
        assert summarize(node, "all")["requests"] == pytest.approx(2_001, rel=0.25)
        lines = [line for line in node.output_file.read_text().splitlines() if line[:1] == "{"]
        exact = sorted(json.loads(line)["duration_s"] for line in lines)
        for span in ("5m", "day", "year"):
            latency = node.get_private_json(f"/api/v1/latency?span={span}")
            for percent in (50, 99):
                expected = exact[math.ceil(len(exact) * percent / 100) - 1]
                assert latency[f"p{percent}_s"] == pytest.approx(expected, rel=0.07)
    file = tmp_path / "data" / STATISTICS.pattern
    assert b"secret" not in file.read_bytes() and b"127.0.9.66" not in file.read_bytes()
    assert file.stat().st_mode & 0o777 == 0o600
    with contextlib.closing(sqlite3.connect(file)) as database:
        assert database.execute("SELECT count(*) FROM requests").fetchone()[0] < EXACT_BURST + 200


@pytest.mark.slow
def test_quiet_site_has_exact_lists_and_totals_without_own_responses(tmp_path: Path) -> None:
    views = {"/": 120, "/a": 60, "/b": 30, "/c": 1}
    prefetch = {"Sec-Purpose": "prefetch", "Sec-Speculation-Tags": '"neurocache"'}
    own = [
        ("/.well-known/neurocache/next/%2F", {"User-Agent": "Mozilla/5.0"}, 200),
        ("/.well-known/neurocache/next/%2Fdenied", {}, 200),
        ("/uncached", prefetch, 300),
        ("/denied", prefetch, 300),
        ("/.well-known/neurocache-ready", {}, 200),
    ]
    with running_origin() as origin:
        rules = 'predictive_delivery = true\naccess = [{path = ["*denied"], allow = ["::2"]}]\n'
        (tmp_path / "neurocache.toml").write_text(site_table(origin, rules))
        with served(tmp_path, "--no-cluster") as node:
            for path, headers, status in own:
                assert request(node.edge, "GET", path, None, headers | {"Host": HOST})[0] == status
            for path in Counter(views).elements():
                request(node.edge, "GET", path, headers={"Host": HOST})
            total = sum(views.values())
            wait_until(lambda: "/c" in str(summarize(node, "all")["urls"]), "the last request")
            assert summarize(node, "all")["urls"] == [
                {"value": f"http://{HOST}{path}", "requests": views[path]} for path in views
            ]
            wait_until(lambda: read_total(node)[0] >= total, "all responses")
            assert read_total(node) == (total, [])
            assert sum(node.get_json("/api/v1/status")[1]["cache"]["outcomes"].values()) == total


@pytest.mark.slow
def test_prefetches_count_only_if_they_fail_but_their_client_is_listed(tmp_path: Path) -> None:
    prefetch = {"Sec-Purpose": "prefetch"}
    options = ("--no-cluster", "--access-log")
    with running_origin() as origin, served(tmp_path, "--origin", origin.url, *options) as node:
        origin.responses[b"/broken"] = lambda each: each.respond(b"", status=b"500 Error")
        views = 1
        while "; hit; ttl" not in request(node.edge, "GET", "/page")[1]["cache-status"]:
            views += 1
            assert views < 50
        assert "; hit" in request(node.edge, "GET", "/page", headers=prefetch)[1]["cache-status"]
        request(node.edge, "GET", "/uncached", headers=prefetch)
        assert request(node.edge, "GET", "/broken", headers=prefetch)[0] == 500
        request(node.edge, "POST", "/form", b"", prefetch)  # No browser prefetches with POST.
        wait_until(lambda: node.output_file.read_text().count(" HTTP/1.1") == views + 4, "the log")
        assert node.output_file.read_text().count(" HIT browser-prefetch ") == 1
        assert read_total(node) == (views + 2, [])
        assert (
            b'neurocache_responses_total{status_class="5xx"} 1'
            in request(node.admin, "GET", "/metrics")[2]
        )
        listed = {row["value"]: row["requests"] for row in summarize(node, "all")["urls"]}
        counts = {"page": views + 1, "uncached": 1, "broken": 1, "form": 1}
        assert listed == {f"http://{node.edge}/{name}": count for name, count in counts.items()}


def test_few_samples_are_reported_as_a_minimum(tmp_path: Path) -> None:
    now_s = int(time.time())
    rare = ERROR._replace(time_s=now_s, kind="misses", weight=500)
    frequent = rare._replace(client="192.0.2.2", weight=20, reason="private")
    with served(tmp_path, "--no-cluster") as node:
        with contextlib.closing(HistoryStore(tmp_path, 1 << 20, 3_600)) as store:
            store.add(now_s, [rare, rare, *[frequent] * 10], {})
        store.file.rename(tmp_path / "data" / STATISTICS.pattern)
        found = summarize(node, "misses")
        for rows in (found["clients"], found["misses"]):
            assert [(row["requests"], "is_minimum" in row) for row in rows] == [
                (200, False),
                (2, True),
            ]
        assert found["requests"] == 1_200
        assert summarize(node, f"all&client={rare.client}")["requests"] == 2


def test_origin_costs_omit_urls_with_few_samples() -> None:
    costs = OriginCosts(SystemClock())
    for name, weight in ((b"exact", 1), (b"rare", 500), *[(b"frequent", 20)] * 10):
        costs.record(b"http://a/" + name, 1, is_cacheable=True, count=weight)
    assert [row["requests"] for row in costs.describe(5)] == [200, 1]


@pytest.mark.slow
def test_size_limit_evicts_frequent_requests_and_age_limit_evicts_all(tmp_path: Path) -> None:
    with contextlib.closing(HistoryStore(tmp_path, 256 << 10, 3_600)) as store:
        store.add(1_000, [ERROR], {})
        for time_s in range(1_060, 2_200, 60):
            durations = {("site", duration_us): 1 for duration_us in range(500)}
            store.add(time_s, [ERROR._replace(time_s=time_s, kind="other")] * 200, durations)
            assert store.file.stat().st_size <= 256 << 10
        assert count(store, "5xx") == 1
        assert count(store, "all") > 200
        store.add(6_000, [], {})
        assert count(store, "all") == 0
        assert ERROR.client.encode() not in store.file.read_bytes()


def test_corrupt_file_is_replaced(tmp_path: Path) -> None:
    with contextlib.closing(HistoryStore(tmp_path, 1 << 20, 3_600)) as store:
        store.file.write_bytes(b"x" * 8_192)
        with pytest.raises(sqlite3.DatabaseError):
            store.add(1_000, [ERROR], {})
        store.add(1_000, [ERROR], {})
        assert count(store, "5xx") == 1


@pytest.mark.parametrize(("old", "new"), [(b"TABLE totals", b"T\xc1BLE totals"), (b"_3 ", b"_9 ")])
def test_file_with_a_damaged_schema_is_replaced(tmp_path: Path, old: bytes, new: bytes) -> None:
    with contextlib.closing(HistoryStore(tmp_path, 1 << 20, 3_600)) as store:
        store.add(1_000, [ERROR], {})
        store.file.write_bytes(store.file.read_bytes().replace(old, new))
        with pytest.raises(sqlite3.DatabaseError, match="damaged"):
            store.add(1_000, [ERROR], {})
        store.add(1_000, [ERROR], {})
        assert count(store, "5xx") == 1


@pytest.mark.root
@pytest.mark.slow
def test_full_disk_pauses_the_history_and_fails_no_request(tmp_path: Path) -> None:
    data = tmp_path / "data"
    data.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=128m,mode=700", "tmpfs", str(data)]
    if subprocess.run(mount, check=False).returncode:
        pytest.skip("cannot mount a file system")
    with contextlib.ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", "--lazy", str(data)], check=True)
        origin = stack.enter_context(running_origin())
        options = ("--origin", origin.url, "--no-cluster", "--cache-size", "16MiB")
        node = stack.enter_context(served(tmp_path, *options))
        node.get("/before")
        assert summarize(node, "all")["requests"] == 1
        with pytest.raises(OSError, match="No space"):
            (data / "filler").write_bytes(bytes(128 << 20))
        for path in ("/before", "/during", "/during"):
            assert node.get(path)[0] == 200
            summary = summarize(node, "all")
            assert summary["requests"] == 1 and "disk is full" in summary["gaps"][0]["error"]
        wait_until(lambda: read_total(node) == (4, []), "the counts in memory")
        assert "history is paused" in str(node.get_json("/api/v1/status")[1]["alerts"])
        (data / "filler").unlink()
        node.get("/after")
        summary = summarize(node, "all")
        assert (summary["requests"], summary["gaps"]) == (2, [])
        wait_until(lambda: read_total(node) == (5, []), "the counts in the file")


@pytest.mark.slow
def test_disabling_the_history_deletes_the_samples_and_keeps_counting(tmp_path: Path) -> None:
    with running_origin() as origin:
        for total, setting in enumerate(("log.history=true", "log.history=false"), 1):
            with served(tmp_path, "--origin", origin.url, "--no-cluster", "--set", setting) as node:
                node.get("/private-path")
                wait_until(lambda: read_total(node) == (total, []), "the total")  # noqa: B023
                stored = (tmp_path / "data" / STATISTICS.pattern).read_bytes()
                assert (b"/private-path" in stored) == (total == 1)


@pytest.mark.slow
def test_disabled_history_that_cannot_be_deleted_raises_an_alert(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir(mode=0o700)
    (tmp_path / "data" / STATISTICS.pattern).mkdir()
    with served(tmp_path, "--no-cluster", "--set", "log.history=false") as node:
        wait_until(
            lambda: "cannot delete" in str(node.get_json("/api/v1/status")[1]["alerts"]), "an alert"
        )
