"""When the training service starts a job, and which state it displays."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from neuro.config.data_files import TRAINING
from neuro.errors import NeuroCacheError
from neuro.features.learning.train import service
from neuro.features.learning.train.job_process import NICE_MAX
from neuro.features.learning.train.service import TaskStatus, TrainingResult, TrainingService
from tests.features.learning.train.training_fakes import Host
from tests.support.manual_clock import ManualClock

pytestmark = pytest.mark.virtual_time

READY = TaskStatus(5, 5, is_active=False)
WINS: dict[str, Any] = {"wins": True}
LOSES: dict[str, Any] = {"wins": False}


class Task:
    """A task that calls `on_step` when its job is prepared and when its result is accepted."""

    title, unit, memory_bytes = "Test", "samples", 1 << 20

    def __init__(self, name: str = "test") -> None:
        self.name = name
        self.state = READY
        self.on_step: Callable[[Path], object] = lambda _: None

    def status(self) -> TaskStatus:
        return self.state

    async def prepare(self, directory: Path) -> list[str]:
        self.on_step(directory)
        return []

    async def accept(self, result: dict[str, Any], directory: Path) -> TrainingResult:
        self.on_step(directory)
        return TrainingResult(result["wins"], "a summary")


class Node:
    """A training service with one task, whose jobs win."""

    def __init__(self, directory: Path, host: Host, **options: Any) -> None:
        self.clock = ManualClock()
        self.task = Task()
        self.training = TrainingService(directory, self.clock, **options)
        self.training.register(self.task)
        self._host = host
        host.program = lambda _: [WINS]

    async def run_job(self, result: dict[str, Any]) -> bool:
        """Return whether a job was due."""
        count = len(self._host.started)
        self._host.program = lambda _: [result]
        await self.training.run_due_jobs()
        return len(self._host.started) > count

    def describe(self) -> str:
        return "{state}: {detail}".format_map(self.training.describe()[0])

    @property
    def wait_s(self) -> int:
        return self.training.describe()[0]["next_job_in_s"]


@pytest.fixture
def node(tmp_path: Path, host: Host) -> Node:
    return Node(tmp_path, host)


async def test_backoff_grows_to_its_limit_and_a_win_resets_it(node: Node) -> None:
    setbacks = [(LOSES, wait_s) for wait_s in service.BACKOFF_S]
    failure: dict[str, Any] = {"error": "crashed"}
    for result, wait_s in [
        *setbacks,
        (failure, service.BACKOFF_S[-1]),
        (WINS, service.RETRAIN_S),
        (failure, service.BACKOFF_S[0]),
    ]:
        assert await node.run_job(result)
        assert node.wait_s == wait_s
        node.clock.advance_ms(1_000 * (wait_s - 1))
        assert not await node.run_job(WINS)
        node.clock.advance_ms(1_000)


async def test_clock_that_steps_back_does_not_prolong_the_backoff(node: Node) -> None:
    await node.run_job(LOSES)
    node.clock.jump_wall_ms(node.clock.wall_ms() - 86_400_000)
    assert await node.run_job(LOSES)


async def test_job_starts_once_exactly_its_memory_is_available(node: Node, host: Host) -> None:
    host.available_bytes = node.task.memory_bytes - 1
    assert not node.training.can_run(node.task)
    assert not await node.run_job(LOSES)
    assert node.describe().startswith("unavailable: training needs")
    host.available_bytes += 1
    assert node.training.can_run(node.task)
    assert await node.run_job(LOSES)
    assert node.describe() == "not_better: a summary"


async def test_running_job_shows_its_progress_and_may_use_up_the_memory(
    node: Node, host: Host
) -> None:
    seen = []

    def observe(_: Path) -> None:
        host.available_bytes = 0
        seen.append((node.describe(), node.wait_s, node.training.can_run(node.task)))

    node.task.on_step = observe
    host.program = lambda _: [{"step": "read", "share": 0.25}, {"warning": "truncated"}, WINS]
    await node.training.run_due_jobs()
    assert seen == [("training: ", 0, True), ("training: read 25%", 0, True)]
    assert not node.training.can_run(node.task)


async def test_jobs_run_in_order_at_the_lowest_priority_in_an_empty_private_directory(
    node: Node, host: Host
) -> None:
    second, seen = Task("second"), []
    node.training.register(second)
    node.task.on_step = lambda directory: (directory / "sessions").touch()
    second.on_step = lambda path: seen.append((path.stat().st_mode & 0o777, [*path.iterdir()]))
    await node.training.run_due_jobs()
    assert host.started == [("test", NICE_MAX), ("second", NICE_MAX)]
    assert seen[0] == (0o700, [])


async def test_service_removes_old_files_and_starts_jobs_after_the_delay(
    node: Node, host: Host, tmp_path: Path
) -> None:
    (tmp_path / service.DIRECTORY_NAME).mkdir()
    async with node.training:
        await asyncio.sleep(service.START_DELAY_S - 1)
        assert not (tmp_path / service.DIRECTORY_NAME).exists()
        assert host.started == []
        await asyncio.sleep(2)
        assert len(host.started) == 1
        node.clock.advance_ms(1_000 * service.RETRAIN_S)
        await asyncio.sleep(service.POLL_S)
        assert len(host.started) == 2


@pytest.mark.parametrize(
    ("options", "state"),
    [
        ({"is_enabled": False}, "standby: `prediction.training` is false"),
        ({"missing": "no torch"}, "unavailable: no torch"),
    ],
)
async def test_node_that_is_disabled_or_lacks_a_package_starts_no_job(
    tmp_path: Path, host: Host, options: dict[str, Any], state: str
) -> None:
    node = Node(tmp_path, host, **options)
    node.task.state = READY._replace(standby_state="training")
    async with node.training:
        await asyncio.sleep(service.START_DELAY_S + service.POLL_S)
    assert host.started == []
    assert not node.training.can_run(node.task)
    assert node.describe() == state


@pytest.mark.parametrize(
    ("changes", "state", "shows_wait"),
    [
        ({"is_active": True}, "active: a summary", True),
        ({"is_active": True, "load_error": "corrupt"}, "unavailable: corrupt", True),
        ({"is_active": True, "standby_reason": "node 2"}, "active: node 2", False),
        ({"standby_reason": "node 2", "standby_state": "training"}, "training: node 2", False),
    ],
)
async def test_status_of_the_task_takes_precedence_over_the_last_result(
    node: Node, changes: dict[str, Any], state: str, shows_wait: bool
) -> None:
    await node.run_job(LOSES)
    node.task.state = READY._replace(**changes)
    assert node.describe() == state
    assert (node.wait_s > 0) == shows_wait


@pytest.mark.parametrize(
    ("result", "logged"),
    [
        (LOSES, (logging.INFO, "training ended")),
        ({"error": "crashed"}, (logging.WARNING, "training failed")),
    ],
)
async def test_only_a_failure_is_logged_as_a_warning(
    node: Node, caplog: pytest.LogCaptureFixture, result: dict[str, Any], logged: tuple[int, str]
) -> None:
    caplog.set_level(logging.INFO, "neuro.learning")
    await node.run_job(result)
    assert caplog.record_tuples[-1][1:] == logged


async def test_error_of_a_job_is_displayed_and_its_result_is_not_accepted(node: Node) -> None:
    await node.run_job(WINS | {"error": "too few views", "code": "too_little"})
    assert node.describe() == "failed: too few views"


async def test_error_of_the_task_leads_to_a_backoff(node: Node) -> None:
    def fail(_: Path) -> None:
        raise NeuroCacheError("no quorum")

    node.task.on_step = fail
    assert not await node.run_job(WINS)
    assert (node.describe(), node.wait_s) == ("failed: no quorum", service.BACKOFF_S[0])


async def test_failure_is_on_disk_before_the_job_starts(node: Node, tmp_path: Path) -> None:
    saved = []
    file = tmp_path / TRAINING.pattern
    node.task.on_step = lambda _: saved.append(json.loads(file.read_bytes())["test"])
    await node.run_job(WINS)
    assert (saved[0]["result"], saved[0]["setbacks"]) == ("failed", 1)


async def test_backoff_applies_even_if_it_cannot_be_saved(node: Node, tmp_path: Path) -> None:
    (tmp_path / TRAINING.pattern).mkdir()
    assert await node.run_job(LOSES)
    assert not await node.run_job(LOSES)
