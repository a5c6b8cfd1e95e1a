"""Reads from tests/README.md which tests stay in `make test` even if they are slow."""

from __future__ import annotations

import functools
import re

from tests.support.repository import ROOT

KEPT_SECTIONS = ("Tests of whole nodes", "Tests of access control")


@functools.cache
def read_rows(heading: str) -> list[list[str]]:
    """Return the cells of all table rows in a section of the README, without the headers."""
    readme = (ROOT / "tests/README.md").read_text()
    section = readme.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    rows = [row.split(" | ") for row in re.findall(r"(?m)^\| (.*) \|$(?!\n\|-)", section)]
    assert rows, f"tests/README.md has no table under `{heading}`"
    return rows


def list_references(cell: str) -> list[str]:
    """Return the directories, files and `FILE::TEST` names in a table cell."""
    return re.findall(r"`(tests/[^`]+)`", cell)


def may_be_slow(test: str) -> bool:
    """Whether the README keeps a test, given as `FILE::TEST`, in the quick suite."""
    return any(
        test == reference or test.startswith((f"{reference}/", f"{reference}::"))
        for heading in KEPT_SECTIONS
        for _, cell in read_rows(heading)
        for reference in list_references(cell)
    )
