"""Automatic fine-tuning of the learned eviction policy on a sample of the requests to this node.

Each node trains for itself, because nodes differ in cache size and in the traffic that they get.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from neuro.features.learning.train.service import TaskStatus, TrainingResult
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from neuro.features.learning.eviction.service import EvictionService

REQUESTS_MIN: Final = 60_000
"""The number of newly sampled requests that a node needs to start fine-tuning its eviction
policy.
"""


class EvictionTask:
    """Supplies the data for fine-tuning the eviction policy in a child process, and activates the
    result if it is better. It implements `TrainingTask`.
    """

    name = "eviction"
    title = "Eviction policy fine-tuning"
    unit = "sampled requests to a full cache"
    memory_bytes = 450 << 20

    def __init__(self, eviction: EvictionService) -> None:
        self._eviction = eviction
        self._used_count = 0

    def status(self) -> TaskStatus:
        """Return how many sampled requests are available that no earlier fine-tuning of the
        eviction policy has used, and whether fine-tuned weights are in use.
        """
        eviction = self._eviction
        unused_count = eviction.sampled.stop - self._used_count
        return TaskStatus(
            collected=min(len(eviction.sampled), unused_count),
            required=REQUESTS_MIN,
            is_active=eviction.is_fine_tuned and eviction.is_enabled,
            standby_reason="" if eviction.is_enabled else "`policy.online_learning` is false",
        )

    async def prepare(self, directory: Path) -> Sequence[str]:
        """Write the sampled requests and the current eviction weights to `directory`, and return
        the command-line arguments of the training process.
        """
        requests, capacity_bytes = self._eviction.read_sample()
        weights = self._eviction.weights

        def write() -> None:
            (directory / "requests").write_bytes(requests)
            (directory / "active").write_bytes(weights or b"")

        await finish_in_thread(write)
        return [
            *("--goal", self._eviction.goal, "--capacity", str(capacity_bytes)),
            *("--active", str(directory / "active"), str(directory / "requests")),
        ]

    async def accept(self, result: dict[str, Any], directory: Path) -> TrainingResult:  # noqa: ARG002
        """Activate the fine-tuned eviction weights if they have beaten the current policy in the
        test.
        """
        self._used_count = self._eviction.sampled.stop
        if result["is_won"]:
            await self._eviction.activate(bytes.fromhex(result["weights"]))
        return TrainingResult(result["is_won"], result["summary"])
