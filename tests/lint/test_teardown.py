"""A failed test must not keep the test run from ending."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.closable_loop import ClosableLoop
from tests.support.repository import ROOT

HANGING_TEST = """\
import signal

def test_failure(request):
    request.addfinalizer(signal.pause)
    assert False
"""


@pytest.mark.slow
def test_timeout_applies_to_the_teardown_of_a_failed_test(tmp_path: Path) -> None:
    (tmp_path / "test_sample.py").write_text(HANGING_TEST)
    options = ["-p", "tests.support.teardown", "--capture=sys", "-o", "faulthandler_timeout=1"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert done.returncode != 0 and "Timeout" in done.stderr


def test_loop_with_an_open_server_closes_and_reports_it() -> None:
    loop = ClosableLoop()
    server = loop.run_until_complete(loop.create_server(asyncio.Protocol, "127.0.0.1", 0))

    with pytest.raises(ResourceWarning, match="TCPServer"):
        loop.close()

    assert server.get_loop().is_closed()
