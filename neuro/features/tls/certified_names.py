"""Finds the sites that an unusable certificate belongs to.

A file that is missing or corrupt does not show its names, and a site without any certificate may be
meant for plain HTTP. A node therefore saves the names for which it has had a certificate.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from neuro.config.data_files import CERTIFIED_NAMES

if TYPE_CHECKING:
    from collections.abc import Container, Iterable
    from pathlib import Path


def read_names(data_dir: Path) -> set[str]:
    """Return the saved names, or none if they are unreadable."""
    try:
        return CERTIFIED_NAMES.read(CERTIFIED_NAMES.locate(data_dir), _decode)
    except OSError, ValueError:
        return set()


def save_names(data_dir: Path, names: Iterable[str]) -> None:
    """Replace the saved names if they have changed, and if the disk allows it."""
    file = CERTIFIED_NAMES.locate(data_dir)
    if (unique := set(names)) != (CERTIFIED_NAMES.load(file, _decode) or set()):
        with contextlib.suppress(OSError):
            CERTIFIED_NAMES.write(file, "\n".join(sorted(unique)).encode())


def _decode(content: bytes) -> set[str]:
    return set(content.decode().split())


def find_covering_name(host: str, names: Container[str]) -> str | None:
    """Return the certificate name that matches a host. A wildcard covers one label."""
    return next((name for name in (host, f"*.{host.partition('.')[2]}") if name in names), None)
