"""Online PPO training in a running node: starts one child process per update and saves the weights.

No process runs between updates. A failed update loses only the experience that it was given.
neuro.tuning.core.ppo_exploration collects the experience, and neuro.train.online computes the
update.
"""

from __future__ import annotations

import asyncio
import json
import logging
import subprocess
import sys
from dataclasses import replace
from functools import partial
from random import random
from typing import TYPE_CHECKING, Any, Final

from neuro.storage.atomic_files import replace_file
from neuro.tasks import finish_in_thread
from neuro.tuning.core.ppo_exploration import UPDATE_STEPS, Exploration
from neuro.tuning.core.ppo_network_inference import (
    FILE_BYTES_MAX,
    SHIPPED,
    WeightsInvalid,
    path_of,
    read_weights,
    write_weights,
)

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from neuro.tuning.core.ppo_exploration import Step

_log = logging.getLogger("neuro.tuning.core")

NAME: Final = "learned"
"""Of the adviser, and of its file in the data directory."""
UPDATE_S_MAX: Final = 600.0
"""It needs less than a second of a core, and waits for whoever else wants that."""
COMMAND: Final = (
    (sys.executable, "train-job", "online")
    if getattr(sys, "frozen", False)
    else (sys.executable, "-P", "-m", "neuro.cli.main", "train-job", "online")
)
_REASON_BYTES_MAX: Final = 300


class OnlineLearning:
    """One node's."""

    def __init__(self, data_dir: Path, command: Sequence[str] = COMMAND) -> None:
        self.practice: Exploration | None = None
        """None: it is off."""
        self.command = command
        self._file = data_dir / f"{NAME}.json"
        self._task: asyncio.Task[None] | None = None
        self._failures = 0
        self._is_failing = False

    def switch(self, *, is_on: bool) -> None:
        """On, it goes on from what was learned before."""
        self.practice = (self.practice or self._load()) if is_on else None

    def poll(self) -> None:
        """Begins an update, if there are steps enough and none is under way."""
        is_free = self._task is None or self._task.done()
        if is_free and self.practice is not None and (steps := self.practice.take_steps()):
            self._task = asyncio.create_task(self._update(self.practice, steps), name="learning")

    async def stop(self) -> None:
        """Ends an update that is under way; idempotent."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    def describe(self) -> dict[str, Any]:
        """Plain JSON."""
        practice = self.practice
        return {
            "is_on": practice is not None,
            "updates": practice.updates if practice else 0,
            "steps": len(practice.steps) if practice else 0,
            "steps_needed": UPDATE_STEPS,
            "failures": self._failures,
            "is_failing": self._is_failing,
        }

    # ------------------------------------------------------------- helpers

    def _load(self) -> Exploration | None:
        for path in (self._file, path_of(SHIPPED[0])):
            try:
                with path.open("rb") as file:
                    data = file.read(FILE_BYTES_MAX + 1)
                learned = replace(read_weights(data), name=NAME)
                return Exploration(learned, random, int(json.loads(data)["made"].get("updates", 0)))
            except FileNotFoundError:
                continue
            except (WeightsInvalid, OSError, AttributeError, KeyError, TypeError, ValueError) as e:
                facts = {"file": str(path), "reason": str(e)}
                _log.warning("policy weights unusable for online learning", extra=facts)
        return None

    async def _update(self, practice: Exploration, steps: list[Step]) -> None:
        old = practice.learned
        request = {
            "adviser": write_weights(NAME, old.means, old.deviations, old.layers, {}),
            "steps": steps,
            "made": {"by": "the node", "updates": practice.updates + 1},
        }
        try:
            data = await self._run_child(json.dumps(request).encode())
            learned = read_weights(data)
            await finish_in_thread(partial(replace_file, self._file, data))
        except (WeightsInvalid, OSError) as error:
            self._failures, self._is_failing = self._failures + 1, True
            facts = {"reason": str(error)}
            _log.warning("policy update failed", extra=facts)
            return
        self._is_failing = False
        practice.take_update(learned)
        _log.info("policy updated", extra={"updates": practice.updates})

    async def _run_child(self, request: bytes) -> bytes:
        """Raises OSError where it has no answer."""
        child = _start(self.command)
        talk = asyncio.get_running_loop().run_in_executor(None, child.communicate, request)
        try:
            in_time, _ = await asyncio.wait([talk], timeout=UPDATE_S_MAX)
        finally:
            child.kill()
            response, complaint = await talk
        if not in_time:
            raise TimeoutError(f"the training process did not finish within {UPDATE_S_MAX:g} s")
        if child.returncode:
            said = complaint[-_REASON_BYTES_MAX:].decode(errors="replace").strip()
            raise ChildProcessError(
                f"the training process exited with code {child.returncode}: {said}"
            )
        return response


def _start(command: Sequence[str]) -> subprocess.Popen[bytes]:
    """Not by the event loop, which would fork: that copies the page tables of the whole node."""
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe)  # noqa: S603
