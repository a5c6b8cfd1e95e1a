"""The lifecycle of every component that has background tasks or holds resources.

A service is an asynchronous context manager. It is ready when it has been entered, and its tasks
have ended when it has exited. Its owner enters it on an exit stack, so services stop in the reverse
order of their start, also if a later one fails to start:

    class Sweeper(Service):
        async def _lifespan(self) -> AsyncIterator[None]:
            self._load()
            async with run_tasks(self._sweep_periodically):
                yield
            self._save()

A service with reloadable settings also has `prepare`, which does everything that can fail and
returns a `Commit`. The node commits only after all services have prepared.

`asyncio.TaskGroup` does not fit here. It cancels the task that entered it when a child fails, so
one failed loop would stop the whole node.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Self

from neuro.util.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Coroutine


Commit = Callable[[], None]
"""Activates a configuration that a service has prepared. It neither fails nor waits."""


class Service:
    """An asynchronous context manager whose start and stop are written as one generator."""

    async def _lifespan(self) -> AsyncIterator[None]:
        """Start the service, yield once when it is ready, and then stop it.

        The code after `yield` always runs, because the owner's exceptions are not raised here.
        """
        yield

    async def __aenter__(self) -> Self:
        self.__lifespan = self._lifespan()
        await anext(self.__lifespan)
        return self

    async def __aexit__(self, *error: object) -> None:
        await anext(self.__lifespan, None)


@contextlib.asynccontextmanager
async def run_tasks(*loops: Callable[[], Coroutine[Any, Any, None]]) -> AsyncIterator[None]:
    """Run each function in a task until the context exits. One that fails is logged and rerun."""
    # `func` is the function of a `functools.partial`, which has no name of its own.
    tasks = [keep_running(loop, getattr(loop, "func", loop).__qualname__) for loop in loops]
    try:
        yield
    finally:
        await cancel_tasks(*tasks)


async def cancel_tasks(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel the tasks and wait until they have ended, ignoring their results and any None."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    await asyncio.gather(*started, return_exceptions=True)
