"""The summary of the live replay against full caches."""

from __future__ import annotations

import pytest

from bench.eviction import live
from bench.eviction.live import Result


def make_results(own_s: float, peer_s: float) -> dict[str, Result]:
    peer = Result(peer_s, 1, 1)
    return {"NeuroCache": Result(own_s, 1, 1), "nginx": peer, "Varnish": peer}


RUNS = [
    {"large": make_results(5_000, 10_000), "small": make_results(11, 10)},
    {"large": make_results(7_000, 10_000), "small": make_results(11, 10)},
]


def test_each_log_has_the_same_weight_and_the_range_is_that_of_the_runs() -> None:
    wait, *_ = live.list_comparisons(RUNS, {"nginx": "1.26", "Varnish": "7.7"})
    assert list(wait.render()[1:]) == [
        "nginx 1.26",
        "85",
        "100",
        "0.85",
        "0.80 to 0.90",
        "NeuroCache",
    ]


def test_table_has_the_mean_and_the_range_for_each_log() -> None:
    assert "| large | NeuroCache | 6,000 | 5,000 to 7,000 |" in live.format_table(RUNS)


@pytest.mark.parametrize("selection", ["--logs scarab", "--mebibytes 96", "--requests 10"])
def test_a_selection_cannot_be_published(selection: str) -> None:
    arguments = ["--traces", ".", "--write"]
    live.parse(arguments)
    with pytest.raises(SystemExit):
        live.parse([*arguments, *selection.split()])
