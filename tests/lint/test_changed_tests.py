"""The selection of tests behind `make test-changed`."""

from __future__ import annotations

import pytest

from changed_tests import AREAS, select_tests
from tests.support.repository import ROOT

ENGINE_TESTS = ["tests/abi", "tests/engine", "tests/edge"]
ENGINE_FEATURES = [f"tests/features/{name}" for name in ("images", "objects", "purge")]


def test_every_package_has_an_area_whose_tests_exist() -> None:
    files = (*ROOT.glob("neuro/*/__init__.py"), *ROOT.glob("neuro/features/*/__init__.py"))
    packages = {str(file.parent.relative_to(ROOT)) for file in files}
    assert packages - AREAS.keys() == set()
    tests = (f"tests/{name}" for names in AREAS.values() for name in names.split())
    assert [name for name in (*AREAS, *tests) if not (ROOT / name).exists()] == []


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("README.md", {"tests/lint"}),
        ("tests/engine/test_deleted.py", {"tests/lint"}),
        ("tests/engine/test_sites.py", {"tests/lint", "tests/engine/test_sites.py"}),
        ("tests/conftest.py", {"tests"}),
        ("zig/src/root.zig", {"tests/lint", "zig", *ENGINE_TESTS, *ENGINE_FEATURES}),
    ],
)
@pytest.mark.slow
def test_change_selects_its_area(change: str, expected: set[str]) -> None:
    assert set(select_tests([change])) == expected


@pytest.mark.slow
def test_changed_module_selects_tests_of_other_areas_that_import_it() -> None:
    assert "tests/testbed/test_local_cluster.py" in select_tests(["tests/web/browser.py"])
    assert "tests/distribution/test_demo.py" not in select_tests(["neuro/features/dns/zone.py"])
