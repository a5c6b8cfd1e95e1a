"""Tasks that live as long as the node.

Owns what happens when one of them fails: it is logged, and begins again. A loop that ended in
silence would leave a node that looks well and has stopped to do a part of its work. And
that none of them ends before the thread that it waits for.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

_log = logging.getLogger("neuro")
_T = TypeVar("_T")

AGAIN_S: Final = 1.0
"""Before a loop that failed begins again: a fault that stays does not fill the log."""


def keep_running(
    work: Callable[[], Coroutine[Any, Any, None]], name: str, *, again_s: float = AGAIN_S
) -> asyncio.Task[None]:
    """A task that runs `work` until it returns or is cancelled, whatever it raises."""
    return asyncio.get_running_loop().create_task(_repeat(work, name, again_s), name=name)


async def finish_in_thread(call: Callable[[], _T]) -> _T:
    """As `asyncio.to_thread`, but a cancellation waits for the call: what it uses may be closed
    as soon as the task has ended."""
    running = asyncio.get_running_loop().run_in_executor(None, call)
    try:
        return await asyncio.shield(running)
    finally:
        if not running.done():
            await asyncio.wait((running,))


async def _repeat(work: Callable[[], Coroutine[Any, Any, None]], name: str, again_s: float) -> None:
    while True:
        try:
            await work()
        except Exception:  # noqa: BLE001  (whatever it was, the node needs this loop)
            _log.exception("background task failed, restarting", extra={"task": name})
            await asyncio.sleep(again_s)
        else:
            return
