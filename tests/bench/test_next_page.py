"""The inputs and scores of the next-page benchmarks."""

from __future__ import annotations

import json
import lzma
from itertools import pairwise
from typing import TYPE_CHECKING

import pytest

from bench.prediction import links, under_load
from bench.prediction.browser import Counts
from bench.prediction.page_views import PageView, read_page_views

if TYPE_CHECKING:
    from pathlib import Path


def test_only_internal_links_of_browsers_continue_a_session(tmp_path: Path) -> None:
    line = '{} - - [01/May/2016:10:{}:00 +0000] "GET {} HTTP/1.1" 200 1 "http://{}/" "Mozilla"\n'
    rows = [
        ("browser", 10, "/a", "search"),
        ("browser", 10, "/a.css", "site"),
        ("browser", 11, "/a?relatedposts=1", "site"),
        ("script", 11, "/a", "site"),
        ("browser", 12, "/b", "site"),
        ("browser", 13, "/b", "site"),
        ("browser", 14, "/c", "search"),
        ("browser", 59, "/a", "site"),
    ]
    (file := tmp_path / "access.log").write_text("".join(line.format(*row) for row in rows))
    views = [(view.session, view.url) for view in read_page_views(file)]
    assert views == [(0, "/a"), (0, "/b"), (2, "/c"), (3, "/a")]


def test_each_wikispeedia_game_is_a_visit_of_its_own_client(tmp_path: Path) -> None:
    data = {"titles": ["A", "B"], "links": [[[0, 1, 2], [1, 5, 2]], []], "paths": [[0, 1], [1]]}
    (file := tmp_path / "games.json.xz").write_bytes(lzma.compress(json.dumps(data).encode()))
    known, views = links.load_games(file)
    assert known == {b"http://site/wiki/A": [b"http://site/wiki/B"], b"http://site/wiki/B": []}
    assert [view.url for view in views] == ["/wiki/A", "/wiki/B", "/wiki/B"]
    assert views[0].client == views[1].client != views[2].client
    assert " 1 clicks" in links.measure(known, views)[-1]


def test_long_visit_is_split_without_losing_a_click() -> None:
    paths = [f"/{number}" for number in range(25)]
    visits = under_load.split_visits([PageView(0, "client", 0, path) for path in paths])
    assert [len(visit) for visit in visits] == [11, 11, 5]
    assert [click for visit in visits for click in pairwise(visit)] == list(pairwise(paths))


@pytest.mark.parametrize(
    ("scenario", "immediate_clicks", "is_saturated", "missed"),
    [
        ("busy", 50, False, []),
        ("busy", 100, True, ["Busy site: the engine is saturated; lower --rate."]),
        ("neighbor", 98, False, []),
        (
            "neighbor",
            96,
            False,
            ["Busy neighbor: 96% as many clicks are prefetched as on an idle node."],
        ),
    ],
)
def test_each_missed_target_of_the_replay_is_listed(
    scenario: str, immediate_clicks: int, is_saturated: bool, missed: list[str]
) -> None:
    good = under_load.Result(
        Counts(clicks=200, immediate_clicks=100), status={"cpu": {"is_saturated": False}}
    )
    counts = Counts(clicks=200, immediate_clicks=immediate_clicks)
    results = dict.fromkeys(under_load.SCENARIOS, good)
    results[scenario] = under_load.Result(counts, status={"cpu": {"is_saturated": is_saturated}})
    assert list(under_load.list_missed_targets(results)) == missed


@pytest.mark.release
@pytest.mark.needs("cc", "taskset")
def test_replay_counts_prefetched_clicks_with_and_without_load(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(under_load, "LOAD_VISITS", 1_000)
    line = '{} - - [01/May/2016:10:{}:00 +0000] "GET {} HTTP/1.1" 200 1 "http://site/" "Mozilla"\n'
    requests = list(enumerate(["/a", "/a.css", "/b"], start=10))
    lines = [line.format(client, *request) for client in range(20) for request in requests]
    (file := tmp_path / "access.log").write_text("".join(lines))
    # A slow start counts as high load, at which a node reuses its first, empty rules for a minute.
    for seconds in ("10", "150"):
        arguments = ["--log", str(file), "--seconds", seconds, "--scenarios", "idle", "busy"]
        assert under_load.main(arguments) == 0
        table = capsys.readouterr().out
        assert "| Clicks | 20 | 20 |" in table
        if "| Prefetched at once (% of all clicks) | 0.0 |" not in table:
            return
    pytest.fail("no click on the idle node was prefetched at once")
