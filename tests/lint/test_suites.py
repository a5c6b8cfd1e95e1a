"""The tables of tests/README.md agree with the suites that their tests are in."""

from __future__ import annotations

import functools
import importlib
import inspect
import re
from typing import TYPE_CHECKING

import pytest

from tests.support.file_order import LONGEST_FILES
from tests.support.programs import is_extended
from tests.support.quick_suite import list_references, read_rows
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

ZIG_TEST = re.compile(r"`zig/test/(\w+_test\.zig)`")
"""The files that `make test-zig` runs."""


def is_in_gate(markers: list[pytest.Mark]) -> bool:
    return all(marker.name != "release" for marker in markers)


def list_tests(
    owner: object, inherited: list[pytest.Mark]
) -> Iterator[tuple[str, list[pytest.Mark]]]:
    """Yield the name and the markers of each test in a module or class."""
    own = getattr(owner, "pytestmark", [])
    markers = [*inherited, *(own if isinstance(own, list) else [own])]
    for name, value in vars(owner).items():
        if name.startswith("Test") and inspect.isclass(value):
            yield from list_tests(value, markers)
        elif name.startswith("test_") and inspect.isfunction(value):
            yield name, [*markers, *getattr(value, "pytestmark", [])]


@functools.cache
def read_tests(file: Path) -> dict[str, list[pytest.Mark]]:
    name = ".".join(file.relative_to(ROOT).with_suffix("").parts)
    tests = dict(list_tests(importlib.import_module(name), []))
    if not tests:  # pytest keeps a module that has skipped itself before it defined any test.
        pytest.importorskip("torch", reason="the extra `train` is not installed")
    return tests


def find_tests(reference: str) -> Iterator[tuple[str, list[pytest.Mark]]]:
    """Yield the tests of a directory, a file, or `FILE::TEST`."""
    location, _, wanted = reference.partition("::")
    path = ROOT / location
    for file in sorted(path.rglob("test_*.py")) if path.is_dir() else [path]:
        tests = read_tests(file)
        yield from ((name, tests[name]) for name in ([wanted] if wanted else tests))


@pytest.mark.parametrize(
    ("guarantee", "tests"), read_rows("Guarantees and their tests"), ids=lambda text: text[:30]
)
@pytest.mark.slow
def test_guarantee_has_a_test_in_the_gate(guarantee: str, tests: str) -> None:
    zig_tests = (ROOT / "zig/test/tests.zig").read_text()
    assert any(f'"{name}"' in zig_tests for name in ZIG_TEST.findall(tests)) or any(
        is_in_gate(markers)
        for reference in list_references(tests)
        if not reference.startswith("tests/applications")  # Most of them need a download.
        for _, markers in find_tests(reference)
    ), f"add a test that `make test-all` runs: {guarantee}"


@pytest.mark.slow
def test_named_tests_are_in_the_gate() -> None:
    """A row names a single test if the other tests of its file would not check the guarantee."""
    for reference in list_references((ROOT / "tests/README.md").read_text()):
        for _, markers in find_tests(reference) if "::" in reference else ():
            assert is_in_gate(markers), reference


def test_listed_tests_of_whole_nodes_are_in_the_quick_suite() -> None:
    for subject, tests in read_rows("Tests of whole nodes"):
        (reference,) = list_references(tests)
        ((_, markers),) = find_tests(reference)
        assert not any(map(is_extended, markers)), subject


@pytest.mark.parametrize(
    ("subject", "tests"), read_rows("Tests of access control"), ids=lambda text: text[:30]
)
def test_access_control_is_never_left_out_for_being_slow(subject: str, tests: str) -> None:
    for reference in list_references(tests):
        for name, markers in find_tests(reference):
            reasons = {marker.name for marker in markers if is_extended(marker)}
            assert not reasons or reasons & {"root", "needs"}, f"{subject}: {name}"


def test_files_that_start_first_exist() -> None:
    assert [file for file in LONGEST_FILES if not (ROOT / file).exists()] == []
