"""Messages and help texts must be useful to someone who has only the binary."""

from __future__ import annotations

import ast
import re
from typing import TYPE_CHECKING

from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

DOCUMENT = re.compile(r"\bdocs/[\w/-]+\.md\b")


def list_shown_texts(file: Path) -> Iterator[str]:
    """Yield the strings that are values, and the docstrings that become a command's help."""
    nodes = list(ast.walk(ast.parse(file.read_text())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and node not in docstrings:
            yield str(node.value)
        elif isinstance(node, ast.FunctionDef) and file.is_relative_to(ROOT / "neuro/cli"):
            yield (ast.get_docstring(node) or "") if node.decorator_list else ""


def test_no_message_names_a_file_of_the_documentation() -> None:
    files = [file for file in ROOT.glob("neuro/**/*.py") if DOCUMENT.search(file.read_text())]
    found = [
        f"{file.relative_to(ROOT)}: {match[0]}"
        for file in files
        for text in list_shown_texts(file)
        if (match := DOCUMENT.search(text))
    ]
    assert not found
