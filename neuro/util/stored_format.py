"""Versions of stored files, and the one way to load and save a small state file.

A file states its version with a tag, `neurocache-NAME-VERSION`. The tag is its first line, the
first item of its MessagePack array, or the first member, `format`, of its JSON object. A file
without a tag has version 1.

An older file is converted in memory when it is loaded, and replaced atomically at the next save, so
a crash leaves one complete version. An unreadable file is renamed, so that no save overwrites it.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.errors import NeuroCacheError
from neuro.util import file_status
from neuro.util.atomic_files import replace_file, sync_directory
from neuro.util.invariants import check

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

_log = logging.getLogger("neuro.server")

UNREADABLE_SUFFIX: Final = ".unreadable-"
"""Precedes the number in the name of a file that has been set aside."""
UNREADABLE_COPIES_MAX: Final = 8
"""Bounds the disk space if a file is damaged repeatedly. The last copy is then replaced, because
the first ones have the state from before the fault.
"""
HEAD_BYTES: Final = 16 << 10
"""How much of a file is read to find its version. A Raft log first lists up to 64 members."""
_BEFORE_TAG: Final = rb'(?:[\x91-\x9f](?:[\xa0-\xbf]|\xd9.)|\{\s*"format":\s*")?'
_CONTENT_ERRORS: Final = (
    *(ValueError, TypeError, LookupError, AttributeError),
    *(ArithmeticError, RecursionError, NeuroCacheError),
)
"""What a decoder raises if the content does not have the expected syntax or structure."""

_RESOURCE_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""They say nothing about the file, which therefore keeps its name."""

type Decoder[T] = Callable[[bytes], T]


@dataclass(frozen=True, slots=True)
class StoredFormat:
    """One kind of file in a data directory, and the version of it that this release writes."""

    name: str
    pattern: str
    """The path below the data directory, or a glob pattern if there are several files."""
    version: int = 1
    header: bytes | None = None
    """For a binary format without a tag, a regular expression that matches the start of the file.
    It captures the version.
    """
    decode_number: Callable[[bytes], int] = int
    """Converts what `header` captures. By default, that has decimal digits."""
    bytes_max: int = 128 << 20
    """A larger file is unreadable, which bounds the memory for loading it."""

    @property
    def tag(self) -> str:
        """The text with which a file states that it has the current version."""
        return f"neurocache-{self.name}-{self.version}"

    def locate(self, data_dir: Path) -> Path:
        """Return the path of the only file of this format."""
        return data_dir / self.pattern

    def list_files(self, data_dir: Path) -> list[Path]:
        """Return the files of this format, except temporary ones and those that were set aside."""
        found = (path for path in data_dir.glob(self.pattern) if file_status.is_file(path))
        return sorted(path for path in found if not is_leftover(path))

    def parse_version(self, content: bytes) -> int:
        """Return the version that a file's first `HEAD_BYTES` state, or 1 if they state none."""
        tag = rb"%bneurocache-%b-(\d{1,9})" % (_BEFORE_TAG, re.escape(self.name).encode())
        if match := re.match(tag, content, re.DOTALL):
            return int(match[1])
        if self.header and (match := re.match(self.header, content, re.DOTALL)):
            return self.decode_number(match[1])
        return 1

    def read[T](
        self, path: Path, decode: Decoder[T], older: Mapping[int, Decoder[T]] | None = None
    ) -> T:
        """Read and decode a file, without changing anything. This blocks.

        Args:
            decode: Parses and validates the complete content of the current version, with its tag.
            older: The migrations: a decoder for each earlier version that has been released.

        Raises:
            OSError: The file is missing or cannot be read.
            ValueError: The content is invalid, or has a version without a decoder.
        """
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_size > self.bytes_max:
                raise ValueError(f"the file is larger than {self.bytes_max} bytes")
            content = file.read()
        version = self.parse_version(content)
        decoders = {**(older or {}), self.version: decode}
        if version not in decoders:
            raise ValueError(f"expected version {self.version} of the format, found {version}")
        try:
            return decoders[version](content)
        except _CONTENT_ERRORS as error:
            raise ValueError(f"invalid content: {error}") from error

    def load[T](
        self, path: Path, decode: Decoder[T], older: Mapping[int, Decoder[T]] | None = None
    ) -> T | None:
        """Like `read`, but return None for a missing file, and set an unreadable one aside.

        Only the process that has locked the data directory may call this.
        """
        try:
            return self.read(path, decode, older)
        except FileNotFoundError, NotADirectoryError:
            return None
        except (OSError, ValueError) as error:
            if isinstance(error, OSError) and error.errno in _RESOURCE_ERRORS:
                _log.warning("state file not read", extra={"file": str(path), "reason": str(error)})
            else:
                set_aside(path, str(error))
            return None

    def write(self, path: Path, content: bytes, *, is_durable: bool = True) -> None:
        """Replace a file atomically, and create its directory if necessary. This blocks.

        Args:
            content: The complete file. From version 2 on, it must start with `tag`.

        Raises:
            OSError: The file cannot be written.
        """
        check(self.parse_version(content) == self.version, "a stored file must state its version")
        path.parent.mkdir(mode=0o700, exist_ok=True)
        replace_file(path, content, is_durable=is_durable)

    def save(self, path: Path, content: bytes, *, is_durable: bool = True) -> bool:
        """Like `write`, but log a failure and return False."""
        try:
            self.write(path, content, is_durable=is_durable)
        except OSError as error:
            _log.warning("state file not saved", extra={"file": str(path), "reason": str(error)})
            return False
        return True

    def save_or_delete(self, path: Path, content: bytes) -> bool:
        """Like `save`, but delete the old file after a failure, which works on a full disk too.

        This is for a file whose absence is safe, but whose outdated content is not.
        """
        if self.save(path, content):
            return True
        delete_file(path)
        return False


def delete_file(path: Path) -> None:
    """Durably delete a file, if it exists and the file system permits that."""
    with contextlib.suppress(OSError):
        path.unlink()
        sync_directory(path.parent)


def is_leftover(path: Path) -> bool:
    """Whether a file is the temporary file of a save, or has been set aside."""
    is_temporary = path.name.startswith(".") and path.name.endswith(".new")
    return is_temporary or UNREADABLE_SUFFIX in path.name


def set_aside(path: Path, reason: str, *, keeps_name: bool = False) -> Path | None:
    """Rename an unreadable file to `NAME.unreadable-N`, and log that.

    Args:
        keeps_name: Whether the file also keeps its name until it is replaced, because a missing
            file would hide the damage from the next start.

    Returns:
        The new path, or None if the file cannot be renamed, as on a read-only file system.
    """
    numbers = range(1, UNREADABLE_COPIES_MAX + 1)
    copies = [path.with_name(f"{path.name}{UNREADABLE_SUFFIX}{number}") for number in numbers]
    copy = next((each for each in copies if not os.path.lexists(each)), copies[-1])
    try:
        if keeps_name:
            copy.unlink(missing_ok=True)
            copy.hardlink_to(path)
        else:
            path.replace(copy)
    except OSError as error:
        _log.warning(
            "unreadable file ignored",
            extra={"file": str(path), "reason": reason, "rename_error": error.strerror},
        )
        return None
    _log.warning(
        "unreadable file renamed",
        extra={"file": str(path), "reason": reason, "renamed_to": str(copy)},
    )
    return copy
