"""Read access to the engine's state of request collapsing (zig/src/shared/cache_lock.zig)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.abi import calls

if TYPE_CHECKING:
    from neuro.native import Engine


class CacheLocks:
    """The fetches in progress and the hit-for-miss marks, by request collapsing key."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def uncacheable_for_ms(self, key: bytes) -> int:
        """Return how much longer requests for this key are not collapsed."""
        return calls.find_uncacheable_ms(self._engine, key) or 0

    def waiting(self, key: bytes) -> int | None:
        """Return how many requests wait for the fetch of this key, or None if there is none."""
        return calls.count_waiters(self._engine, key)
