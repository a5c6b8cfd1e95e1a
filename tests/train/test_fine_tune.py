"""Tests of fine-tuning the learned policy on a site's log, within a bound on its drift."""

from __future__ import annotations

import json
import subprocess
import sys
from argparse import Namespace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")

import numpy as np
import torch

from neuro.prefetch.predictors.access_log_parser import AccessRecord
from neuro.train.policy import fine_tune, job, log_dataset
from neuro.train.policy.synthetic_sites import draw_visits
from neuro.train.policy.weights_io import read_network, write_network
from neuro.train.ppo.fine_tune import continue_training, find_distance
from neuro.train.ppo.hyperparameters import PpoSettings
from neuro.tuning.core.ppo_network_inference import WeightsInvalid, path_of, read_weights
from neuro.tuning.core.tuning_policy_interface import INPUT_COUNT
from tests.tuning.test_learned_policy import make_file

if TYPE_CHECKING:
    from pathlib import Path

FEW = PpoSettings(steps=512, horizon=16, epochs=4, minibatch_size=32, learning_rate=1e-2)


class FixedRewardEnvironment:
    """Environment that rewards one action regardless of the observation."""

    def reset(self, *, seed: int | None = None) -> tuple[Any, dict[str, Any]]:
        self._random = np.random.default_rng(seed)
        return self._look(), {}

    def step(self, action: Any) -> tuple[Any, float, bool, bool, dict[str, Any]]:
        return self._look(), float(action[0] == 0), False, False, {}

    def _look(self) -> Any:
        return self._random.normal(size=INPUT_COUNT).astype(np.float32)


def run_job(*words: str | Path) -> tuple[int, list[dict[str, Any]]]:
    command = [sys.executable, "-m", "neuro.train.policy.job", *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    return done.returncode, [json.loads(line) for line in done.stdout.splitlines()]


def write_log(file: Path, count: int) -> None:
    lines = []
    for visit in draw_visits(3, count):
        moment = datetime.fromtimestamp(1_700_000_000 + visit.at_s, UTC)
        lines.append(
            f"visitor{visit.client} - - [{moment:%d/%b/%Y:%H:%M:%S +0000}] "
            f'"GET {visit.url} HTTP/1.1" 200 {visit.size_bytes}\n'
        )
    file.write_text("".join(lines))


def test_a_file_read_and_written_again_gives_the_same_advice() -> None:
    learned = read_weights(path_of("ppo").read_bytes())
    copy = read_weights(write_network(read_network(learned), {}).encode())
    generator = np.random.default_rng(1)
    means, deviations = np.array(learned.means), np.array(learned.deviations)
    for _ in range(100):
        seen = (means + deviations * generator.normal(size=INPUT_COUNT)).tolist()
        np.testing.assert_allclose(copy.score(seen), learned.score(seen), atol=1e-2)


def test_policy_without_hidden_layers_cannot_be_fine_tuned() -> None:
    with pytest.raises(WeightsInvalid, match="no hidden layers"):
        read_network(read_weights(make_file()))


def test_a_policy_goes_no_further_than_it_may() -> None:
    torch.set_num_threads(1)
    learned = read_weights(path_of("ppo").read_bytes())
    rows = torch.randn(500, INPUT_COUNT, generator=torch.Generator().manual_seed(1))
    gone = {}
    for distance_max in (0.01, 100.0):
        first, policy = read_network(learned), read_network(learned)
        environments = [FixedRewardEnvironment() for _ in range(4)]
        told = continue_training(policy, environments, settings=FEW, distance_max=distance_max)
        assert told <= distance_max
        gone[distance_max] = find_distance(first, policy, first.normalise(rows))
    assert gone[0.01] < 0.02, "on other observations than those that it was stopped by"
    assert gone[100.0] > 0.1, "else nothing had to be stopped"


def test_at_first_only_the_value_function_learns() -> None:
    """An untrained value function misjudges a good policy and would degrade it."""
    policy = read_network(read_weights(path_of("ppo").read_bytes()))
    before = [value.clone() for value in policy.actor.parameters()]
    shares: list[float] = []

    def look(share: float) -> None:
        pairs = zip(before, policy.actor.parameters(), strict=True)
        if all(torch.allclose(one, other, atol=1e-4) for one, other in pairs):
            shares.append(share)

    continue_training(
        policy, [FixedRewardEnvironment()], settings=FEW, distance_max=100.0, on_progress=look
    )
    assert shares
    assert max(shares) == pytest.approx(0.3, abs=0.05)


@pytest.mark.slow
def test_log_produces_an_evaluated_policy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(fine_tune, "SCENARIO_COUNT", 3)
    monkeypatch.setattr(fine_tune, "KEPT_SCENARIO_COUNT", 3)
    log, start = tmp_path / "access.log", path_of("ppo")
    write_log(log, 4_200)
    options = Namespace(logs=[log], start=start, steps=32, seed=0)
    done = job.run(options)
    told = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert {each["step"] for each in told} == {"read", "learn"}
    report = done["report"]
    assert (report["learned"], report["judged"]) == (2_940, 1_260)
    assert report["is_kept"] == (report["gain_after"] >= report["gain_before"])
    taught = read_weights(done["file"].encode())
    assert taught.means == read_weights(start.read_bytes()).means
    assert taught == read_weights(job.run(options)["file"].encode()), "the same seed"


def test_what_cannot_be_learned_from_says_why(tmp_path: Path) -> None:
    log, start = tmp_path / "access.log", tmp_path / "weights.json"
    write_log(log, 50)
    with log.open("ab") as file:
        file.write(b"\x1f\x8b no log \x00\n" * 5)
    start.write_bytes(path_of("ppo").read_bytes()[:1_000])
    for words, code, said in (
        ((log,), "too_little", "50 requests in 55 log lines (5 unparsable)"),
        ((tmp_path / "none",), "file", "No such file or directory"),
        (("--start", start, log), "weights_invalid", "invalid policy weights file"),
    ):
        exit_code, told = run_job(*words)
        assert (exit_code, told[-1]["code"]) == (1, code)
        assert said in told[-1]["error"]


def test_only_cacheable_requests_are_used() -> None:
    def make(at_s: float, method: str = "GET", status: int = 200, size: int = 9) -> AccessRecord:
        return AccessRecord("a", at_s, method, "a.test", "/x", status, size, "", "")

    reader = log_dataset.VisitReader()
    reader.take([make(3, status=304, size=0), make(1), make(2, "POST"), make(2, status=404)])
    found = reader.finish()
    assert [(visit.at_s, visit.size_bytes) for visit in found] == [(1, 9), (3, 9)]
    assert found[0].client != "a"
