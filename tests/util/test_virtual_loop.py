"""The event loop of the marker `virtual_time`."""

from __future__ import annotations

import asyncio
import threading
import time

import pytest

pytestmark = pytest.mark.virtual_time


async def test_clock_jumps_to_the_next_timer() -> None:
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    for _ in range(1_000):
        await asyncio.sleep(0.1)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(asyncio.Event().wait(), 3_600)
    assert loop.time() - started_s == pytest.approx(3_700)


async def test_work_in_a_thread_takes_no_time() -> None:
    async with asyncio.timeout(0.001):
        await asyncio.to_thread(time.sleep, 0.02)


async def test_shutdown_of_the_executor_takes_no_virtual_time() -> None:
    loop = asyncio.get_running_loop()
    started = threading.Event()

    def work() -> None:
        started.set()
        time.sleep(0.05)

    job = loop.run_in_executor(None, work)
    started.wait()
    job.cancel()  # The thread continues, so the shutdown has to wait for it.
    async with asyncio.timeout(1):
        await loop.shutdown_default_executor()
