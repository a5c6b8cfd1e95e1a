"""The messages of a training job, and how its parent starts it and reads them."""

from __future__ import annotations

import gzip
import io
import json
import math
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self

import pytest

from neuro.features.learning.sessions.access_log_parser import AccessRecord
from neuro.features.learning.train import job_reporting
from neuro.features.learning.train.confidence_interval import VALUES_MIN, find_bounds
from neuro.features.learning.train.job_process import NICE_MAX, JobProcess
from neuro.features.learning.train.job_reporting import NotEnoughData, ProgressReporter, run_job
from neuro.features.learning.train.log_reader import read_logs

pytestmark = pytest.mark.usefixtures("job_environment")

Output = pytest.CaptureFixture[str]


def read_messages(output: Output) -> list[dict[str, Any]]:
    return list(map(json.loads, output.readouterr().out.splitlines()))


def test_progress_is_rate_limited_except_for_the_end_of_a_step(
    capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    times_s = iter([100, 100.01, 100.02, 110])
    monkeypatch.setattr(job_reporting, "time", SimpleNamespace(monotonic=lambda: next(times_s)))
    progress = ProgressReporter()
    for share in (0.1, 0.2, 1, 0.3):
        progress.step("read", share)
    assert [message["share"] for message in read_messages(capsys)] == [0.1, 1, 0.3]


@pytest.mark.parametrize(
    ("error", "status", "codes"),
    [
        (NotEnoughData("too few"), 1, ["too_little"]),
        (ImportError(name="numpy"), 1, ["missing"]),
        (FileNotFoundError(), 1, ["file"]),
        (KeyboardInterrupt(), 130, []),
    ],
)
def test_expected_failure_is_reported_with_its_code(
    capsys: Output, error: BaseException, status: int, codes: list[str]
) -> None:
    def work() -> dict[str, Any]:
        raise error

    assert run_job(work, ()) == status
    assert [message["code"] for message in read_messages(capsys)] == codes


def test_job_does_not_run_without_its_packages(capsys: Output) -> None:
    assert run_job(lambda: {"has_run": True}, ("no_such_package",)) == 1
    assert [message["code"] for message in read_messages(capsys)] == ["missing"]


@pytest.mark.parametrize("packages", [(), ("json",)])
def test_bundled_packages_are_enabled_first_if_the_job_needs_any(
    capsys: Output, monkeypatch: pytest.MonkeyPatch, packages: tuple[str, ...]
) -> None:
    state = {"is_enabled": False}
    monkeypatch.setattr(
        job_reporting, "enable_training_packages", lambda: state.update(is_enabled=True)
    )
    assert run_job(state.copy, packages) == 0
    assert read_messages(capsys) == [{"is_enabled": bool(packages)}]


def test_logs_are_read_in_order_and_a_truncated_one_causes_a_warning(
    tmp_path: Path, capsys: Output
) -> None:
    line = '{"ts": 1700000000, "method": "GET", "url": "/%s", "status": 200}\n'
    intact, truncated = tmp_path / "intact", tmp_path / "truncated.gz"
    intact.write_text(line % "a" + "not a request\n" + line % "b")
    truncated.write_bytes(gzip.compress(b"")[:-4])
    records: list[AccessRecord] = []
    counts = read_logs([intact, truncated], records.extend, ProgressReporter())
    assert [record.url for record in records] == ["/a", "/b"]
    assert counts == {"files": 2, "lines": 3, "bad_lines": 1}
    (warning,) = (each["warning"] for each in read_messages(capsys) if "warning" in each)
    assert str(truncated) in warning


class ExitedChild:
    """A `subprocess.Popen` that has written its output, and a record of how it was started."""

    pid, returncode = 1, 3

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.stdout = io.BytesIO(b'{"step": "read"}\nnoise\n{"name": "a"}\n[1]\n')
        self.command: list[str] = []
        self.nice: int | None = None
        monkeypatch.setattr(subprocess, "Popen", self._start)
        monkeypatch.setattr(os, "setpriority", self._set_priority)

    def _start(self, command: list[str], **_: object) -> Self:
        self.command = command
        return self

    def _set_priority(self, _kind: int, _pid: int, nice: int) -> None:
        self.nice = nice

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass


@pytest.mark.parametrize(
    ("is_binary", "entry"), [(True, []), (False, ["-P", "-m", "neuro.cli.main"])]
)
def test_parent_starts_its_own_program_and_passes_on_only_json_objects(
    monkeypatch: pytest.MonkeyPatch, is_binary: bool, entry: list[str]
) -> None:
    messages: list[dict[str, Any]] = []
    with monkeypatch.context() as patch:
        child = ExitedChild(patch)
        patch.setattr(sys, "frozen", is_binary, raising=False)
        last = JobProcess("gpt", ["log"], 2 * NICE_MAX + 2).wait(messages.append)
    assert child.command == [sys.executable, *entry, "train-job", "gpt", "log"]
    assert child.nice == NICE_MAX
    assert messages == [{"step": "read"}, {"name": "a"}]
    assert last == {"name": "a", "status": 3}


def test_confidence_interval_matches_the_table_of_students_t() -> None:
    half_width = 2.776 * math.sqrt(2.5 / 5)
    assert find_bounds([1, 2, 3, 4, 5]) == pytest.approx((3 - half_width, 3 + half_width), abs=0.01)


def test_confidence_interval_of_too_few_values_is_unbounded() -> None:
    assert find_bounds([1] * (VALUES_MIN - 1)) == (-math.inf, math.inf)
    assert find_bounds([1] * VALUES_MIN) == (1, 1)
