"""The training service runs jobs in child processes, and survives whatever they do."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path
from typing import Any

import pytest

from neuro.config.cache_sizing import read_available_memory_bytes
from neuro.config.data_files import TRAINING
from neuro.features.learning.train import service
from neuro.features.learning.train.service import TaskStatus, TrainingResult, TrainingService
from neuro.util.tasks import wait_until
from tests.support.manual_clock import ManualClock

WINS = """echo noise; echo '{"wins": true}'"""
LOSES = """echo '{"wins": false}'"""


class ShellTask:
    """A task whose job is a shell script."""

    name, title, unit, memory_bytes = "shell", "Shell", "samples", 1

    def __init__(self, script: str) -> None:
        self.script, self.jobs, self.state = script, 0, TaskStatus(5, 5, is_active=False)

    def status(self) -> TaskStatus:
        return self.state

    async def prepare(self, directory: Path) -> list[str]:
        self.jobs += 1
        return [self.script]

    async def accept(self, result: dict[str, Any], directory: Path) -> TrainingResult:
        self.state = self.state._replace(is_active=result["wins"])
        return TrainingResult(result["wins"], "a summary")


@pytest.fixture(autouse=True)
def _run_jobs_in_a_shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = tmp_path / "sh"
    program.write_text('#!/bin/sh\nfor last; do :; done\neval "$last"\n')
    program.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(program))


async def run_once(directory: Path, task: ShellTask, clock: ManualClock | None = None) -> str:
    """Run a new service's due jobs, as after a restart, and return the task's state."""
    training = TrainingService(directory, clock or ManualClock())
    training.register(task)
    await training.run_due_jobs()
    assert not (directory / service.DIRECTORY_NAME).exists()
    return "{state}: {detail}".format_map(training.describe()[0])


@pytest.mark.parametrize(
    ("script", "state"),
    [
        (WINS, "active: a summary"),
        (LOSES, "not_better: a summary"),
        (f"{WINS}; kill -9 $$", "failed: the job was killed by signal 9"),
        ("echo a >&2; echo b >&2; exit 3", "failed: the job exited with code 3: b"),
        ("echo {}", "failed: KeyError('wins')"),
        ("""echo '{"error": "no torch", "code": "missing"}'; exit 1""", "unavailable: no torch"),
    ],
)
async def test_result_of_a_job_survives_a_restart(tmp_path: Path, script: str, state: str) -> None:
    (tmp_path / TRAINING.pattern).write_text("[damaged")
    task = ShellTask(script)
    assert [await run_once(tmp_path, task) for _ in range(2)] == [state, state]
    assert task.jobs == 1


async def test_backoff_grows_with_each_loss(tmp_path: Path) -> None:
    task, clock, jobs = ShellTask(LOSES), ManualClock(), []
    for passed_s in (0, 59, 1, 299, 1):
        clock.advance_ms(1_000 * passed_s)
        await run_once(tmp_path, task, clock)
        jobs.append(task.jobs)
    assert jobs == [1, 1, 2, 2, 3]


async def test_job_needs_data_memory_and_permission(tmp_path: Path) -> None:
    task = ShellTask(WINS)
    task.state = TaskStatus(4, 5, False)
    assert await run_once(tmp_path, task) == "collecting: 4 of 5 samples"
    task.state = TaskStatus(5, 5, False, "node 2 trains")
    assert await run_once(tmp_path, task) == "standby: node 2 trains"
    task.state, task.memory_bytes = TaskStatus(5, 5, False), 1 << 50
    assert (await run_once(tmp_path, task)).startswith("unavailable: training needs")
    assert task.jobs == 0


async def test_job_is_killed_at_its_deadline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "DEADLINE_S", 0.01)
    assert "did not finish" in await run_once(tmp_path, ShellTask("exec sleep 999"))


async def test_stopping_kills_the_job(tmp_path: Path) -> None:
    file = tmp_path / "pid"
    task = ShellTask(f"echo $$ > {file}; exec sleep 999")
    running = asyncio.create_task(run_once(tmp_path, task))
    assert await wait_until(lambda: file.exists() and file.read_text(), 60)
    running.cancel()
    await asyncio.wait([running])
    with pytest.raises(ProcessLookupError):
        os.kill(int(file.read_text()), 0)
    assert await run_once(tmp_path, task) == "failed: the node stopped during training"


@pytest.mark.parametrize(("limit", "available"), [("max", 8_192), ("5000", 2_000), ("100", 0)])
def test_available_memory_respects_the_cgroup(tmp_path: Path, limit: str, available: int) -> None:
    for name, text in {
        "proc/meminfo": "MemAvailable: 10 kB\nMapped: 2 kB\n",
        "proc/self/cgroup": "0::/pod/node\n",
        "sys/fs/cgroup/pod/memory.max": limit,
        "sys/fs/cgroup/pod/memory.stat": "anon 1000\nfile 4000\nfile_mapped 2000\n",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert read_available_memory_bytes(tmp_path) == available
