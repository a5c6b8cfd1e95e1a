"""Local directory of trained model files.

Each model is stored under its SHA-256 digest, and the file `active` names the one in use. Writes
are atomic. `neuro.features.learning.train.model_sync` keeps the directory consistent with the
cluster.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from neuro.config.data_files import ACTIVE_MODEL
from neuro.features.learning.gpt.model_file import (
    MODEL_BYTES_MAX,
    SUFFIX,
    ModelInvalid,
    decode_model,
    hash_model,
)
from neuro.util.atomic_files import replace_file
from neuro.util.stored_format import set_aside

_ACTIVE: Final = "active"
_NAME: Final = re.compile(r"[0-9a-f]{64}")
FILES_MAX: Final = 8
"""The number of trained model files that a node keeps on disk, twice as many as the cluster keeps.
The oldest ones are deleted, except for the active model.
"""


class ModelStore:
    """Directory of model files named by their hash, created on the first write."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def add(self, model: bytes) -> str:
        """Store a model file, delete the oldest beyond `FILES_MAX`, and return its name."""
        name = hash_model(model)
        try:
            self.read(name)
        except ModelInvalid as error:
            set_aside(self.locate(name), error.message)
        except FileNotFoundError:
            pass
        self._write(name + SUFFIX, model)
        files = sorted(self._list_files(), key=lambda file: file.stat().st_mtime, reverse=True)
        for file in files[FILES_MAX:]:
            if file.stem != self.find_active():
                file.unlink(missing_ok=True)
        return name

    def read(self, name: str) -> bytes:
        """Read a model file and verify its hash.

        Raises:
            ModelInvalid: The content does not match the name.
            OSError: The file cannot be read.
        """
        with self.locate(name).open("rb") as file:
            model = file.read(MODEL_BYTES_MAX + 1)
        if hash_model(model) != name:
            raise ModelInvalid(
                f"model `{name[:12]}` is corrupt: its content does not match its hash"
            )
        return model

    def locate(self, name: str) -> Path:
        """Return the path of a model's file, which may not exist."""
        return self.directory / (name + SUFFIX)

    def get_mtime_ns(self, name: str) -> int:
        """Return a model file's modification time in nanoseconds, or 0 if it does not exist."""
        try:
            return self.locate(name).stat().st_mtime_ns
        except OSError:
            return 0

    def find_active(self) -> str:
        """Return the hash of the fine-tuned model that the directory marks as active, or "" if
        there is none, so that the pretrained model applies.
        """
        try:
            return ACTIVE_MODEL.read(self.directory / _ACTIVE, _decode_name)
        except FileNotFoundError, ValueError:
            return ""

    def activate(self, name: str) -> None:
        """Verify the stored model with the hash `name`, and mark it as the one for this node to
        run.

        An empty name returns to the pretrained model.

        Raises:
            ModelInvalid: The model is corrupt.
            OSError: The model cannot be read, or the directory cannot be written.
        """
        if name:
            decode_model(self.read(name))
        if name != self.find_active():
            ACTIVE_MODEL.load(self.directory / _ACTIVE, _decode_name)  # Sets a damaged file aside.
            self._write(_ACTIVE, f"{name}\n".encode())

    def _list_files(self) -> list[Path]:
        return [file for file in self.directory.glob("*" + SUFFIX) if _NAME.fullmatch(file.stem)]

    def _write(self, name: str, data: bytes) -> None:
        """Write a file atomically and durably."""
        self.directory.mkdir(parents=True, exist_ok=True)
        # A command also writes here, and the node may run as another user.
        replace_file(self.directory / name, data, mode=0o644, is_shared=True)


def _decode_name(content: bytes) -> str:
    name = content.decode("ascii").strip()
    if name and not _NAME.fullmatch(name):
        raise ValueError("expected the hash of a model")
    return name
