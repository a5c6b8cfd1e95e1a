"""The node's training task for the refresh policy. Each node trains on its own traffic."""

from __future__ import annotations

import json
import logging
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from neuro.engine.storage.atomic_files import replace_file
from neuro.learning.ppo.actor import Actor
from neuro.learning.train.service import TaskStatus, TrainingResult
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.learning.actions.refresh_policy import RefreshPolicy

_log = logging.getLogger("neuro.learning")

FILE_NAME: Final = "refresh-policy.json"
FILE_BYTES_MAX: Final = 1 << 16
RETURNS_MIN: Final = 1_000
"""New repeat visits (`Recording.returns`) from which a job starts."""


class RefreshTask:
    """Trains the refresh policy, and keeps its actor only while that beats the baseline rule."""

    name = "refresh"
    title = "PPO refresh policy"
    unit = "repeat visits"
    memory_bytes = 512 << 20

    def __init__(self, policy: RefreshPolicy, data_dir: Path) -> None:
        """Create the task, and activate the saved actor if there is a usable one."""
        self._policy = policy
        self._file = data_dir / FILE_NAME
        try:
            with self._file.open("rb") as file:
                policy.actor = Actor(json.loads(file.read(FILE_BYTES_MAX)))
        except FileNotFoundError:
            pass
        except (OSError, ValueError, RecursionError) as error:
            fields = {"file": str(self._file), "reason": str(error)}
            _log.warning("saved policy weights ignored", extra=fields)

    def status(self) -> TaskStatus:
        """Return the amount of new training data, and whether the actor decides."""
        policy = self._policy
        is_active = policy.is_enabled and policy.actor is not None
        reason = "" if policy.is_enabled else "`policy.online_learning` is false"
        return TaskStatus(policy.recording.returns, RETURNS_MIN, is_active, reason)

    async def prepare(self, directory: Path) -> list[str]:
        """Write the recording, and return the job's arguments."""
        policy, file = self._policy, directory / "recording"
        await finish_in_thread(partial(file.write_bytes, policy.recording.encode()))
        return [
            f"--origin-cost={policy.budget.floor}",
            f"--turnover-per-s={policy.turnover_per_s}",
            str(file),
        ]

    async def accept(self, result: dict[str, Any], directory: Path) -> TrainingResult:
        """Activate and save a winner. After a loss, return to the baseline rule."""
        del directory
        if result["is_better"]:
            actor, data = Actor(result["actor"]), json.dumps(result["actor"]).encode()
            await finish_in_thread(partial(replace_file, self._file, data))
            self._policy.actor = actor
        else:
            self._policy.actor = None
            await finish_in_thread(partial(self._file.unlink, missing_ok=True))
        self._policy.recording.returns = 0
        return TrainingResult(result["is_better"], result["summary"])
