"""The benches of what is no hit: each runs tiny, and their judges find what is wrong."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from bench.macro.load import Load
from bench.misses import kinds, run

needs_load = pytest.mark.needs("wrk", "h2load", "taskset", "nginx")
LOAD = Load(1_000, 1_000_000, 1_200_000, 0, 1, 1)
RIGHT = kinds.Run("neurocache", "304", LOAD, 30_000, 1_010, 32, 0, 0)


@needs_load
@pytest.mark.needs("haproxy", "varnishd", "traffic_server")
def test_every_kind_of_miss_is_what_it_says_at_every_server(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run.main(["--tiny", "--require-all"]) == 0
    rows = [line.split("|")[1:-1] for line in capsys.readouterr().out.splitlines()[2:7]]
    filled = {name.strip(): sum(bool(cell.strip()) for cell in cells) for name, *cells in rows}
    assert filled == {"neurocache": 7, "nginx": 7, "haproxy": 4, "varnish": 5, "trafficserver": 7}


@pytest.mark.parametrize(
    "change",
    [
        {"asked": 999},
        {"asked": 2_000},
        {"connections": 500},
        {"unvalidated": 500},
        {"unstored": kinds.SAMPLE},
        {"load": replace(LOAD, errors=1)},
        {"load": replace(LOAD, bytes=500_000)},
    ],
)
def test_a_run_that_is_not_what_its_column_says_is_marked(change: dict[str, Any]) -> None:
    assert "wrong" not in kinds.to_markdown([RIGHT])
    assert "| 30.0 (wrong) |" in kinds.to_markdown([replace(RIGHT, **change)])


@pytest.mark.parametrize(("nginx_us", "is_missed"), [(30_001, False), (30_000, True)])
def test_the_bar_is_less_than_nginx(nginx_us: int, is_missed: bool) -> None:
    runs = [RIGHT, replace(RIGHT, server="nginx", cpu_us=nginx_us)]
    assert bool(kinds.find_dearer(runs)) is is_missed
