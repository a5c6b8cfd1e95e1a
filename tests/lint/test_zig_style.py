"""The conventions for Zig sources that `zig fmt` does not enforce.

Source: CONTRIBUTING.md, section "Code".
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.repository import ROOT, name_of, sources

COLUMNS_MAX = 100
FILES = {file: file.read_text() for file in sources(".zig")}


def find_misnamed_imports(file: Path, text: str) -> list[str]:
    """Return the names of imported files that are neither `stem` nor its one qualified form."""
    misnamed = []
    for name, path in re.findall(r'const (\w+) =\s+@import\(\s*"([^"]+)",?\s*\);', text):
        imported = (file.parent / path).resolve()
        stem, directory = imported.stem, imported.parent.name
        if name not in {stem, f"{stem}_module" if stem == directory else f"{directory}_{stem}"}:
            misnamed.append(name)
    return misnamed


def test_lines_are_short() -> None:
    assert not [
        f"{name_of(file)}:{number}"
        for file, text in FILES.items()
        for number, line in enumerate(text.splitlines(), 1)
        if len(line) > COLUMNS_MAX
    ]


def test_imports_are_named_after_their_files() -> None:
    assert not {
        name_of(file): names
        for file, text in FILES.items()
        if (names := find_misnamed_imports(file, text))
    }


@pytest.mark.parametrize(
    ("name", "path", "is_allowed"),
    [
        ("index", "index.zig", True),
        ("slab_module", "slab.zig", True),
        ("http_headers", "../http/headers.zig", True),
        ("http", "../http/headers.zig", False),
        ("index_of", "index.zig", False),
    ],
)
def test_misnamed_import_is_reported(name: str, path: str, is_allowed: bool) -> None:
    text = f'const {name} = @import("{path}");'
    assert (not find_misnamed_imports(ROOT / "zig/src/slab/fill.zig", text)) == is_allowed


def test_c_functions_are_not_declared_by_hand() -> None:
    declaration = re.compile(r'\bextern (?:"c" )?fn ')
    assert not [name_of(file) for file, text in FILES.items() if declaration.search(text)]


@pytest.mark.parametrize("kind", ["test", "race"])
def test_every_test_file_is_part_of_its_program(kind: str) -> None:
    directory = ROOT / "zig" / "test"
    program = FILES[directory / f"{kind}s.zig"]
    assert not [file for file in directory.glob(f"*_{kind}.zig") if f'"{file.name}"' not in program]
