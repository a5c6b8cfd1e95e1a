"""Status of restoring the cache after a restart, and the arena's identity file.

The identity file records whose responses the arena holds. The native library scans the arena
itself.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from neuro.errors import InvalidArgument
from neuro.util import file_status
from neuro.util.atomic_files import replace_file

IDENTITY_SUFFIX = ".identity"
IDENTITY_BYTES_MAX = 4096

_REASONS = {
    "other_schema": "the cache file was written by a version with a different file format",
    "other_layout": (
        "the cache file was written by a version with different size classes or object headers"
    ),
    "damaged": "the superblock of the cache file is corrupt",
    "gave_up": "five consecutive processes exited while scanning the cache file",
    "clock_back": "the system clock moved backward, which would make expired objects fresh again",
}


@dataclass(frozen=True, slots=True)
class RestoreStatus:
    """Progress and results of the recovery scan that restores objects after a restart.

    `previous` is `none` (no file), `clean`, `killed`, `crashed` (bodies are verified before
    serving), or the reason why the file was emptied. `torn` counts incomplete object headers, and
    `superseded` counts objects that had been removed or replaced.
    """

    objects: int
    bytes: int
    torn: int
    superseded: int
    duration_us: int
    previous: str
    is_scanning: bool

    @property
    def drop_reason(self) -> str | None:
        """Explanation of why the previous cache file was discarded, or None if it was not."""
        return _REASONS.get(self.previous)


def claim_arena(path: Path, identity: bytes) -> bool:
    """Delete the arena file at `path` unless it belongs to `identity`, and record the identity.

    The arena is deleted first, so a crash cannot leave it with the wrong identity. The caller must
    hold the data directory's lock.

    Returns:
        False if an arena was deleted.

    Raises:
        InvalidArgument: The identity is empty or longer than `IDENTITY_BYTES_MAX`.
        OSError: The identity file cannot be written.
    """
    if not 0 < len(identity) <= IDENTITY_BYTES_MAX:
        raise InvalidArgument(
            f"invalid cache identity: expected 1 to {IDENTITY_BYTES_MAX} bytes, got "
            f"{len(identity)}",
            argument="identity",
        )
    identity_file = path.with_name(path.name + IDENTITY_SUFFIX)
    if file_status.exists(identity_file) and identity_file.read_bytes() == identity:
        return True
    was_there = file_status.exists(path)
    path.unlink(missing_ok=True)
    replace_file(identity_file, identity)
    return not was_there
