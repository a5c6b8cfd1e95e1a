"""Smoke tests of the cache miss benchmarks and of their result checks."""

from __future__ import annotations

import contextlib
import functools
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from bench.hits.load import Load
from bench.misses import miss_types
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow

needs_load = pytest.mark.needs("wrk", "h2load", "taskset", "nginx")
LOAD = Load(1_000, 1_000_000, 1_200_000, 0, 1, 1)
RIGHT = miss_types.Run("neurocache", "304", LOAD, 30_000, 1_010, 32, 0, 0)
SCENARIOS = {
    "kinds": "--require-all --servers neurocache nginx",
    "peers": "--require-all --servers haproxy varnish trafficserver --columns post",
    "flood": "--scenario flood --nodes 1 --columns page",
    "waiting": "--scenario waiting",
}
OutputReader = Callable[[str], str]


@pytest.fixture(scope="module")
def outputs() -> Iterator[OutputReader]:
    """Yield a reader of each scenario's output. The scenarios mostly wait, so they run
    concurrently.
    """
    with contextlib.ExitStack() as stack:
        benches = {}
        for name, args in SCENARIOS.items():
            command = [sys.executable, "-m", "bench.misses.run", "--tiny", *args.split()]
            bench = subprocess.Popen(
                command,
                cwd=ROOT,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
            )
            benches[name] = stack.enter_context(bench)
            stack.callback(bench.terminate)

        @functools.cache
        def read(name: str) -> str:
            printed, said = benches[name].communicate(timeout=250)
            assert benches[name].returncode == 0, said + printed
            return printed

        yield read


@needs_load
def test_every_miss_scenario_produces_its_kind_of_miss(outputs: OutputReader) -> None:
    for server in ("neurocache", "nginx"):
        assert re.search(rf"^\| {server} \|( [\d.]+ \|){{7}}$", outputs("kinds"), re.MULTILINE)


@needs_load
@pytest.mark.needs("haproxy", "varnishd", "traffic_server")
def test_the_other_servers_take_their_configurations(outputs: OutputReader) -> None:
    for server in ("haproxy", "varnish", "trafficserver"):
        assert f"| {server} |" in outputs("peers")


@needs_load
def test_hits_are_measured_alongside_a_flood(outputs: OutputReader) -> None:
    assert "of `page`: p99 " in outputs("flood")


@needs_load
def test_all_long_polls_and_streams_are_served(outputs: OutputReader) -> None:
    printed = outputs("waiting")
    assert "20 of 20 clients served" in printed
    assert "20 of 20 event streams continued" in printed


@pytest.mark.parametrize(
    "change",
    [
        {"origin_requests": 999},
        {"origin_requests": 2_000},
        {"connections": 500},
        {"unvalidated": 500},
        {"unstored": miss_types.SAMPLE},
        {"load": replace(LOAD, errors=1)},
        {"load": replace(LOAD, bytes=500_000)},
    ],
)
def test_a_run_that_is_not_what_its_column_says_is_marked(change: dict[str, Any]) -> None:
    assert "wrong" not in miss_types.to_markdown([RIGHT])
    assert "| 30.0 (wrong) |" in miss_types.to_markdown([replace(RIGHT, **change)])


@pytest.mark.parametrize(("nginx_us", "is_missed"), [(30_001, False), (30_000, True)])
def test_target_is_less_than_nginx(nginx_us: int, is_missed: bool) -> None:
    runs = [RIGHT, replace(RIGHT, server="nginx", cpu_us=nginx_us)]
    assert bool(miss_types.list_missed_targets(runs)) is is_missed
