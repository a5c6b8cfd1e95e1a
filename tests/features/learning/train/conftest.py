"""Fixtures of the tests of training."""

from __future__ import annotations

import pytest

from neuro.features.learning import training_feature
from neuro.features.learning.train import gpt_task, job_reporting, service
from tests.features.learning.train.training_fakes import Host


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    """A host that has all packages and enough memory, and whose jobs are function calls."""
    host = Host()
    monkeypatch.setattr(service, "JobProcess", host.start_job)
    monkeypatch.setattr(service, "read_available_memory_bytes", lambda: host.available_bytes)
    monkeypatch.setattr(gpt_task, "explain_missing", lambda *_: None)
    monkeypatch.setattr(training_feature, "explain_missing", lambda *_: None)
    return host


@pytest.fixture
def job_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a job that runs in the test's process from changing that process's environment."""
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    monkeypatch.setattr(job_reporting, "enable_training_packages", lambda: False)
