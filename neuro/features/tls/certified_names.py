"""Finds the sites that an unusable certificate belongs to.

A file that is missing or corrupt does not show its names, and a site without any certificate may be
meant for plain HTTP. A node therefore saves the names for which it has had a certificate.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from collections.abc import Container, Iterable
    from pathlib import Path

FILE_NAME: Final = "certified-names"


def read_names(data_dir: Path) -> set[str]:
    """Return the saved names, or none if they are unreadable."""
    try:
        return set((data_dir / FILE_NAME).read_text("utf-8").split())
    except OSError, ValueError:
        return set()


def save_names(data_dir: Path, names: Iterable[str]) -> None:
    """Replace the saved names if they have changed, and if the disk allows it."""
    if (unique := set(names)) != read_names(data_dir):
        with contextlib.suppress(OSError):
            replace_file(data_dir / FILE_NAME, "\n".join(sorted(unique)).encode())


def find_covering_name(host: str, names: Container[str]) -> str | None:
    """Return the certificate name that matches a host. A wildcard covers one label."""
    return next((name for name in (host, f"*.{host.partition('.')[2]}") if name in names), None)
