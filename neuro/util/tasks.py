"""Helpers for long-running asyncio tasks: restart after a failure, and safe waiting for a thread.

A loop that died silently would leave a node that looks healthy but has stopped part of its work.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

_log = logging.getLogger("neuro")
_T = TypeVar("_T")

_POLL_S: Final = 0.02
_ROUNDING_S: Final = 0.002
RESTART_DELAY_S: Final = 1.0
"""Delay before a failed loop restarts, so that a persistent error does not flood the log."""


def keep_running(
    work: Callable[[], Coroutine[Any, Any, None]],
    name: str,
    *,
    restart_delay_s: float = RESTART_DELAY_S,
) -> asyncio.Task[None]:
    """Start a task that runs `work`, logging any exception and restarting it after a delay."""
    return asyncio.get_running_loop().create_task(_repeat(work, name, restart_delay_s), name=name)


async def finish_in_thread(call: Callable[[], _T]) -> _T:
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
