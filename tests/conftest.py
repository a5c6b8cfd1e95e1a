"""Suite-wide pytest setup: markers, real-node fixtures and reproducible random tests.

Defines `@pytest.mark.needs("nginx")` and the markers for test techniques. Fixtures for one package
live next to its tests.
"""

from __future__ import annotations

import asyncio
import functools
import gc
import logging
import os
import re
import resource
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import settings

from tests.support import deadlines, seeds
from tests.support.closable_loop import ClosableLoop
from tests.support.node_process import NodeProcess
from tests.support.program import PROGRAM, SOURCES
from tests.support.programs import find_program, is_extended
from tests.support.steady_loop import SteadyLoop
from tests.support.virtual_loop import VirtualLoop

settings.load_profile("free" if seeds.IS_FREE else "repeating")
# The threads of torch spin while they wait for each other, which is very slow on shared cores.
os.environ.setdefault("OMP_NUM_THREADS", "1")

pytest_plugins = (
    "tests.support.edge",
    "tests.support.attack_target",
    "tests.support.child_processes",
    "tests.support.cpu_time",
    "tests.support.file_order",
    "tests.support.host_isolation",
    "tests.support.teardown",
    "tests.support.workers",
)
STARTS_NODES = (
    r"tests\.soak|tests\.support\.(admin_node|attack_target|balancer|etcd_server"
    r"|cluster|nginx|node_process|pebble|program|peer_cluster|revisions|sharing)\b"
    r"|tests\.engine\.engine_driver"
)
IMPORTS_EDGE = r"tests\.(support\.(edge|peer_cluster|crowded_site)|(engine|edge)\.\w+\.invariants)"
REAL_DEADLINE_DIRECTORIES = ("bench/", "tests/bench/", "tests/distribution/", "tests/soak/")
IMPORTS_SOAK_OR_BINARY = r"tests\.soak|tests\.support\.demo|find_single_binary"
SLOW_MODULE = r"(?m)^pytestmark = .*mark\.(slow|release)"
TECHNIQUES = ("rfc", "paper", "differential", "fuzz", "attacks")
"""Markers that are applied if the file name contains them."""


def pytest_configure() -> None:
    """Raise the soft limit on open files: a login shell has 1,024, and some tests need more."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exempt modules and test items from garbage collection, which would pause tests to scan them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.fixture(autouse=True)
def _log_level() -> Iterator[None]:
    """Restore the log level after each test, because other tests expect only warnings."""
    log = logging.getLogger("neuro")
    level = log.level
    yield
    log.setLevel(level)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Fork the test's nodes and lengthen their deadlines, unless the test needs real ones."""
    is_benchmark = item.nodeid.startswith(("bench/", "tests/bench/"))
    NodeProcess.may_fork = not (is_benchmark or item.get_closest_marker("executes_nodes"))
    deadlines.scale = 1 if needs_real_deadlines(item) else deadlines.LENGTHENED
    return (yield)


def needs_real_deadlines(item: pytest.Item) -> bool:
    """Whether a test waits for a deadline, or measures or checks the product as it is released."""
    return (
        item.get_closest_marker("real_deadlines") is not None
        or item.nodeid.startswith(REAL_DEADLINE_DIRECTORIES)
        or source_matches(item.path, IMPORTS_SOAK_OR_BINARY)
        or PROGRAM != SOURCES
    )


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test that lacks root or a program. In the CI gate, a missing program is an error."""
    if item.get_closest_marker("root") and os.geteuid() != 0:
        pytest.skip("needs root")
    for marker in item.iter_markers("needs"):
        for program in marker.args:
            if find_program(program) is not None:
                continue
            text = f"`{program}` is missing, so this is not tested"
            if os.environ.get("NEUROCACHE_REQUIRE_ALL") == "1":
                pytest.fail(text, pytrace=False)
            pytest.skip(text)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark each test by suite and technique, so that `-m` selects it in any directory."""
    for technique in TECHNIQUES:
        if f"_{technique}" in item.path.stem:
            item.add_marker(technique)
    has_nodes = has_edge(item) or source_matches(item.path, STARTS_NODES)
    if has_nodes or source_matches(item.path, "import subprocess"):
        item.add_marker("integration")
    if any(map(is_extended, item.iter_markers())):
        item.add_marker("extended")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare `make test` the import of files from which it would run nothing."""
    is_quick_suite = config.option.markexpr == "not extended"
    if is_quick_suite and collection_path.match("test_*.py"):
        return source_matches(collection_path, SLOW_MODULE) or None
    return None


def pytest_asyncio_loop_factories(
    item: pytest.Item,
) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Run edge tests on uvloop, as in production. Its sockets differ from asyncio's."""
    if item.get_closest_marker("virtual_time"):
        return {"virtual": VirtualLoop}
    if has_edge(item):
        return {"uvloop": ClosableLoop}
    return {"asyncio": SteadyLoop}


def has_edge(item: pytest.Item) -> bool:
    """Whether an edge runs in the test's own process."""
    fixtures = getattr(item, "fixturenames", ())
    is_imported = source_matches(item.path, IMPORTS_EDGE)
    return "edge" in fixtures or "start_edge" in fixtures or is_imported


@functools.cache
def source_matches(file: Path, pattern: str) -> bool:
    return re.search(pattern, file.read_text()) is not None
