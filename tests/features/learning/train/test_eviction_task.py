"""A node gives its sampled requests to the eviction job once, and activates only a winner."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

import pytest

from neuro.features.learning.train.eviction_task import EvictionTask
from tests.features.learning.train.training_fakes import get_option, read_input


class Eviction:
    """The part of `EvictionService` that the task uses."""

    goal = "hits"

    def __init__(self) -> None:
        self.sampled = range(100, 130)
        self.weights: bytes | None = b"old"
        self.is_enabled = True
        self.is_fine_tuned = False
        self.task = EvictionTask(cast("Any", self))

    def read_sample(self) -> tuple[bytes, int]:
        return b"requests", 4_096

    async def activate(self, weights: bytes) -> None:
        self.weights = weights
        self.is_fine_tuned = True


@pytest.mark.parametrize("weights", [b"old", None])
async def test_job_receives_the_sample_and_the_active_weights(
    tmp_path: Path, weights: bytes | None
) -> None:
    eviction = Eviction()
    eviction.weights = weights
    args = await eviction.task.prepare(tmp_path)
    assert list(args[:4]) == ["--goal", "hits", "--capacity", "4096"]
    assert get_option(args, "--active").read_bytes() == (weights or b"")
    assert read_input(args) == b"requests"


@pytest.mark.parametrize(("is_won", "weights"), [(True, b"new"), (False, b"old")])
async def test_only_a_winner_is_activated_and_the_next_job_needs_new_requests(
    tmp_path: Path, is_won: bool, weights: bytes
) -> None:
    eviction = Eviction()
    assert eviction.task.status().collected == 30
    result = {"is_won": is_won, "weights": b"new".hex(), "summary": "a summary"}
    assert await eviction.task.accept(result, tmp_path) == (is_won, "a summary")
    assert eviction.weights == weights
    eviction.sampled = range(100, 137)
    status = eviction.task.status()
    assert (status.collected, status.is_active, status.standby_reason) == (7, is_won, "")


def test_task_stands_by_while_learning_is_off() -> None:
    eviction = Eviction()
    eviction.is_fine_tuned = True
    eviction.is_enabled = False
    status = eviction.task.status()
    assert not status.is_active
    assert status.standby_reason == "`policy.online_learning` is false"
