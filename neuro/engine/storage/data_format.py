"""Checks the versions of a data directory and of its files, before anything is written there."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from neuro.config import data_files
from neuro.errors import StartError
from neuro.util import file_status
from neuro.util.stored_format import HEAD_BYTES

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.util.stored_format import StoredFormat

LOCK_FILE_NAME: Final = "lock"
_SHOWN_CHARS_MAX: Final = 40
_TAG_LINE: Final = f"{data_files.DIRECTORY.tag}\n".encode()


def check_data_format(directory: Path) -> None:
    """Check that this release can open all files in `directory`. This writes nothing.

    Raises:
        StartError: A file has a newer version, or the directory's version is unknown.
    """
    for stored in data_files.list_formats():
        # The file's loader reports an error, or sets the file aside.
        with contextlib.suppress(OSError):
            for path in stored.list_files(directory):
                with contextlib.suppress(OSError):
                    _reject_newer_file(stored, path)
    file = data_files.DIRECTORY.locate(directory)
    try:
        # In this order, because a starting node writes the format before the other two files.
        is_used = any(
            file_status.is_file(directory / name)
            for name in (LOCK_FILE_NAME, data_files.NODE_NAME.pattern)
        )
        found = file.read_text("ascii", "replace").strip() if file_status.is_file(file) else None
    except OSError as error:
        raise StartError(
            f"cannot use the data directory `{directory}`: {error.strerror}",
            hint="choose a directory that this user can write with `--data DIR`",
        ) from error
    known = [f"neurocache-data-{each}" for each in range(1, data_files.DIRECTORY.version + 1)]
    if found in known or (found is None and not is_used):
        return
    seen = "no such file" if found is None else f"`{found[:_SHOWN_CHARS_MAX]}`"
    raise StartError(
        f"the data directory `{directory}` has an unknown format: expected "
        f"`{data_files.DIRECTORY.tag}` in `{file}`, found {seen}",
        hint="nothing was changed; if version 0.7 or later has written the directory, write the "
        "expected text to that file",
    )


def _reject_newer_file(stored: StoredFormat, path: Path) -> None:
    with path.open("rb") as file:
        version = stored.parse_version(file.read(HEAD_BYTES))
    if version > stored.version:
        raise StartError(
            f"`{path}` was written by a newer version of NeuroCache: its format has version "
            f"{version}, and this program reads up to {stored.version}",
            hint="nothing was changed; run the version that wrote it, or a later one",
        )


def create_data_format(directory: Path) -> None:
    """Durably write the format to a data directory that no node has used yet.

    Raises:
        StartError: The directory cannot be opened; see `check_data_format`.
        OSError: The file cannot be written.
    """
    check_data_format(directory)
    if not file_status.exists(file := data_files.DIRECTORY.locate(directory)):
        data_files.DIRECTORY.write(file, _TAG_LINE)


def raise_data_format(directory: Path) -> None:
    """Make older releases reject the directory. A failure is logged.

    Call this only after a successful start, because a failed upgrade returns to the old release.
    """
    file = data_files.DIRECTORY.locate(directory)
    with contextlib.suppress(OSError):
        if data_files.DIRECTORY.parse_version(file.read_bytes()) < data_files.DIRECTORY.version:
            data_files.DIRECTORY.save(file, _TAG_LINE)
