"""The assembly of a node passes collaborators to constructors."""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.parametrize("pattern", ["server/**/*.py", "edge/service.py"])
def test_assembly_assigns_no_attribute_of_another_object(pattern: str) -> None:
    admin = ROOT / "neuro/server/admin"  # The web application is not part of the assembly.
    files = [file for file in (ROOT / "neuro").glob(pattern) if not file.is_relative_to(admin)]
    assert files
    assignments = [
        f"{file.relative_to(ROOT)}:{node.lineno}: {ast.unparse(node)}"
        for file in files
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and ast.unparse(node.value) != "self"
    ]
    assert not assignments
