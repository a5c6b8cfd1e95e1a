"""What a store found in its data directory when it was opened.

Owns the words for it and the note that says whose responses the arena holds. Never reads the arena:
the native library does.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from neuro.errors import InvalidArgument
from neuro.storage.atomic_files import replace_file

IDENTITY_SUFFIX = ".identity"
IDENTITY_BYTES_MAX = 4096

_REASONS = {
    "other_schema": "the cache file was written by a version with a different file format",
    "other_layout": (
        "the cache file was written by a version with different size classes or object headers"
    ),
    "other_size": "the configured cache size has changed",
    "damaged": "the superblock of the cache file is corrupt",
    "gave_up": "five consecutive processes exited while scanning the cache file",
    "clock_back": "the system clock moved backward, which would make expired objects fresh again",
}


@dataclass(frozen=True, slots=True)
class Attachment:
    """How far the scan for earlier objects is.

    `previous` is `none` (nothing was there), `clean`, `killed`, `crashed` (bodies are checked
    before they are served), or why the file was emptied. `torn` counts headers that were not whole,
    `superseded` objects that had been removed or replaced.
    """

    objects: int
    bytes: int
    torn: int
    superseded: int
    duration_us: int
    previous: str
    is_scanning: bool

    @classmethod
    def from_mapping(cls, figures: Mapping[str, Any]) -> Attachment:
        """Reads what `Slab.attachment()` gives."""
        return cls(**figures)

    @property
    def drop_reason(self) -> str | None:
        """Why what was there was dropped; None: it was not."""
        return _REASONS.get(self.previous)


def claim_arena(path: Path, identity: bytes) -> bool:
    """Makes sure that the arena file at `path` holds responses of this identity only.

    One of another identity is removed before the note is changed, so a crash between the two leaves
    nothing to be mixed up. The caller holds the directory's lock.

    Returns:
        False when an arena was removed.

    Raises:
        InvalidArgument: the identity is empty or longer than IDENTITY_BYTES_MAX.
        OSError: the note cannot be written.
    """
    if not 0 < len(identity) <= IDENTITY_BYTES_MAX:
        raise InvalidArgument(
            f"invalid cache identity: expected 1 to {IDENTITY_BYTES_MAX} bytes, got "
            f"{len(identity)}",
            argument="identity",
        )
    note = path.with_name(path.name + IDENTITY_SUFFIX)
    if note.exists() and note.read_bytes() == identity:
        return True
    was_there = path.exists()
    path.unlink(missing_ok=True)
    replace_file(note, identity)
    return not was_there
