"""The eviction job trains on older requests, and wins only by a significant gain on newer ones."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")

import numpy as np

from neuro import native
from neuro.features.learning.eviction import traces, training
from neuro.features.learning.train import eviction_job
from neuro.features.learning.train.eviction_job import BLOCKS, GAIN_MIN, REQUESTS_MIN

pytestmark = pytest.mark.usefixtures("job_environment")

BLOCK_REQUESTS = 1_000
SMALLEST_GAIN = round(GAIN_MIN * BLOCK_REQUESTS)
"""Additional hits per block that a winner needs against a policy without hits."""


@pytest.mark.parametrize(
    ("own", "rival", "is_won"),
    [
        pytest.param([SMALLEST_GAIN + 1] * BLOCKS, [0] * BLOCKS, True, id="better"),
        pytest.param([SMALLEST_GAIN - 1] * BLOCKS, [0] * BLOCKS, False, id="too small a gain"),
        pytest.param([900] + [0] * (BLOCKS - 1), [0] * BLOCKS, False, id="not significant"),
        pytest.param([100] * BLOCKS, [200] * BLOCKS, False, id="better only than the formula"),
    ],
)
def test_actor_wins_only_by_a_significant_and_sufficient_gain_on_held_out_requests(
    monkeypatch: pytest.MonkeyPatch, own: list[int], rival: list[int], is_won: bool
) -> None:
    """The lists have the hits in each block. The new actor also hits all its training requests."""
    hit_counts = {b"own": [BLOCK_REQUESTS, *own], b"rival": [0, *rival], None: [0] * (1 + BLOCKS)}

    def simulate(_: traces.Scenario, weights: bytes | None) -> np.ndarray:
        return np.concatenate([np.arange(BLOCK_REQUESTS) < count for count in hit_counts[weights]])

    monkeypatch.setattr(traces, "simulate", simulate)
    scenario = traces.Scenario(np.zeros((1 + BLOCKS) * BLOCK_REQUESTS, traces.REQUEST), 1, "hits")
    assert eviction_job.evaluate(scenario, BLOCK_REQUESTS, b"own", b"rival")["is_won"] is is_won


class Job:
    """Runs the job with replacements for training and evaluation, which keep their inputs."""

    def __init__(self, directory: Path, output: pytest.CaptureFixture[str]) -> None:
        self._directory = directory
        self._output = output

    def run(self, request_count: int, active: bytes) -> Any:
        requests = np.zeros(request_count, traces.REQUEST)
        requests["hash"] = np.arange(request_count)
        requests.tofile(self._directory / "requests")
        (self._directory / "active").write_bytes(active)
        files = [str(self._directory / name) for name in ("active", "requests")]
        eviction_job.main(["--goal", "bytes", "--capacity", "1000", "--active", *files])
        return json.loads(self._output.readouterr().out)

    def train_actor(
        self, draw: Callable[[Any], traces.Scenario], *_: object, weights: bytes, **__: object
    ) -> bytes:
        self.trained_on = draw(np.random.default_rng(0))
        self.initial_weights = weights
        return b"own"

    def evaluate(self, scenario: traces.Scenario, first: int, *policies: object) -> dict[str, Any]:
        self.tested_on = scenario._replace(requests=scenario.requests[first:])
        self.compared = policies
        return {"is_won": True}


@pytest.fixture
def job(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Job:
    job = Job(tmp_path, capsys)
    monkeypatch.setattr(training, "train_actor", job.train_actor)
    monkeypatch.setattr(eviction_job, "evaluate", job.evaluate)
    return job


def test_requests_are_split_by_time_into_training_and_test(job: Job) -> None:
    assert job.run(REQUESTS_MIN, b"active") == {"weights": b"own".hex(), "is_won": True}
    trained, tested = job.trained_on.requests["hash"], job.tested_on.requests["hash"]
    np.testing.assert_array_equal(np.concatenate([trained, tested]), np.arange(REQUESTS_MIN))
    assert len(tested) == pytest.approx(eviction_job.HELD_OUT_SHARE * REQUESTS_MIN, abs=1)
    assert (job.trained_on.goal, *job.tested_on[1:]) == ("bytes", 1_000, "bytes")
    assert (job.initial_weights, job.compared) == (b"active", (b"own", b"active"))


def test_without_active_weights_the_pretrained_ones_are_tuned_against_the_formula(job: Job) -> None:
    job.run(REQUESTS_MIN, b"")
    assert job.initial_weights == native.pretrained_eviction_weights()
    assert job.compared == (b"own", None)


def test_too_few_requests_produce_no_weights(job: Job) -> None:
    assert job.run(REQUESTS_MIN - 1, b"")["code"] == "too_little"
