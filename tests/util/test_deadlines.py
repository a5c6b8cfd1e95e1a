"""Tests of the factor that lengthens the real-time deadlines."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import asdict

import pytest

from neuro.errors import ConfigError
from neuro.raft import Options
from neuro.util.deadlines import SCALE_MAX, VARIABLE, get_deadline_scale, scale_deadline
from tests.support import deadlines
from tests.support.node_process import clean_environment

PRINT_DEADLINES = """
import json
from neuro.cli.ctl.options import DEFAULT_TIMEOUT_MS
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.kvstore.driver.raft_driver import OPTIONS
settings = ControlPlaneSettings()
print(json.dumps([
    OPTIONS.election_timeout_ms_max, settings.purge_timeout_s, settings.lease_ttl_ms,
    DEFAULT_TIMEOUT_MS,
]))
"""


@pytest.fixture(autouse=True)
def _read_the_variable_again() -> Iterator[None]:
    get_deadline_scale.cache_clear()
    yield
    get_deadline_scale.cache_clear()


def test_deadlines_are_unchanged_without_the_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(VARIABLE, raising=False)
    assert scale_deadline(0.1) == 0.1
    assert scale_deadline(250) == 250


def test_scaled_deadline_keeps_its_type(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, "3")
    assert repr(scale_deadline(0.5)) == "1.5"
    assert repr(scale_deadline(250)) == "750"


@pytest.mark.parametrize("text", ["", "0", "-1", "1.5", "4x", str(SCALE_MAX + 1)])
def test_invalid_factor_is_named_in_the_error(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, text)
    with pytest.raises(ConfigError, match=f"invalid {VARIABLE}: expected an integer .* `{text}`"):
        scale_deadline(1)


def test_each_raft_duration_is_a_scaled_timeout_or_a_known_interval() -> None:
    options = Options(commit_delay_ms=10)
    scaled = asdict(options.scale_timeouts(3))
    for name, value in asdict(options).items():
        is_timeout = "_ms" in name and name not in ("heartbeat_ms", "commit_delay_ms")
        assert scaled[name] == (3 * value if is_timeout else value), name


@pytest.mark.slow
def test_process_of_a_test_gets_lengthened_deadlines() -> None:
    output = subprocess.check_output(
        [sys.executable, "-c", PRINT_DEADLINES], env=clean_environment()
    )
    assert json.loads(output) == [deadlines.scale * real for real in (2_000, 4.0, 10_000, 5_000)]


@pytest.mark.real_deadlines
def test_marker_keeps_the_real_deadlines() -> None:
    assert VARIABLE not in clean_environment()
