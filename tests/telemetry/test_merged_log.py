"""Merging the access log streams of several members into one."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest

from neuro.telemetry.access_log_tail import (
    AccessTap,
    LineFilter,
    TapInvalid,
    merge_streams,
    stream_events,
)

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator


async def send(*blocks: str, error: str = "") -> AsyncGenerator[str]:
    for block in blocks:
        yield block
    if error:
        raise TapInvalid(error)


async def test_events_stay_complete_and_a_failed_member_is_reported() -> None:
    tap = AccessTap()
    split = send("", 'data: {"a"', ':1}\n\ndata: {"a":2}\n', "\n")
    streams = {1: stream_events(tap, LineFilter()), 2: split, 3: send(error="it is down")}
    merged = merge_streams(streams, 1)
    assert await anext(merged) == ""
    assert {await anext(merged) for _ in range(5)} == {
        ": follows\n\n",
        'data: {"node":2,"a":1}\n\n',
        'data: {"node":2,"a":2}\n\n',
        'event: excluded\ndata: {"node": 2, "error": "the connection has ended"}\n\n',
        'event: excluded\ndata: {"node": 3, "error": "it is down"}\n\n',
    }


async def test_closing_the_merged_stream_at_once_unsubscribes() -> None:
    changed = asyncio.Event()
    tap = AccessTap(on_change=changed.set)
    merged = merge_streams({1: stream_events(tap, LineFilter())}, 1)
    await anext(merged)
    changed.clear()
    await merged.aclose()
    await changed.wait()
    assert not tap.has_subscribers


async def test_a_failure_of_the_own_stream_is_an_error() -> None:
    with pytest.raises(TapInvalid, match="too many"):
        await anext(merge_streams({1: send(error="too many"), 2: send("")}, 1))
