"""Unpacks source archives.

Debian 12's `tarfile` has no extraction filters, and a minimal host has no `xz` program for `tar`.
"""

from __future__ import annotations

import tarfile
from pathlib import Path
from typing import BinaryIO


def unpack(archive: BinaryIO, directory: Path, subdirectory: str = "") -> None:
    """Write the regular files of a compressed tar archive, without its top-level directory.

    Args:
        subdirectory: Unpack only this directory, relative to the top-level one.
    """
    prefix = f"{subdirectory}/".lstrip("/")
    with tarfile.open(fileobj=archive) as members:
        for member in members:
            name = member.name.partition("/")[2]
            parts = name.removeprefix(prefix).split("/")
            is_wanted = member.isfile() and name.startswith(prefix) and ".." not in parts
            if is_wanted and (content := members.extractfile(member)):
                file = directory.joinpath(*parts)
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(content.read())
