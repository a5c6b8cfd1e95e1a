"""The names of the cache status of a response."""

from __future__ import annotations

from typing import Final

WORDS: Final = (
    *(b"HIT", b"MISS", b"REVALIDATED", b"STALE", b"COLLAPSED", b"BYPASS", b"ERROR", b"OBJECT"),
    b"PREFETCHED",
)
"""The name of each `Outcome` in X-Cache and the access log."""
