"""A pytest plugin that starts the longest test files first, so that all workers finish together."""

from __future__ import annotations

import contextlib
import fcntl
from collections.abc import Generator

import pytest

from tests.support.repository import ROOT

BUILD_LOCK = ROOT / "build" / "out" / "program.lock"
LONGEST_FILES = (
    "tests/applications/differential/test_differential.py",
    "tests/testbed/test_local_cluster.py",
    "tests/engine/sim/test_simulation.py",
    "tests/features/learning/train/test_model_end_to_end.py",
    "tests/features/learning/train/test_training.py",
    "tests/server/test_handover.py",
    "tests/features/tls/test_dns_challenge.py",
    "tests/cluster/test_faults.py",
    "tests/server/test_supervisor.py",
    "tests/applications/browser/test_browser_differential.py",
    "tests/cluster/backends/test_control_plane.py",
    "tests/server/test_changes_during_restart.py",
    "tests/edge/peers/test_object_histories.py",
    "tests/cluster/test_three_nodes.py",
    "tests/server/health/test_member_faults.py",
    "tests/cli/test_backup.py",
)
"""By elapsed time, with files that mostly wait between those that need the CPU."""


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Move the longest files to the front, and those that need the single binary to the end."""
    ranks = {file: rank for rank, file in enumerate(LONGEST_FILES)}
    items.sort(
        key=lambda item: (
            _needs_binary(item),
            ranks.get(item.nodeid.partition("::")[0], len(ranks)),
        )
    )


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Wait while `make test-extended` builds the binary, before the test's timeout starts."""
    if _needs_binary(item):
        with contextlib.suppress(FileNotFoundError), BUILD_LOCK.open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)
    return (yield)


def _needs_binary(item: pytest.Item) -> bool:
    return hasattr(getattr(item, "module", None), "find_single_binary")
