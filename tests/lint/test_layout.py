"""The repository's layout stays small enough to survey."""

from __future__ import annotations

import re
import tomllib

import pytest

from tests.support.repository import ROOT, name_of, sources

PATHS = [file.relative_to(ROOT).parts for file in sources(".py", ".pyx", ".pxi", ".zig")]


def test_product_has_few_loose_modules() -> None:
    assert len(list(ROOT.glob("neuro/*.py"))) <= 4


def test_first_diagram_of_the_architecture_lists_the_packages_by_layer() -> None:
    diagram = (ROOT / "ARCHITECTURE.md").read_text().split("```text\n")[1].partition("```")[0]
    listed = [line.split()[0] for line in diagram.splitlines()]
    packages = {file.parent.name for file in ROOT.glob("neuro/*/__init__.py")}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    layers = " ".join(project["tool"]["importlinter"]["contracts"][0]["layers"]).split()
    assert listed == [name for name in layers if name in packages]
    assert set(listed) == packages


def test_no_file_name_lists_its_contents() -> None:
    assert not [parts for parts in PATHS if "_and_" in parts[-1]]


@pytest.mark.slow
def test_no_module_imports_a_test_module() -> None:
    statement = re.compile(r"^ *(from|import) (tests)?\..*\btest_", re.MULTILINE)
    assert not [name_of(file) for file in sources(".py") if statement.search(file.read_text())]


def test_make_help_lists_few_targets() -> None:
    assert len(re.findall(r"^[a-z-]+:.*## ", (ROOT / "Makefile").read_text(), re.MULTILINE)) <= 30
