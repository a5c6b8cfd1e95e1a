"""Measures how a batch is divided among iterations of the event loop, without real time."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Any

from neuro.util import tasks
from tests.support.edge import poll_until

if TYPE_CHECKING:
    import pytest


class Meter:
    """Counts the calls of one function in each iteration of the event loop.

    It replaces the clocks of time slices with one that each call advances by a whole time slice.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.calls = Counter[int]()
        self._monkeypatch = monkeypatch
        self._iteration = 0
        for clock in ("monotonic", "thread_time"):
            monkeypatch.setattr(tasks, clock, lambda: 2 * tasks.SLICE_S * self.calls.total())

    def watch(self, owner: object, name: str) -> None:
        function = getattr(owner, name)

        def count(*args: Any, **options: Any) -> Any:
            if not self.calls[self._iteration]:
                asyncio.get_running_loop().call_soon(self._advance)
            self.calls[self._iteration] += 1
            return function(*args, **options)

        self._monkeypatch.setattr(owner, name, count)

    async def find_longest_run(self, count: int) -> int:
        """Wait for `count` calls, and return the most in one iteration."""
        await poll_until(lambda: self.calls.total() >= count)
        return max(self.calls.values())

    def _advance(self) -> None:
        self._iteration += 1
