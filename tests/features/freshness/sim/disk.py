"""A node's data directory, in memory."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass
class Disk:
    """The files of a node, with the part of `Path` that the product uses."""

    files: dict[str, bytes] = field(default_factory=dict)

    def __truediv__(self, name: str) -> File:
        return File(self, name)


@dataclass
class File:
    disk: Disk
    name: str


def load(_format: object, file: File, decode: Any, _older: object = None) -> Any:
    """Take the place of `StoredFormat.load`."""
    content = file.disk.files.get(file.name)
    return None if content is None else decode(content)


def write(_format: object, file: File, content: bytes, *, is_durable: bool = True) -> None:
    """Take the place of `StoredFormat.write`."""
    file.disk.files[file.name] = content
