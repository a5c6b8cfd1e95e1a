"""Fixtures of the benchmarks' tests."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from bench import results


@pytest.fixture
def copied_pages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the benchmarks write to copies of their pages and of the README."""
    (tmp_path / "pictures").mkdir()
    monkeypatch.setattr(results, "PAGES", shutil.copytree(results.PAGES, tmp_path / "pages"))
    monkeypatch.setattr(results, "README", Path(shutil.copy(results.README, tmp_path)))
