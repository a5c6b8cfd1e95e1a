"""Format version of a node's data directory, which is checked before anything is written there."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.errors import StartError
from neuro.util import file_status
from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from pathlib import Path

FORMAT_FILE_NAME: Final = "format"
FORMAT: Final = "neurocache-data-2"
LOCK_FILE_NAME: Final = "lock"
NODE_NAME_FILE_NAME: Final = "name"
_SHOWN_CHARS_MAX: Final = 40


def check_data_format(directory: Path) -> None:
    """Check that no node has used `directory` with another format. This writes nothing.

    Raises:
        StartError: The format is unsupported, or cannot be read.
    """
    file = directory / FORMAT_FILE_NAME
    try:
        # In this order, because a starting node writes the format before the other two files.
        is_used = any(
            file_status.is_file(directory / name) for name in (LOCK_FILE_NAME, NODE_NAME_FILE_NAME)
        )
        found = file.read_text("ascii", "replace").strip() if file_status.is_file(file) else None
    except OSError as error:
        raise StartError(
            f"cannot use the data directory `{directory}`: {error.strerror}",
            hint="choose a directory that this user can write with `--data DIR`",
        ) from error
    if found == FORMAT or (found is None and not is_used):
        return
    seen = "no such file" if found is None else f"`{found[:_SHOWN_CHARS_MAX]}`"
    raise StartError(
        f"the data directory `{directory}` was written by an incompatible version: expected "
        f"`{FORMAT}` in its file `{FORMAT_FILE_NAME}`, found {seen}",
        hint="nothing was changed; run the version that wrote it, or start with an empty directory",
    )


def record_data_format(directory: Path) -> None:
    """Durably write the format to a data directory that no node has used yet.

    Raises:
        StartError: The directory has another format.
        OSError: The file cannot be written.
    """
    check_data_format(directory)
    if not file_status.exists(file := directory / FORMAT_FILE_NAME):
        replace_file(file, f"{FORMAT}\n".encode())
