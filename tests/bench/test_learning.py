"""Smoke tests of the PPO and serve-stale benchmarks."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")
pytest.importorskip("gymnasium")

from bench.freshness import __main__ as freshness
from bench.freshness import client_models, live
from bench.learning import classic_control
from neuro.train.policy.annotated_trace import foresee
from neuro.train.policy.synthetic_sites import draw_visits

pytestmark = pytest.mark.slow


def test_known_problems_are_played(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(classic_control, "JUDGED_EPISODES", 1)
    words = ["--only", "CartPole-v1", "--steps", "1024", "--seeds", "1", "--without-peer"]
    assert classic_control.main([*words, "--json", str(tmp_path / "out.json")]) == 0
    (row,) = json.loads((tmp_path / "out.json").read_text())
    assert row["latest"] > 5
    assert not row["is_learned"]
    assert classic_control.main([*words, "--check"]) == 1


def test_budgets_and_advisers_are_compared(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(freshness, "WINDOWS", 4)
    assert freshness.main(["--count", "3"]) == 0
    page = capsys.readouterr().out
    assert "| learned vs. baseline policy |" in page
    assert re.search(r"\| largest fraction of a budget used \| <= 1 \| [0-9.]+ \| met", page)
    assert "learned from\n6 of 6 client types. Stored copies of one compressed page: 1." in page


def test_real_nodes_are_played_a_changing_site(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(live, "HOUR_S", 100)
    monkeypatch.setattr(live, "EDIT_EVERY_S", 40)
    assert live.main(["--pace", "100"]) == 0
    assert capsys.readouterr().out.count("'edits': 2, 'edits not seen': 0") == 2


def test_a_node_that_keeps_visitors_apart_shows_in_the_traffic() -> None:
    kinds = client_models.find_treatments()
    apart = {kind: client_models.Treatment(copy, False) for copy, kind in enumerate(kinds)}
    visits = draw_visits(10_000, 300)
    right, wrong = (foresee(client_models.treat(visits, each))[60] for each in (kinds, apart))
    assert len(right.things) == len({visit.url for visit in visits}) < len(wrong.things)
    assert any(each.offers for each in right.requests)
    assert not any(each.offers for each in wrong.requests)
