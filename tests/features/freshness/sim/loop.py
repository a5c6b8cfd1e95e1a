"""An event loop in virtual time, without I/O, threads or context variables.

`VirtualLoop` makes a system call for each step, and asyncio's own handles would take a fifth of a
run's time.
"""

from __future__ import annotations

import asyncio
import heapq
from collections import deque
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from tests.support.virtual_loop import START_S

if TYPE_CHECKING:
    from collections.abc import Callable

_TICK_S: Final = 1e-6
"""Added to each wait, so that rounding cannot stop the clock."""


class _Call:
    """A scheduled callback, with the interface of `asyncio.Handle` that the product uses."""

    __slots__ = ("arguments", "callback")

    def __init__(self, callback: Callable[..., object], arguments: tuple[object, ...]) -> None:
        self.callback: Callable[..., object] | None = callback
        self.arguments = arguments

    def cancel(self) -> None:
        self.callback = None


class Loop(asyncio.BaseEventLoop):
    """Runs the callbacks in the order of their times, and then of their creation."""

    def __init__(self) -> None:
        super().__init__()
        self._now_s = START_S
        self._calls: deque[_Call] = deque()
        self._timers: list[tuple[float, int, _Call]] = []
        self._numbers = count()

    def time(self) -> float:
        return self._now_s

    def call_soon(  # type: ignore[override]
        self, callback: Any, *arguments: Any, context: object = None
    ) -> Any:
        call = _Call(callback, arguments)
        self._calls.append(call)
        return call

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Any, *arguments: Any, context: Any = None
    ) -> Any:
        return self.call_at(self._now_s + delay, callback, *arguments)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Any, *arguments: Any, context: Any = None
    ) -> Any:
        call = _Call(callback, arguments)
        heapq.heappush(self._timers, (when, next(self._numbers), call))
        return call

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, function: Any, *arguments: Any
    ) -> Any:
        future = self.create_future()
        future.set_result(function(*arguments))
        return future

    def _run_once(self) -> None:
        calls, timers = self._calls, self._timers
        if not calls:
            while timers and timers[0][2].callback is None:
                heapq.heappop(timers)
            assert timers, "all tasks wait for each other"
            self._now_s = max(self._now_s, timers[0][0] + _TICK_S)
        while timers and timers[0][0] <= self._now_s:
            calls.append(heapq.heappop(timers)[2])
        for _ in range(len(calls)):
            call = calls.popleft()
            if call.callback is not None:
                self._run_call(call.callback, call.arguments)

    def _run_call(self, callback: Callable[..., object], arguments: tuple[object, ...]) -> None:
        try:
            callback(*arguments)
        except Exception as error:
            self.call_exception_handler({"message": "callback failed", "exception": error})
