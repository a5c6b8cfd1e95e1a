"""`neurocache ctl predict` renders the admin API's statistics as text."""

from __future__ import annotations

from typing import Any

from neuro.cli.ctl.prediction import describe
from neuro.features.learning.actions.admission import Outcomes


def state(**changes: Any) -> Any:
    return {
        "enabled": True,
        "threshold": 3.87,
        "budget": 0.5,
        "refresh": Outcomes().describe(),
        "queue": {"waiting": 0, "running": 0, "origins": []},
        **changes,
    }


def test_a_node_that_does_not_predict_says_how_to_begin() -> None:
    (line,) = describe({"enabled": False})
    assert "prediction.enabled" in line


def test_unused_features_are_omitted() -> None:
    text = "\n".join(describe(state()))
    assert "refresh-ahead" not in text
    assert "origin time for prefetches: 50% left" in text


def test_fetches_accuracy_and_pauses_are_shown() -> None:
    origin = {"url": "http://origin", "window": 1, "paused_for_s": 50}
    accuracy = {"clicks": 9, "recall": 0.7, "rule_recall": 0.4, "model_share": 1.0}
    model = {"name": "pretrained", "error": "it is corrupt"}
    learned = Outcomes(fetched=3, used=2).describe() | accuracy | {"model": model}
    text = "\n".join(
        describe(
            state(
                refresh=Outcomes(fetched=7, confirmed=5, used=6, saved=4).describe(),
                next=learned,
                from_model=Outcomes().describe(),
                cpu={"cores": 0.4, "sampled": 0.5, "sites": [{"site": "a.test", "level": 2}]},
                queue={"waiting": 0, "running": 0, "origins": [origin]},
            )
        )
    )
    assert "fetched: 7 (0 B), 5 of them not modified (304)" in text
    assert "GPT-2 model: pretrained\n  error: it is corrupt\n" in text
    assert "to another: 9\n    with a prediction by GPT-2: 100%\n" in text
    assert "4 predicted pages: 70% (hand rule alone: 40%)" in text
    assert "learning: limit of 0.4 cores\n    overload for a.test: learning from 50%" in text
    assert "http://origin: concurrency limit 1, paused for 50 s" in text
