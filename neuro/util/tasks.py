"""Helpers for long-running asyncio tasks: restarts, time slices, and waiting without polling.

A loop that died silently would leave a node that looks healthy but has stopped part of its work.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from time import monotonic, thread_time
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable

_log = logging.getLogger("neuro")

_POLL_S: Final = 0.02
_ROUNDING_S: Final = 0.002
IDLE_S: Final = 5.0
"""Longest sleep of a task that waits for changes. It covers the inputs that nothing announces."""
RESTART_DELAY_S: Final = 1.0
"""Delay before a failed loop restarts, so that a persistent error does not flood the log."""
SLICE_S: Final = 0.005
"""CPU time after which a batch of work yields to the event loop. Clients choose the cost of each
item, so a limit on their number is not enough.
"""


def keep_running(
    work: Callable[[], Coroutine[Any, Any, None]],
    name: str,
    *,
    restart_delay_s: float = RESTART_DELAY_S,
) -> asyncio.Task[None]:
    """Start a task that runs `work`, logging any exception and restarting it after a delay."""
    return asyncio.get_running_loop().create_task(_repeat(work, name, restart_delay_s), name=name)


class TimeSlice:
    """The next `SLICE_S` of this thread's CPU time."""

    def __init__(self) -> None:
        self._until_s = thread_time() + SLICE_S
        self._earliest_s = monotonic() + SLICE_S

    @property
    def is_over(self) -> bool:
        """Whether the caller must now yield to the event loop."""
        # Only the CPU clock needs a system call.
        return monotonic() >= self._earliest_s and thread_time() >= self._until_s


async def run_in_slices(
    steps: Iterable[object], context: contextlib.AbstractContextManager[object] | None = None
) -> None:
    """Exhaust `steps`, usually a generator, and yield to the event loop after each `SLICE_S`.

    Args:
        context: Entered for each slice, such as a CPU budget.
    """
    iterator = iter(steps)
    while True:
        with context or contextlib.nullcontext():
            time_slice = TimeSlice()
            if not any(time_slice.is_over for _ in iterator):
                return
        await asyncio.sleep(0)


async def finish_in_thread[T](call: Callable[[], T]) -> T:
    """Run `call` in a thread like `asyncio.to_thread`, but wait for it to finish if canceled.

    The caller can then safely close the resources that `call` uses once the task has ended.
    """
    running = asyncio.get_running_loop().run_in_executor(None, call)
    try:
        return await asyncio.shield(running)
    finally:
        if not running.done():
            await asyncio.wait((running,))


async def wait_until(condition: Callable[[], object], timeout_s: float) -> bool:
    """Poll a condition for up to `timeout_s`, and return whether it holds."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while not condition():
                await asyncio.sleep(_POLL_S)
    return bool(condition())


async def _repeat(
    work: Callable[[], Coroutine[Any, Any, None]], name: str, restart_delay_s: float
) -> None:
    while True:
        try:
            await work()
        except Exception:  # noqa: BLE001  (the loop must survive any error)
            _log.exception("background task failed, restarting", extra={"task": name})
            await asyncio.sleep(restart_delay_s)
        else:
            return


async def sleep_until_tick(interval_s: float) -> None:
    """Sleep until the loop's clock reaches the next multiple of `interval_s`.

    Periodic tasks then share their wake-ups, which cost more than the work of most of them.
    """
    await asyncio.sleep(find_tick_delay_s(interval_s))


def find_tick_delay_s(interval_s: float) -> float:
    """Return the time until the loop's clock reaches the next multiple of `interval_s`."""
    # uvloop rounds to milliseconds, so the previous sleep may have ended just before its tick.
    now_s = asyncio.get_running_loop().time()
    return interval_s - (now_s + _ROUNDING_S) % interval_s + _ROUNDING_S


class Changes:
    """A source of notifications for tasks that work in ticks, and sleep while nothing happens."""

    def __init__(self) -> None:
        self.count = 0
        self.sleepers: set[asyncio.Future[bool]] = set()

    def notify(self) -> None:
        """Give every `Watcher` another tick, including one whose task is not waiting right now."""
        self.count += 1
        while self.sleepers:
            _resolve(self.sleepers.pop(), True)

    async def wait_until(self, condition: Callable[[], object], timeout_s: float) -> bool:
        """Check a condition at each notification, and return whether it held within `timeout_s`."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + timeout_s
        while not condition():
            if not await self.sleep(deadline_s - loop.time()):
                return bool(condition())
        return True

    async def sleep(self, timeout_s: float) -> bool:
        """Return True at the next notification, or False after `timeout_s`."""
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[bool] = loop.create_future()
        timer = loop.call_later(timeout_s, _resolve, woken, False)
        self.sleepers.add(woken)
        try:
            return await woken
        finally:
            timer.cancel()
            self.sleepers.discard(woken)


class Watcher:
    """One task's wait for `Changes`. The first wait always ends at the next tick."""

    def __init__(self, changes: Changes, tick_s: float, idle_s: float = IDLE_S) -> None:
        self._changes, self._tick_s, self._idle_s = changes, tick_s, idle_s
        self._seen_count = -1

    async def wait(self, *, is_busy: bool = False, due_in_s: float = math.inf) -> None:
        """Sleep until the first tick after a change or after `due_in_s`, but at most for `idle_s`.

        Args:
            is_busy: Whether the task needs the next tick even without a change.
        """
        if is_busy or self._seen_count != self._changes.count or await self._sleep(due_in_s):
            await sleep_until_tick(self._tick_s)
        self._seen_count = self._changes.count

    async def _sleep(self, due_in_s: float) -> bool:
        """Return True at a change or at the deadline, and False at the end of `idle_s`."""
        idle_s = find_tick_delay_s(self._idle_s)
        return await self._changes.sleep(min(due_in_s, idle_s)) or due_in_s < idle_s


def _resolve(future: asyncio.Future[bool], result: bool) -> None:
    if not future.done():
        future.set_result(result)
