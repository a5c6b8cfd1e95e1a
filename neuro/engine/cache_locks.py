"""Read access to the engine's state of request collapsing (zig/src/shared/cache_lock.zig)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.engine.abi_constants import Control

if TYPE_CHECKING:
    from neuro.native import Engine


class CacheLocks:
    """The fetches in progress and the hit-for-miss marks, by request collapsing key."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def uncacheable_for_ms(self, key: bytes) -> int:
        """Return how much longer requests for this key are not collapsed."""
        return max(0, self._engine.control(Control.UNCACHEABLE_FOR, key))

    def waiting(self, key: bytes) -> int | None:
        """Return how many requests wait for the fetch of this key, or None if there is none."""
        count = self._engine.control(Control.COUNT_WAITERS, key)
        return None if count < 0 else count
