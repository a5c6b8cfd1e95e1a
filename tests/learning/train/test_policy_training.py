"""`ctl predict policy train` trains on an access log, reports the result, and installs the weights."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest

from neuro.cli import exit_codes
from neuro.cli.main import main
from neuro.learning.ppo.agent import FILE_NAME
from neuro.learning.train.policy.change_inference import infer_changes
from neuro.learning.train.policy.prediction_annotated_trace import Access
from tests.learning.train.sample_log import write_log
from tests.support.node_process import served

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.slow
def test_trained_policy_beats_the_baseline_and_is_installed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    pytest.importorskip("torch", reason="the extra `train` is not installed")
    log = write_log(tmp_path / "access.log", 6_000)
    with served(tmp_path, "--origin", "http://127.0.0.1:9", "--no-cluster") as node:
        command = ["ctl", "predict", "policy", "train", log, "--install", "--nice", "0"]
        command += ["--admin", str(node.admin), "--token-file", str(tmp_path / "data" / "token")]
        assert main(command) == 0
        decisions = node.get_json("/api/v1/policy")[1]["learning"]["decisions"]
    output = capsys.readouterr().out
    rows = {line[:40].strip(): line[40:].split("%") for line in output.splitlines()}
    assert float(rows["PPO, trained on these logs"][0]) > 20 > 5 > float(rows["baseline"][0])
    assert "\ninstalled; " in output
    (duration,) = (each for each in decisions if each["name"] == "duration")
    saved = json.loads((tmp_path / "data" / FILE_NAME).read_text())["decisions"]["duration"]
    assert duration["updates"] == saved["updates"] > 0
    assert duration["policy"] == "baseline"


@pytest.mark.slow
def test_short_log_is_rejected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("torch", reason="the extra `train` is not installed")
    assert (
        main(["ctl", "predict", "policy", "train", write_log(tmp_path / "log", 100), "--nice", "0"])
        == 1
    )
    assert "100 requests in 100 log lines" in capsys.readouterr().err


@pytest.mark.parametrize("option", ["--outdated-max=off", "--outdated-max=5", "--ttl=0s"])
def test_options_that_allow_no_stale_response_are_rejected(option: str) -> None:
    assert main(["ctl", "predict", "policy", "train", "access.log", option]) == exit_codes.USAGE


@pytest.mark.parametrize(
    ("url", "sizes", "changes"),
    [
        ("/page", [100, 0, 101, 101], [1.0]),
        ("/page", [100, 400, 100, 400], []),  # Two content codings.
        ("/a.png", [100, 90, 100], []),  # An aborted download.
        ("/a.png", [100, 90, 90], [0.5]),
    ],
)
def test_changes_are_inferred_from_sizes(url: str, sizes: list[int], changes: list[float]) -> None:
    accesses = [Access(at, "", url, size, url == "/page") for at, size in enumerate(sizes)]
    assert infer_changes(accesses).get(url, []) == changes
