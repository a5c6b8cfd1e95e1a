"""Automatic training: runs a node's training jobs when they have enough data.

One job runs at a time, in a child process, so that the node never imports torch and a failure
affects no request. The process has the lowest CPU priority, is the first victim of the OOM killer,
and exits with the node. A job that fails or does not beat the baseline is repeated with exponential
backoff, which is saved across restarts.
"""

from __future__ import annotations

import asyncio
import json
import logging
import shutil
from dataclasses import asdict, dataclass
from functools import partial
from typing import IO, TYPE_CHECKING, Any, Final, Literal, NamedTuple, Protocol

from neuro.config.cache_sizing import read_available_memory_bytes
from neuro.config.data_files import TRAINING
from neuro.errors import NeuroCacheError
from neuro.features.learning.train.job_process import NICE_MAX, JobProcess
from neuro.util.scaled_clock import to_real_s
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import finish_in_thread, sleep_until_tick
from neuro.util.units import format_size_rounded

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence
    from pathlib import Path

    from neuro.features.learning.status.prediction import Training, TrainingState
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.learning")

DIRECTORY_NAME: Final = "training"
"""The subdirectory of the data directory that holds the input and output files of the running
training job.
"""
POLL_S: Final = 2.0
START_DELAY_S: Final = 60.0
"""How long after its start a node waits before the first training job, so that training does not
compete with filling the cache.
"""
DEADLINE_S: Final = 3_600.0
"""A training job is killed after this time. It needs minutes of CPU time at most, but runs at the
lowest priority, and so gets little of it on a busy host.
"""
RETRAIN_S: Final = 3_600
"""The least time from a training job that has produced a better model to the next job for that
model.
"""
BACKOFF_S: Final = (60, 300, 1_200, 3_600, 4 * 3_600, 12 * 3_600)
"""The delay before a model is trained again, after 1, 2, 3 or more consecutive training jobs that
have failed or produced no better model.
"""
_DETAIL_CHARS_MAX: Final = 400

_Result = Literal["", "better", "not_better", "failed", "unavailable"]


class TaskStatus(NamedTuple):
    """How much training data has been collected for a model, whether this node may train it, and
    whether a fine-tuned version is in use.
    """

    collected: int
    required: int
    """The amount of training data, in the same unit as `collected`, from which a training job may
    start.
    """
    is_active: bool
    standby_reason: str = ""
    """Why this node must not train the model, for example because another node does. It is empty if
    the node may train.
    """
    standby_state: TrainingState = "standby"
    """The training state to display while this node must not train the model, such as the state of
    the node that does.
    """
    load_error: str = ""
    """Why this node cannot run the model that has been activated."""


class TrainingResult(NamedTuple):
    """Whether a trained model beat the baseline on held-out data."""

    is_better: bool
    summary: str
    """One line with the test results of the trained model. It is public, so it must not contain
    URLs.
    """


class TrainingTask(Protocol):
    """The interface of a model that the node trains automatically: it supplies the data for a
    training process, and activates the result.

    Its methods run on the event loop. An exception in them makes the training job fail.
    """

    name: str
    """The subcommand of `neurocache train-job` that trains this model."""
    title: str
    unit: str
    """The unit in which the amount of training data is displayed, in the plural, such as "page
    views".
    """
    memory_bytes: int
    """The memory that the training process needs. It is not started while the host has less
    available.
    """

    def status(self) -> TaskStatus:
        """Return how much training data there is, and whether this node may train the model. This
        is called often, and must be fast.
        """
        ...

    async def prepare(self, directory: Path) -> Sequence[str]:
        """Write the training data to an empty directory, and return the command-line arguments of
        the training process.
        """
        ...

    async def accept(self, result: dict[str, Any], directory: Path) -> TrainingResult:
        """Process the result of a training process, and activate the new model if it is better than
        the current one. `directory`, which has the process's files, is deleted afterward.
        """
        ...


@dataclass(frozen=True, slots=True)
class _LastJob:
    result: _Result = ""
    detail: str = ""
    ended_s: int = 0
    setbacks: int = 0
    """The number of consecutive training jobs that have failed or produced no better model. It
    determines the backoff before the next one.
    """

    def compute_wait_s(self, now_s: int) -> int:
        """Return the time until the model may be trained again, which grows with each unsuccessful
        job.

        If the system clock is set back, the result is still at most the full delay.
        """
        if self.setbacks:
            step = min(self.setbacks, len(BACKOFF_S)) - 1
            delay_s = BACKOFF_S[step]
        else:
            delay_s = RETRAIN_S
        return max(0, int(to_real_s(delay_s)) - abs(now_s - self.ended_s))


class TrainingService(Service):
    """Trains a node's models automatically, one at a time and in a child process, whenever one has
    enough new data.
    """

    def __init__(
        self,
        data_dir: Path,
        clock: Clock,
        *,
        is_enabled: bool = True,
        missing: str | None = None,
    ) -> None:
        """Create the scheduler of training jobs.

        Args:
            missing: Why this installation cannot train, for example because it lacks PyTorch, or
                None if it can.
        """
        self._missing = missing
        self._file = TRAINING.locate(data_dir)
        self._directory = data_dir.absolute() / DIRECTORY_NAME
        self._clock = clock
        self._is_enabled = is_enabled
        self._tasks: list[TrainingTask] = []
        self._last = TRAINING.load(self._file, _decode_jobs) or {}
        self._shortages: dict[str, str] = {}
        self._running: TrainingTask | None = None
        self._progress = ""

    def register(self, task: TrainingTask) -> None:
        """Add a model to train automatically. If several are due, they are trained in the order of
        registration.
        """
        self._tasks.append(task)

    async def _lifespan(self) -> AsyncIterator[None]:
        """While the service runs, start the training jobs that are due. At shutdown, kill the one
        that is running.
        """
        loops = [self._run] if self._is_enabled and not self._missing else []
        async with run_tasks(*loops):
            yield

    def describe(self) -> list[Training]:
        """Return the training state of each model, such as collecting data or training, as JSON
        data.
        """
        return [self._describe(task) for task in self._tasks]

    def can_run(self, task: TrainingTask) -> bool:
        """Whether this node could train a model now: training is enabled, the required packages are
        installed, and enough memory is available.
        """
        if not self._is_enabled or self._missing:
            return False
        return task is self._running or read_available_memory_bytes() >= task.memory_bytes

    async def run_due_jobs(self) -> None:
        """Train, one after the other, each model that has enough data, if the host has the memory
        and the delay since the model's last training job has passed.
        """
        for task in self._tasks:
            status = task.status()
            last = self._last.get(task.name, _LastJob())
            self._shortages.pop(task.name, None)
            is_ready = status.collected >= status.required and not status.standby_reason
            if not is_ready or self._compute_wait_s(last):
                continue
            available_bytes = read_available_memory_bytes()
            if available_bytes < task.memory_bytes:
                self._shortages[task.name] = (
                    f"training needs {format_size_rounded(task.memory_bytes)} of memory, "
                    f"but {format_size_rounded(available_bytes)} is available"
                )
                continue
            self._running = task
            self._progress = ""
            try:
                result, detail = await self._train(task, last)
                await self._record(task, last, result, detail)
            finally:
                self._running = None
                await self._remove_directory()

    # ------------------------------------------------------------- helpers

    async def _run(self) -> None:
        await self._remove_directory()  # A crash may have left it behind.
        await asyncio.sleep(to_real_s(START_DELAY_S))
        while True:
            await self.run_due_jobs()
            await sleep_until_tick(POLL_S)

    def _compute_wait_s(self, last: _LastJob) -> int:
        return last.compute_wait_s(self._clock.wall_s())

    async def _remove_directory(self) -> None:
        if self._directory.exists():
            await finish_in_thread(partial(shutil.rmtree, self._directory, ignore_errors=True))

    async def _train(self, task: TrainingTask, last: _LastJob) -> tuple[_Result, str]:
        # Record a failure in advance. In a container, a job that runs out of memory can end the
        # whole node, which would otherwise repeat the job after every restart without a backoff.
        await self._record(task, last, "failed", "the node stopped during training")
        result: _Result = "failed"
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            args = await task.prepare(self._directory)
            message = await self._run_job(task, args)
            if "error" in message:
                result = "unavailable" if message.get("code") == "missing" else "failed"
                detail = str(message["error"])
            else:
                is_better, detail = await task.accept(message, self._directory)
                result = "better" if is_better else "not_better"
        except NeuroCacheError as error:
            detail = error.message
        except Exception as error:  # noqa: BLE001 (any failure must lead to a backoff)
            detail = repr(error)
        fields = {"job": task.name, "result": result, "detail": detail}
        if result == "failed":
            _log.warning("training failed", extra=fields)
        else:
            _log.info("training ended", extra=fields)
        return result, detail

    async def _run_job(self, task: TrainingTask, args: Sequence[str]) -> dict[str, Any]:
        """Run a training process until it exits or times out, and return its last JSON message.

        The message has the key `error` if the process did not succeed.
        """
        with (self._directory / "stderr").open("w+b") as stderr:
            job = JobProcess(task.name, args, NICE_MAX, stderr)
            _log.info("training started", extra={"job": task.name, "job_pid": job.pid})
            waiting = asyncio.create_task(asyncio.to_thread(job.wait, self._record_progress))
            try:
                done, _ = await asyncio.wait([waiting], timeout=DEADLINE_S)
            finally:
                job.kill()
                message = await waiting
            if not done:
                return {"error": f"the job did not finish within {DEADLINE_S:.0f} s"}
            status = message["status"]
            if status < 0:
                return {"error": f"the job was killed by signal {-status}"}
            if status and "error" not in message:
                return {"error": f"the job exited with code {status}: {_read_last_line(stderr)}"}
            return message

    def _record_progress(self, message: dict[str, Any]) -> None:
        if "step" in message:
            self._progress = f"{message['step']} {message['share']:.0%}"
            fields = {"progress": self._progress, "detail": message.get("note", "")}
            _log.debug("training progress", extra=fields)

    async def _record(
        self, task: TrainingTask, last: _LastJob, result: _Result, detail: str
    ) -> None:
        setbacks = 0 if result == "better" else last.setbacks + 1
        now_s = self._clock.wall_s()
        self._last[task.name] = _LastJob(result, detail[:_DETAIL_CHARS_MAX], now_s, setbacks)
        data = json.dumps({name: asdict(job) for name, job in self._last.items()}).encode()
        await finish_in_thread(partial(TRAINING.save, self._file, data))

    def _describe(self, task: TrainingTask) -> Training:
        status = task.status()
        if not self._is_enabled:
            reason = "`prediction.training` is false"
            status = status._replace(standby_reason=reason, standby_state="standby")
        last = self._last.get(task.name, _LastJob())
        state, detail = self._describe_state(task, status, last)
        is_waiting = not status.standby_reason and task is not self._running
        return {
            "name": task.name,
            "title": task.title,
            "state": state,
            "detail": detail,
            "is_active": status.is_active,
            "collected": status.collected,
            "required": status.required,
            "next_job_in_s": self._compute_wait_s(last) if is_waiting else 0,
        }

    def _describe_state(
        self, task: TrainingTask, status: TaskStatus, last: _LastJob
    ) -> tuple[TrainingState, str]:
        """Return the training state to display for a model, such as "collecting" or "failed", and a
        line that explains it.
        """
        if task is self._running:
            return "training", self._progress
        if status.load_error:
            return "unavailable", status.load_error
        if status.is_active:
            return "active", status.standby_reason or self._shortages.get(task.name, last.detail)
        if status.standby_reason:
            return status.standby_state, status.standby_reason
        if self._missing:
            return "unavailable", self._missing
        if task.name in self._shortages:
            return "unavailable", self._shortages[task.name]
        if last.result in ("not_better", "failed", "unavailable"):
            return last.result, last.detail
        return "collecting", f"{status.collected:,} of {status.required:,} {task.unit}"


def _read_last_line(file: IO[bytes]) -> str:
    """Return the last line that a process has written to its stderr file, for an error message. Of
    a long line, only the end is returned.
    """
    file.seek(max(0, file.tell() - _DETAIL_CHARS_MAX))
    text = file.read().decode(errors="replace")
    return text.strip().rpartition("\n")[2]


def _decode_jobs(content: bytes) -> dict[str, _LastJob]:
    return {
        name: _LastJob(
            job["result"], str(job["detail"]), int(job["ended_s"]), max(0, int(job["setbacks"]))
        )
        for name, job in json.loads(content).items()
    }
