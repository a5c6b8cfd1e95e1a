"""The selection of tests behind `make test-changed`."""

from __future__ import annotations

import pytest

from changed_tests import AREAS, select_tests
from tests.support.repository import ROOT


def test_every_package_has_an_area_whose_tests_exist() -> None:
    packages = {f"neuro/{file.parent.name}" for file in ROOT.glob("neuro/*/__init__.py")}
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
        ("zig/src/root.zig", {"tests/lint", "tests/engine", "tests/cluster/peers", "zig"}),
    ],
)
def test_change_selects_its_area(change: str, expected: set[str]) -> None:
    assert set(select_tests([change])) == expected


def test_changed_module_selects_tests_of_other_areas_that_import_it() -> None:
    assert "tests/operations/testbed/test_local_cluster.py" in select_tests(
        ["tests/operations/web/browser.py"]
    )
    assert "tests/distribution/test_demo.py" not in select_tests(["neuro/dns/zone.py"])
