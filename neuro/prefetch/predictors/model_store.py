"""Trained models as files of one node, and which of them it asks.

Owns a directory: each model under the hash of its bytes, and a file `active` with the name of the
one in use. Every file is whole or not there. Needs no torch. What the group has decided stands in
its log; neuro.prefetch brings this directory in line with it.
"""

from __future__ import annotations

import os
import re
import tempfile
from pathlib import Path
from typing import Final

from neuro.prefetch.predictors.model_card import (
    MODEL_BYTES_MAX,
    ModelInvalid,
    name_model,
    read_card,
)

DIRECTORY_NAME: Final = "models"
"""Below the data directory of a node."""
_SUFFIX: Final = ".onnx"
_ACTIVE: Final = "active"
_NAME: Final = re.compile(r"[0-9a-f]{64}")
FILES_MAX: Final = 32
"""Beyond, the oldest that is not in use goes: as many as a group remembers, and as many again."""


class ModelFolder:
    """The models of one directory; it need not exist before one is added."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def add(self, model: bytes) -> str:
        """Stores a model; its name."""
        name = name_model(model)
        self._write(name + _SUFFIX, model)
        files = sorted(self._list_files(), key=lambda file: file.stat().st_mtime, reverse=True)
        for file in files[FILES_MAX:]:
            if file.stem != self.find_active():
                file.unlink(missing_ok=True)
        return name

    def read(self, name: str) -> bytes:
        """The bytes of a model, checked.

        Raises:
            ModelInvalid: it is damaged.
            OSError: it can not be read.
        """
        with (self.directory / (name + _SUFFIX)).open("rb") as file:
            model = file.read(MODEL_BYTES_MAX + 1)
        if name_model(model) != name:
            raise ModelInvalid(
                f"model `{name[:12]}` is corrupt: its content does not match its hash"
            )
        return model

    def has(self, name: str) -> bool:
        """Whether there is a file of that name, whole or not."""
        return self.find_stamp(name) > 0

    def find_stamp(self, name: str) -> int:
        """When the file of a model was written, in nanoseconds; 0: there is none."""
        try:
            return (self.directory / (name + _SUFFIX)).stat().st_mtime_ns
        except OSError:
            return 0

    def find_active(self) -> str:
        """The name of the model in use; empty for none."""
        try:
            name = (self.directory / _ACTIVE).read_text("ascii").strip()
        except (FileNotFoundError, UnicodeDecodeError):
            return ""
        return name if _NAME.fullmatch(name) else ""

    def activate(self, name: str) -> None:
        """Puts a model in use, or none with an empty name.

        Raises:
            ModelInvalid: it is damaged.
            OSError: it can not be read, or the directory not be written.
        """
        if name:
            read_card(self.read(name))
        if name != self.find_active():
            self._write(_ACTIVE, f"{name}\n".encode())

    def _list_files(self) -> list[Path]:
        return [file for file in self.directory.glob("*" + _SUFFIX) if _NAME.fullmatch(file.stem)]

    def _write(self, name: str, data: bytes) -> None:
        """Whole or not at all, also after a crash of the machine."""
        self.directory.mkdir(parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(dir=self.directory, prefix=".", delete=False) as file:
            partial = Path(file.name)
            try:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
                partial.chmod(0o644)  # a node may run as another user
                partial.replace(self.directory / name)
            except BaseException:
                partial.unlink(missing_ok=True)
                raise
        descriptor = os.open(self.directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
