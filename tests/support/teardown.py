"""A pytest plugin that limits the duration of the teardown of a failed test."""

from __future__ import annotations

import faulthandler

import pytest

_STDERR = 2


@pytest.hookimpl(trylast=True)
def pytest_exception_interact(
    node: pytest.Item | pytest.Collector, report: pytest.TestReport | pytest.CollectReport
) -> None:
    """Restart `faulthandler_timeout`, which pytest cancels when a test fails."""
    timeout_s = float(node.config.getini("faulthandler_timeout"))
    if timeout_s > 0 and report.when != "collect" and not node.config.getoption("usepdb"):
        faulthandler.dump_traceback_later(timeout_s, file=_STDERR, exit=True)
