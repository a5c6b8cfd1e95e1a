"""Fairness and limits of the image queue."""

from __future__ import annotations

import asyncio
import functools

import pytest

from neuro.features.images.conversion_queue import JOBS_MAX, ConversionQueue
from neuro.features.images.converter import Result


async def run_burst(senders: list[bytes], size_bytes: int, timeout_s: float = 60) -> list[bytes]:
    """Queue one conversion for each `site/client`, and return those that ran, in order."""
    queue, worker = ConversionQueue(), asyncio.Lock()
    order: list[bytes] = []

    async def convert(sender: bytes) -> bytes:
        async with worker:
            for _ in range(5):
                await asyncio.sleep(0)
            order.append(sender)
        return sender

    async def submit(sender: bytes) -> bytes | Result:
        own = queue.select(*sender.split(b"/"))
        return await own.run(functools.partial(convert, sender), size_bytes, 1000, timeout_s)

    results = await asyncio.gather(*map(submit, senders))
    assert results.count(Result.BUSY) == len(senders) - len(order)
    return order


async def test_many_clients_of_one_site_do_not_delay_another_site() -> None:
    assert (await run_burst([*(b"a/%d" % number for number in range(50)), b"b/1"], 1))[1] == b"b/1"


@pytest.mark.parametrize(("size_bytes", "admitted"), [(1, JOBS_MAX // 2), (100, 5), (600, 1)])
async def test_one_client_neither_fills_the_queue_nor_delays_another(
    size_bytes: int, admitted: int
) -> None:
    order = await run_burst([b"a/1"] * JOBS_MAX + [b"a/2"], size_bytes)
    assert (order.index(b"a/2"), order.count(b"a/1")) == (1, admitted)


async def test_deadline_drops_only_conversions_that_have_not_started() -> None:
    assert await run_burst([b"a/1", b"a/1", b"a/2"], 1, timeout_s=0) == [b"a/1"]
