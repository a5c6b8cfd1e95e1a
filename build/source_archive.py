"""Unpacks source archives.

Debian 12's `tarfile` has no extraction filters, and a minimal host has no `xz` program for `tar`.
"""

from __future__ import annotations

import tarfile
from pathlib import Path, PurePosixPath
from typing import BinaryIO


def unpack(archive: BinaryIO, directory: Path, subdirectory: str = "") -> None:
    """Write the regular files of a compressed tar archive, without its top-level directory.

    Args:
        subdirectory: Unpack only this directory, relative to the top-level one.
    """
    with tarfile.open(fileobj=archive) as members:
        for member in members:
            path = PurePosixPath(*PurePosixPath(member.name).parts[1:])
            is_wanted = path.is_relative_to(subdirectory) and ".." not in path.parts
            if is_wanted and member.isfile() and (content := members.extractfile(member)):
                file = directory / path.relative_to(subdirectory)
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(content.read())
