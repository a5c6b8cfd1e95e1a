"""Which write requests invalidate a site, and the file that remembers it."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path

import pytest

from neuro.engine.http.headers import Headers
from neuro.engine.write_requests import WriteRequest
from neuro.features.learning.checks.change_risk import ChangeCounts
from neuro.features.learning.checks.saved_plans import FILE_NAME, SavedPlan, load_plans, save_plans
from neuro.features.learning.checks.site_plan import Page
from neuro.features.learning.checks.write_history import Reaction, WriteHistory, is_from_edit_page

SAVE = WriteRequest(
    b"POST", b"/admin/post/1", 302, b"/admin/", 1, is_edit_path=True, is_announced=False
)
OTHER = replace(SAVE, target=b"/cart/add", is_edit_path=False)


def count_invalidations(history: WriteHistory, request: WriteRequest, interval_s: float) -> int:
    reactions = [history.record_request(request, 1_000 + n * interval_s) for n in range(1_000)]
    return reactions.count(Reaction.INVALIDATE)


@pytest.mark.parametrize(
    ("write", "interval_s", "count"),
    [
        pytest.param(OTHER, 0.1, 0, id="cart"),
        pytest.param(replace(SAVE, target=b"/index.php", status=200), 0.1, 0, id="front page"),
        pytest.param(SAVE, 0.1, 10, id="flood"),
        pytest.param(SAVE, 60, 15, id="autosave"),
        pytest.param(replace(SAVE, location=b"/wp-login.php?to=a"), 60, 0, id="not logged in"),
    ],
)
def test_requests_without_an_effect_stop_counting(
    write: WriteRequest, interval_s: float, count: int
) -> None:
    history = WriteHistory()
    assert count_invalidations(history, write, interval_s) == count
    editor = replace(SAVE, header_names=2)
    assert history.record_request(editor, 1_000 + 1_000 * interval_s) == Reaction.INVALIDATE


@pytest.mark.parametrize(
    ("page", "target", "accept", "is_edit"),
    [
        (b"/admin/edit.php?a=/b", b"/admin/ajax.php?c=/d", b"*/*", True),
        (b"/admin/edit.php", b"/admin/ajax.php", b"application/json, */*", False),
        (b"/admin/edit.php", b"/cart/add", b"*/*", False),
        (b"/admin/help.php", b"/admin/ajax.php", b"*/*", False),
        (b"/edit.php", b"/cart.php", b"*/*", False),
    ],
)
def test_edit_page_may_save_through_a_shared_script(
    page: bytes, target: bytes, accept: bytes, is_edit: bool
) -> None:
    headers = Headers([(b"Referer", b"https://site.test" + page), (b"Accept", accept)])
    assert is_from_edit_page(target, headers, ["*/edit.php"]) == is_edit


def test_invented_urls_neither_count_nor_displace_an_editor() -> None:
    history = WriteHistory()
    history.record_request(SAVE, 0)
    history.record_change(1)
    forged = [replace(SAVE, target=b"/admin/%d.php" % number) for number in range(1_000)]
    assert [history.record_request(each, 2) for each in forged].count(Reaction.INVALIDATE) < 20
    assert history.record_request(replace(SAVE, status=201), 2) == Reaction.INVALIDATE
    assert history.record_request(forged[0], 2) == Reaction.CHECK_ALL, "it must clear no page"
    assert history.record_request(SAVE, 2) == Reaction.INVALIDATE


@pytest.mark.parametrize("interval_s", [21, 60])
def test_slow_requests_of_a_proven_kind_stop_counting_too(interval_s: float) -> None:
    history = WriteHistory()
    history.record_request(SAVE, 1)
    history.record_change(2)
    assert 15 < count_invalidations(history, SAVE, interval_s) < 100


def test_unknown_path_is_trusted_after_a_change_and_a_restart(tmp_path: Path) -> None:
    history, restored = WriteHistory(), WriteHistory()
    assert history.record_request(OTHER, 100) == Reaction.CHECK_ALL
    history.record_change(101)
    save_plans(tmp_path, {"site": SavedPlan(1.0, 1.0, b"", history.export(), {})})
    restored.restore(load_plans(tmp_path)["site"].writes)
    assert count_invalidations(restored, OTHER, 60) == 3


def test_saved_pages_have_no_urls_and_a_damaged_file_is_ignored(tmp_path: Path) -> None:
    plan, counts = SavedPlan(1.0, 1.0, b"", [(1, True, 2)], {}), ChangeCounts(1, 2, 3, 4)
    plan.add_page(Page(b"http://a.test/page", ChangeCounts(), counts, demand=5))
    save_plans(tmp_path, {"site": plan})
    assert load_plans(tmp_path)["site"].pop_page(b"http://a.test/page") == (5, counts)
    content, rng = (tmp_path / FILE_NAME).read_bytes(), random.Random(1)
    assert b"page" not in content
    for at in [*range(len(content))] * 5:
        (tmp_path / FILE_NAME).write_bytes(content[:at] + rng.randbytes(1) + content[at + 1 :])
        for loaded in load_plans(tmp_path).values():
            WriteHistory().restore(loaded.writes)
            assert loaded.pop_page(b"http://a.test/page")[0] >= 0
