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
from neuro.train.policy.prediction_annotated_trace import annotate
from neuro.train.policy.synthetic_sites import draw_visits

pytestmark = pytest.mark.slow


def test_classic_control_benchmark_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(classic_control, "EVALUATION_EPISODES", 1)
    args = ["--only", "CartPole-v1", "--steps", "1024", "--seeds", "1", "--without-peer"]
    assert classic_control.main([*args, "--json", str(tmp_path / "out.json")]) == 0
    (row,) = json.loads((tmp_path / "out.json").read_text())
    assert row["latest"] > 5
    assert not row["is_learned"]
    assert classic_control.main([*args, "--check"]) == 1


def test_budgets_and_learned_policies_are_compared(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(freshness, "WINDOWS", 4)
    assert freshness.main(["--count", "3"]) == 0
    page = capsys.readouterr().out
    assert "| learned vs. baseline policy |" in page
    assert re.search(r"\| largest fraction of a budget used \| <= 1 \| [0-9.]+ \| met", page)
    assert "learned from\n6 of 6 client types. Stored copies of one compressed page: 1." in page


def test_changing_site_is_replayed_against_real_nodes(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(live, "HOUR_S", 100)
    monkeypatch.setattr(live, "EDIT_EVERY_S", 40)
    assert live.main(["--pace", "100"]) == 0
    assert capsys.readouterr().out.count("'edits': 2, 'edits not seen': 0") == 2


def test_per_client_responses_show_in_the_traffic() -> None:
    kinds = client_models.probe_treatments()
    apart = {kind: client_models.Treatment(copy, False) for copy, kind in enumerate(kinds)}
    visits = draw_visits(10_000, 300)
    right, wrong = (annotate(client_models.treat(visits, each))[60] for each in (kinds, apart))
    assert len(right.objects) == len({visit.url for visit in visits}) < len(wrong.objects)
    assert any(each.candidates for each in right.requests)
    assert not any(each.candidates for each in wrong.requests)
