"""Tests that a silent log or a slow query does not end the stream between two nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from neuro.edge.peers import access_log_relay
from neuro.edge.peers.access_log_relay import follow_peer_log, serve_log


async def test_silence_is_padded_and_the_reader_sees_only_events(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(access_log_relay, "KEEPALIVE_S", 0.001)
    has_event = asyncio.Event()

    async def follow(_: Mapping[str, str]) -> AsyncGenerator[str]:
        yield ""
        await has_event.wait()
        yield "event"

    reply = serve_log(b"", follow)
    blocks = [await anext(reply) for _ in range(3)]
    has_event.set()
    blocks += [block async for block in reply]
    response = SimpleNamespace(read=AsyncMock(side_effect=[*blocks, b""]), close=lambda: None)
    peers: Any = SimpleNamespace(list_members=lambda: {2}, request=AsyncMock(return_value=response))
    assert [text async for text in follow_peer_log(peers, 2, {})] == ["", "event"]
