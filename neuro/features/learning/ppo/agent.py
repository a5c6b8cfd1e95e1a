"""Holds the policies that a node learns online with PPO, and saves them in the data directory.

There is one *learner* per kind of decision, such as whether to refresh an object before it expires.
Their file holds weights and scores, but no URLs or samples. If it is missing or unusable, the
policies start untrained.
"""

from __future__ import annotations

import asyncio
import json
import logging
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from neuro.config.data_files import POLICY
from neuro.engine.cpu_budget import CpuBudget, Level
from neuro.features.learning.ppo.learner import Learner
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from neuro.features.learning.ppo.learner import Decision, LearnerStatus, Mode, Score
    from neuro.features.learning.status.policy import (
        DecisionSavings,
        LearnedDecision,
        Learning,
        PolicyScore,
    )

_log = logging.getLogger("neuro.learning")

SAVE_INTERVAL_S: Final = 60.0


def encode_weights(states: dict[str, Any]) -> bytes:
    """Return the content of the file in which a node saves its learned policies.

    `states` has the result of `Learner.export` for each decision, by the decision's name.
    """
    return json.dumps({"format": POLICY.tag, "decisions": states}).encode()


def decode_weights(data: bytes) -> dict[str, Any]:
    """Parse the file of a node's learned policies, and return each one's state by decision name.

    Raises:
        ValueError: `data` is not such a file.
    """
    document = json.loads(data)
    is_known = isinstance(document, dict) and document.get("format") == POLICY.tag
    states = document.get("decisions") if is_known else None
    if not isinstance(states, dict):
        raise ValueError(f"expected a JSON object in the format `{POLICY.tag}`")
    return states


class OnlineAgent(Service):
    """Holds the caching policies that a node learns online, one per kind of decision, and saves
    their weights regularly. Without a data directory, nothing is saved.
    """

    def __init__(self, data_dir: Path | None, cpu: CpuBudget | None = None) -> None:
        self._cpu = cpu or CpuBudget()
        self._file = None if data_dir is None else POLICY.locate(data_dir)
        self._learners: dict[str, Learner] = {}
        self._mode: Mode = "auto"
        saved = None if self._file is None else POLICY.load(self._file, decode_weights)
        self._saved = saved or {}
        self._save_lock = asyncio.Lock()

    def learner(self, decision: Decision) -> Learner:
        """Return the learned policy for a kind of decision, such as whether to serve an object
        stale.

        The first call creates it, with the saved weights if there are any.
        """
        if decision.name not in self._learners:
            self._learners[decision.name] = self._create_learner(decision)
        return self._learners[decision.name]

    def set_learning(self, *, is_on: bool) -> None:
        """Turn the online training of all caching policies on or off. While it is off, the
        hand-written policies decide.
        """
        self._mode = "auto" if is_on else "baseline"
        for learner in self._learners.values():
            learner.mode = self._mode

    def status(self) -> list[LearnerStatus]:
        """Return how each learned policy scores against its hand-written baseline, in the order in
        which the policies were created.
        """
        return [learner.status() for learner in self._learners.values()]

    def describe(self) -> Learning:
        """Return how each learned policy scores against its hand-written baseline, and the waiting
        time that it has saved, as JSON data.
        """
        decisions = [_describe_learner(status) for status in self.status()]
        return {
            "is_on": self._mode == "auto",
            "decisions": decisions,
            "savings": [_describe_savings(learner) for learner in self._learners.values()],
        }

    async def _lifespan(self) -> AsyncIterator[None]:
        """Save the weights of the learned policies once a minute, and at shutdown."""
        async with run_tasks(self._run):
            yield
        await self.save()

    async def save(self) -> None:
        """Write the weights of the learned policies to disk if they have changed. A failure is
        logged, not raised.
        """
        async with self._save_lock:
            trained = (each for each in self._learners.values() if each.network.updates)
            states = self._saved | {each.decision.name: each.export() for each in trained}
            if self._file is None or states == self._saved:
                return
            if await finish_in_thread(partial(POLICY.save, self._file, encode_weights(states))):
                self._saved = states

    def _create_learner(self, decision: Decision) -> Learner:
        learner = Learner(
            decision,
            mode=self._mode,
            has_spare_cpu=lambda: self._cpu.get_load().level < Level.OVERLOAD,
        )
        if decision.name in self._saved:
            try:
                learner.restore(self._saved[decision.name])
            except ValueError as error:
                fields = {"file": str(self._file), "reason": f"{decision.name}: {error}"}
                _log.warning("saved policy weights ignored", extra=fields)
        return learner

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(SAVE_INTERVAL_S)
            await self.save()


def _describe_learner(status: LearnerStatus) -> LearnedDecision:
    return {
        "name": status.name,
        "policy": status.policy,
        "samples": status.samples,
        "learned_samples": status.learned_samples,
        "updates": status.updates,
        "recent_gain": status.recent_gain,
        "baseline": _describe_score(status.baseline),
        "learned": _describe_score(status.learned),
        "chosen": _describe_score(status.chosen),
        "curve": [
            {"samples": point.samples, "baseline": point.baseline, "learned": point.learned}
            for point in status.curve
        ],
    }


def _describe_savings(learner: Learner) -> DecisionSavings:
    status = learner.status()
    return {
        "name": status.name,
        "title": learner.decision.title,
        "baseline": learner.decision.baseline,
        "decisions": status.samples,
        "saved_s": 0.0 if learner.unused_reason else round(status.saved_s, 3),
        "is_active": status.policy == "learned" and not learner.unused_reason,
        "note": learner.unused_reason or ("" if status.updates else "not trained yet"),
    }


def _describe_score(score: Score) -> PolicyScore:
    return {"successes": score.successes, "failures": score.failures, "reward": score.reward}
