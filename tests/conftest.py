"""Suite-wide pytest setup: markers, real-node fixtures and reproducible random tests.

Defines `@pytest.mark.needs("nginx")` and the markers for test techniques. Fixtures for one package
live next to its tests.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import os
import re
import resource
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import uvloop
from hypothesis import settings

from tests import seeds
from tests.programs import find_program

settings.load_profile("free" if seeds.IS_FREE else "repeating")

pytest_plugins = ("tests.nodes.edge", "tests.nodes.attack_target")
STARTS_PROCESSES = re.compile(r"tests\.(nodes|soak)|import subprocess")
TECHNIQUES = ("rfc", "paper", "differential", "fuzz", "attacks")
"""Markers that are applied if the file name contains them."""


def pytest_configure() -> None:
    """Raise the soft limit on open files: a login shell has 1,024, and some tests need more."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


@pytest.fixture(autouse=True)
def _log_level() -> Iterator[None]:
    """Restore the log level after each test, because other tests expect only warnings."""
    log = logging.getLogger("neuro")
    level = log.level
    yield
    log.setLevel(level)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test whose required program is missing. The CI gate forbids such skips."""
    for marker in item.iter_markers("needs"):
        for program in marker.args:
            if find_program(program) is not None:
                continue
            text = f"`{program}` is missing, so this is not tested"
            if os.environ.get("NEUROCACHE_REQUIRE_ALL") == "1":
                pytest.fail(text, pytrace=False)
            pytest.skip(text)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark each test by technique, so that `-m` selects it in any directory."""
    for technique in TECHNIQUES:
        if f"_{technique}" in item.path.stem:
            item.add_marker(technique)
    if has_edge(item) or STARTS_PROCESSES.search(read_source(item.path)):
        item.add_marker("integration")


def pytest_asyncio_loop_factories(
    item: pytest.Item,
) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Run edge tests on uvloop, as in production. Its sockets differ from asyncio's."""
    if has_edge(item):
        return {"uvloop": uvloop.new_event_loop}
    return {"asyncio": asyncio.SelectorEventLoop}


def has_edge(item: pytest.Item) -> bool:
    """Whether an edge runs in the test's own process."""
    fixtures = getattr(item, "fixturenames", ())
    is_imported = re.search(r"tests\.nodes\.(edge|peer_cluster)", read_source(item.path))
    return "edge" in fixtures or "start_edge" in fixtures or is_imported is not None


@functools.cache
def read_source(file: Path) -> str:
    return file.read_text()
