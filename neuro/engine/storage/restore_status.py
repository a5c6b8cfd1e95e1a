"""Status of restoring the cache after a restart. The native library scans the arena itself."""

from __future__ import annotations

from dataclasses import dataclass

_REASONS = {
    "old_schema": "they were stored by a version with another format",
    "clock_back": "the system clock moved backward, which would make expired responses fresh again",
}


@dataclass(frozen=True, slots=True)
class RestoreStatus:
    """Progress and results of the recovery scan that restores objects after a restart.

    `previous` is `none` (no file), `clean`, `killed` or `crashed` (bodies are verified before
    serving). `torn` counts incomplete object headers, and `superseded` counts objects that had been
    removed or replaced.
    """

    objects: int
    bytes: int
    torn: int
    superseded: int
    duration_us: int
    previous: str
    is_scanning: bool
    discarded: str = "none"

    @property
    def discard_reason(self) -> str | None:
        """Why only the uploads are restored, or None if the cached responses are restored too."""
        return _REASONS.get(self.discarded)
