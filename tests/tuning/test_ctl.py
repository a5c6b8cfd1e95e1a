"""Tests of the output of `neurocache ctl policy` and of its training command."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

import pytest

from neuro.cli import admin_client, exit_codes
from neuro.cli.ctl import tuning_policy as policy
from neuro.cli.ctl.tuning_policy import describe
from neuro.cli.main import main
from neuro.errors import AdminUnreachable
from neuro.tuning.core.controller import PolicySettings, TuningController
from neuro.tuning.core.tuning_policy_interface import BaselinePolicy


def test_output_shows_who_set_each_knob_and_why() -> None:
    policy = TuningController(
        PolicySettings("hits", "high", {"eviction_goal": 40}), 0, [BaselinePolicy()]
    )
    policy.knobs.change({"refresh_threshold": "off"}, [], 60)
    lines = list(describe(policy.describe()))
    assert lines[:2] == ["goal: hits", "origin cost: high (configured 0.5, current 0.5)"]
    assert "  eviction_goal: 40 %, set by operator: set in the configuration" in lines
    assert "  extra_requests: 5 %, set by baseline: policy.origin_cost is high" in lines
    assert "  prefetch_bytes: 1 GiB/min, set by baseline: initial value" in lines
    assert (
        "learned policy rule: waiting for a switchback test, 0 of 50 windows; "
        "same decisions as the baseline so far"
    ) in lines
    told = "1970-01-01T00:01:00Z refresh_threshold: 1 -> off, set by operator: set with"
    assert any(told in line for line in lines)


REPORT = {"learned": 2_800, "judged": 1_200, "gain_before": 0.1, "gain_after": 0.2}


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[bytes | None]:
    """Record admin request bodies: None for a read of the weights, or the uploaded file."""
    found: list[bytes | None] = []

    def fake_request(*_: Any, body: bytes | None, **__: Any) -> dict[str, Any]:
        found.append(body)
        return {"name": "so far"}

    monkeypatch.setattr(admin_client, "request_json", fake_request)
    return found


def train(monkeypatch: pytest.MonkeyPatch, last: dict[str, Any], *words: str) -> tuple[int, str]:
    """Run the command, and return its exit code and the policy that training started from."""
    start = ""

    def run_training(_what: str, given: list[str], *_: Any, **__: Any) -> dict[str, Any]:
        nonlocal start
        if "--start" in given:
            start = Path(given[given.index("--start") + 1]).read_text()
        return last

    monkeypatch.setattr(policy, "run_training", run_training)
    return main(["ctl", "policy", "train", "access.log", *words]), start


def test_a_node_gets_what_is_no_worse(
    monkeypatch: pytest.MonkeyPatch, sent: list[bytes | None], capsys: pytest.CaptureFixture[str]
) -> None:
    for is_kept, said in ((True, "uploaded for testing"), (False, "nothing was changed")):
        last = {"file": "taught", "report": {**REPORT, "is_kept": is_kept}, "status": 0}
        assert train(monkeypatch, last) == (0, '{"name": "so far"}')
        assert sent == [None, *([b"taught"] if is_kept else [])]
        assert said in capsys.readouterr().out
        sent.clear()


def test_what_a_node_does_not_take_is_not_lost(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def fake_request(*_: Any, body: bytes | None, **__: Any) -> dict[str, Any]:
        if body is not None:
            raise AdminUnreachable("it has gone", url="")
        return {}

    monkeypatch.setattr(admin_client, "request_json", fake_request)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    last = {"file": "taught", "report": {**REPORT, "is_kept": True}, "status": 0}
    assert train(monkeypatch, last)[0] == exit_codes.UNREACHABLE
    (file,) = tmp_path.iterdir()
    assert file.read_text() == "taught"
    assert f"saved the weights to `{file}`" in capsys.readouterr().err


def test_a_training_that_dies_changes_nothing(
    monkeypatch: pytest.MonkeyPatch, sent: list[bytes | None], capsys: pytest.CaptureFixture[str]
) -> None:
    assert train(monkeypatch, {"step": "learn", "share": 0.5, "status": -9})[0] == 1
    assert sent == [None]
    assert "training exited with code -9" in capsys.readouterr().err
    missing = {"error": "a package is missing: torch", "code": "missing", "status": 1}
    assert train(monkeypatch, missing)[0] == 1
    assert "docs/guides/prefetch/training-models.md" in capsys.readouterr().err
    assert sent == [None, None]


def test_a_file_is_gone_on_from_and_replaced_without_a_node(
    monkeypatch: pytest.MonkeyPatch, sent: list[bytes | None], tmp_path: Path
) -> None:
    file = tmp_path / "own.json"
    for text, before in (("once", ""), ("twice", "once")):
        last = {"file": text, "report": {**REPORT, "is_kept": True}, "status": 0}
        assert train(monkeypatch, last, "--file", str(file)) == (0, before)
        assert file.read_text() == text
    assert not sent


def test_what_would_fail_after_the_training_fails_before(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(policy, "run_training", lambda *_, **__: pytest.fail("it was trained"))
    file = tmp_path / "missing" / "own.json"
    assert main(["ctl", "policy", "train", "access.log", "--file", str(file)]) == 1
    assert f"cannot access `{file}.new`: No such file" in capsys.readouterr().err
    assert main(["ctl", "policy", "train", "access.log", "--seed", "-1"]) == exit_codes.USAGE


@pytest.mark.parametrize(
    ("code", "said"),
    [("too_little", "pass more access logs"), ("weights_invalid", "that does not exist yet")],
)
def test_a_training_that_cannot_begin_names_the_fix(
    code: str,
    said: str,
    monkeypatch: pytest.MonkeyPatch,
    sent: list[bytes | None],
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert train(monkeypatch, {"error": "no", "code": code, "status": 1})[0] == 1
    assert sent == [None]
    assert said in capsys.readouterr().err
