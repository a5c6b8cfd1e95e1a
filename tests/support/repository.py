"""Lists the repository's files, for the lint tests."""

from __future__ import annotations

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
SKIPPED_PARTS = {".git", ".venv", "__pycache__", ".hypothesis", ".mypy_cache", ".ruff_cache"}


def tracked_files() -> list[Path]:
    """Return the existing files that git tracks. In an sdist, return all files except build
    outputs.
    """
    listing = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, check=False)
    if listing.returncode == 0 and listing.stdout:
        names = listing.stdout.decode().split("\0")
        return [ROOT / name for name in names if name and (ROOT / name).is_file()]
    return [
        file
        for file in sorted(ROOT.rglob("*"))
        if file.is_file()
        and not SKIPPED_PARTS.intersection(file.relative_to(ROOT).parts)
        and not file.is_relative_to(ROOT / "build" / "out")
    ]


def sources(*suffixes: str) -> list[Path]:
    """Return the tracked files with one of these suffixes."""
    return [file for file in tracked_files() if file.suffix in suffixes]


def name_of(file: Path) -> str:
    """Return the path relative to the repository root."""
    return str(file.relative_to(ROOT))
