"""Tracking of asyncio tasks that outlive a request, such as cache fills and revalidations.

The event loop holds only weak references to tasks, so this module holds strong ones. It also logs
unhandled exceptions and cancels the tasks at shutdown.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any, TypeVar

from neuro.util.service import Service

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Coroutine

_log = logging.getLogger("neuro.edge")
_T = TypeVar("_T")


class BackgroundTasks(Service):
    """A set of running background tasks that logs their failures and can cancel them all."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    @property
    def count(self) -> int:
        """The number of running background tasks."""
        return len(self._tasks)

    def spawn(self, work: Coroutine[Any, Any, _T]) -> asyncio.Task[_T]:
        """Run a coroutine as a background task, and hold a reference until it finishes."""
        task = asyncio.get_running_loop().create_task(work)
        self.adopt(task)
        return task

    def adopt(self, task: asyncio.Task[Any]) -> None:
        """Track an already running task as a background task."""
        self._tasks.add(task)
        task.add_done_callback(self._on_done)

    async def _lifespan(self) -> AsyncIterator[None]:
        """At the end, cancel all tasks, and wait up to 5 seconds for them to finish."""
        yield
        if tasks := [task for task in self._tasks if task.cancel()]:
            await asyncio.wait(tasks, timeout=5)

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            _log.error("background task failed", exc_info=task.exception())
