"""Background loops restart after an exception."""

from __future__ import annotations

import asyncio
import threading

import pytest

from neuro.util.tasks import Changes, Watcher, finish_in_thread, keep_running


async def test_failed_loop_is_logged_and_restarted(
    caplog: pytest.LogCaptureFixture,
) -> None:
    runs = 0

    async def work() -> None:
        nonlocal runs
        runs += 1
        if runs < 3:
            raise ValueError("a fault")

    await asyncio.wait_for(keep_running(work, "work", restart_delay_s=0), 30)
    assert (runs, len(caplog.records)) == (3, 2)


async def test_a_loop_ends_when_it_is_cancelled() -> None:
    begun = asyncio.Event()

    async def work() -> None:
        begun.set()
        await asyncio.Event().wait()

    task = keep_running(work, "work")
    await begun.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_a_task_that_is_cancelled_ends_only_with_its_thread() -> None:
    may_end = threading.Event()
    task = asyncio.create_task(finish_in_thread(lambda: may_end.wait(30)))
    await asyncio.sleep(0)
    task.cancel()
    ended, _ = await asyncio.wait((task,), timeout=0.05)
    may_end.set()
    assert not ended
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_watcher_sleeps_until_a_change_or_a_deadline_and_misses_none() -> None:
    changes = Changes()
    watcher = Watcher(changes, 0.001, idle_s=1e9)
    async with asyncio.timeout(30):
        await watcher.wait()
        sleeping = asyncio.create_task(watcher.wait())
        assert not (await asyncio.wait([sleeping], timeout=0.02))[0]
        changes.notify()
        await sleeping
        changes.notify()  # While the task is working.
        await watcher.wait()
        await watcher.wait(due_in_s=-1)
        await watcher.wait(is_busy=True)
    assert not changes.sleepers
