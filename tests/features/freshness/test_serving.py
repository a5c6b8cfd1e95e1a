"""A node's cutoffs survive its restart, and the one for files has a rate limit."""

from __future__ import annotations

from math import inf
from time import monotonic
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from neuro.engine.checked_pages import CheckedList, to_ms
from neuro.features.freshness.messages import FoundChange
from neuro.features.freshness.rules.cutoffs import Cutoffs
from neuro.features.freshness.watching import serving
from neuro.features.freshness.watching.histories import Histories, SiteHistory
from neuro.features.freshness.watching.serving import (
    REVALIDATIONS_BURST,
    REVALIDATIONS_PER_S,
    Lists,
)
from neuro.util import stored_format
from neuro.util.clock import SystemClock

if TYPE_CHECKING:
    from pathlib import Path

CHANGE = FoundChange(1_800_000_000.5, "page", b"http://site.test/private/", 3)


def open_histories(directory: Path | None) -> Histories:
    return Histories(directory, SystemClock(), has_restored_cache=True)


async def test_history_survives_a_restart_even_if_it_predates_the_boot(tmp_path: Path) -> None:
    cutoffs = Cutoffs(pages_s=monotonic() - 5, files_s=-86_400)
    async with open_histories(tmp_path) as histories:
        histories.merge("site", SiteHistory(cutoffs, b"http://site.test", (CHANGE,)))
    loaded = open_histories(tmp_path).get("site")
    assert (loaded.base, loaded.changes) == (b"http://site.test", (CHANGE,))
    assert loaded.cutoffs == pytest.approx(cutoffs, abs=60)
    assert to_ms(loaded.cutoffs.files_s) > to_ms(-inf)


async def test_erased_url_leaves_the_file(tmp_path: Path) -> None:
    async with open_histories(tmp_path) as histories:
        histories.merge("site", SiteHistory(changes=(CHANGE,)))
        await histories.forget((b"http://site.test/private",))
        assert b"private" not in (tmp_path / "site-changes").read_bytes()


@pytest.mark.parametrize("fate", ["stop", "crash", "missing", "truncated", "full disk"])
async def test_cutoffs_advance_unless_the_file_is_complete(
    tmp_path: Path, fate: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "site-changes"
    async with Histories(tmp_path, SystemClock(), has_restored_cache=False):
        pass
    if fate == "full disk":
        monkeypatch.setattr(stored_format, "replace_file", Mock(side_effect=OSError("no space")))
    async with open_histories(tmp_path):
        running = file.read_bytes() if fate == "crash" else b""
    if fate == "missing":
        file.unlink()
    elif fate in ("crash", "truncated"):
        file.write_bytes(running or file.read_bytes()[:-3])
    started_s = monotonic()
    histories = open_histories(tmp_path)
    histories.retain_sites({"checked", "plain"}, ["checked"])
    cutoffs = histories.get("checked").cutoffs
    assert (min(cutoffs.pages_s, cutoffs.files_s) >= started_s) == (fate != "stop")
    assert histories.get("plain") == SiteHistory()


def test_history_of_a_node_that_was_down_moves_nothing_back() -> None:
    histories = open_histories(None)
    histories.merge("site", SiteHistory(Cutoffs(20, 20), changes=(CHANGE,)))
    histories.merge("site", SiteHistory(Cutoffs(10, 30), changes=(CHANGE._replace(page_count=1),)))
    assert histories.get("site") == SiteHistory(Cutoffs(20, 30), changes=(CHANGE,))


def test_cutoff_for_files_waits_while_too_many_have_been_revalidated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now_s = 1_000.0
    monkeypatch.setattr(serving, "monotonic", lambda: now_s)
    sent: list[CheckedList] = []
    engine: Any = SimpleNamespace(set_list=lambda _id, checked, *_: sent.append(checked))
    sites: Any = SimpleNamespace(find_id=lambda _: 1)
    histories = open_histories(None)
    lists = Lists(engine, lambda: sites, histories)

    def advance(cutoff_s: float) -> tuple[int, int]:
        histories.merge("site", SiteHistory(Cutoffs(cutoff_s, cutoff_s)))
        lists.update("site")
        return sent[-1].pages_cutoff_ms, sent[-1].files_cutoff_ms

    assert advance(1) == (to_ms(1), to_ms(1))
    lists.record_revalidations("site", REVALIDATIONS_BURST, age_s=now_s)
    lists.record_revalidations("site", REVALIDATIONS_BURST, age_s=0)
    assert advance(2) == (to_ms(2), to_ms(2))
    lists.record_revalidations("site", 100 * REVALIDATIONS_PER_S, age_s=now_s)
    assert advance(3) == (to_ms(3), to_ms(2))
    assert lists.find_files_delay_s("site") == 100
    now_s += 100
    assert advance(3) == (to_ms(3), to_ms(3))


def test_list_for_other_rules_discards_the_previous_list() -> None:
    """The cutoffs of its pages would otherwise hide each later cutoff of the site."""
    sent: list[CheckedList] = []
    engine: Any = SimpleNamespace(set_list=lambda _id, checked, *_: sent.append(checked))
    sites: Any = SimpleNamespace(find_id=lambda _: 1)
    site: Any = SimpleNamespace(
        rules=SimpleNamespace(title="site"), stale_rules=SimpleNamespace(digest=1)
    )
    histories: Any = SimpleNamespace(get=lambda _: SiteHistory())
    lists = Lists(engine, lambda: sites, histories)
    for digest in (1, 2):
        lists.apply(site, CheckedList(pages=b"page", rules_digest=digest), to_ms(monotonic()))
    assert [each.pages for each in sent] == [b"page", b""]
