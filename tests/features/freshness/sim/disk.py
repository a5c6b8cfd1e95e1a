"""A node's data directory, in memory."""

from __future__ import annotations

from dataclasses import dataclass, field
from io import BytesIO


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

    def open(self, _mode: str) -> BytesIO:
        if self.name not in self.disk.files:
            raise FileNotFoundError(self.name)
        return BytesIO(self.disk.files[self.name])


def replace_file(file: File, content: bytes, *, is_durable: bool = True) -> None:
    """Take the place of `neuro.util.atomic_files.replace_file`."""
    file.disk.files[file.name] = content
