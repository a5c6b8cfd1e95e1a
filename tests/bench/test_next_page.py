"""The inputs and scores of the next-page benchmarks."""

from __future__ import annotations

import json
import lzma
from typing import TYPE_CHECKING

from bench.prediction import links
from bench.prediction.page_views import read_page_views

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
