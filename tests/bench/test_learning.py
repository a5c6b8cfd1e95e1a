"""The bench of PPO runs, tiny."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")
pytest.importorskip("gymnasium")

from bench.learning import classic, run, visitors
from neuro.train.policy.sites import draw_visits
from neuro.train.policy.traffic import foresee


def test_known_problems_are_played(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(classic, "JUDGED_EPISODES", 1)
    words = ["--only", "CartPole-v1", "--steps", "1024", "--seeds", "1", "--without-peer"]
    assert classic.main([*words, "--json", str(tmp_path / "out.json")]) == 0
    (row,) = json.loads((tmp_path / "out.json").read_text())
    assert row["latest"] > 5
    assert not row["is_learned"]
    assert classic.main([*words, "--judge"]) == 1


def test_advisers_are_compared(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(run, "WINDOWS", 8)
    monkeypatch.setattr(run, "FIXED", run.FIXED[::16])
    assert run.main(["--count", "1", "--json", str(tmp_path / "out.json")]) == 0
    rows = json.loads((tmp_path / "out.json").read_text())
    assert [row["kind"] for row in rows] == ["steady", "changing", "slow"]
    for row in rows:
        assert row["saved"]["worst advice"] <= row["saved"]["rule"] < 100
    page = capsys.readouterr().out
    assert "| rule - fixed |" in page
    assert "learned from: 6 of 6. Copies that it\nkept of a compressed page: 1." in page


def test_a_node_that_keeps_visitors_apart_shows_in_the_traffic() -> None:
    kinds = visitors.find_treatments()
    apart = {kind: visitors.Treatment(copy, False) for copy, kind in enumerate(kinds)}
    visits = draw_visits(10_000, 300)
    right, wrong = (foresee(visitors.treat(visits, each))[60] for each in (kinds, apart))
    assert len(right.sizes) == len({visit.url for visit in visits}) < len(wrong.sizes)
    assert len(right.offered) > len(wrong.offered) == 0
