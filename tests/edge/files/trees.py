"""Helpers that build directories to serve."""

from __future__ import annotations

from pathlib import Path


def write(file: Path, text: str) -> Path:
    """Write a file, with its parent directories, and return it."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file


def point(link: Path, target: Path) -> None:
    """Create or replace a symbolic link atomically."""
    (new := link.with_name("next-link")).symlink_to(target)
    new.replace(link)
