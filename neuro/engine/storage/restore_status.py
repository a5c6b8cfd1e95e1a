"""Status of restoring the cache after a restart. The native library scans the arena itself."""

from __future__ import annotations

from dataclasses import dataclass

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
