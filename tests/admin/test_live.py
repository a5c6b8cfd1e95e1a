"""The dashboard's event stream: one document per second, shared by all subscribers."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import httpx

from neuro.admin.dashboard_event_stream import LiveFeed
from tests.admin.conftest import Admin


class View:
    """Fake node that counts calls."""

    def __init__(self) -> None:
        self.call_count = 0

    def describe_live(self) -> dict[str, Any]:
        self.call_count += 1
        return {"now": self.call_count}

    def describe_history(self) -> dict[str, Any]:
        raise NotImplementedError


async def test_all_subscribers_get_the_same_document() -> None:
    view = View()
    feed = LiveFeed(view)
    followers = [feed.subscribe() for _ in range(5)]
    firsts = [await anext(follower) for follower in followers]
    assert (view.call_count, feed.subscribers) == (5, 5)
    assert firsts[0] == 'data: {"now":1}\n\n'
    nexts = await asyncio.gather(*(anext(follower) for follower in followers))
    assert (view.call_count, len(set(nexts))) == (6, 1)
    for follower in followers:
        await follower.aclose()
    assert feed.subscribers == 0


async def test_the_stream_begins_at_once(admin: Admin) -> None:
    async with (
        httpx.AsyncClient(trust_env=False) as client,
        client.stream("GET", f"{admin.url}/api/v1/live") as response,
    ):
        assert response.headers["content-type"].startswith("text/event-stream")
        line = await anext(response.aiter_lines())
    assert json.loads(line.removeprefix("data: ")) == {"now": 1}


async def test_urls_and_file_names_require_authorization(admin: Admin) -> None:
    for path, expected in (
        ("top", {"urls": [20]}),
        ("settings", {"settings": []}),
        ("objects?contains=/img%20", {"asked": "/img "}),
    ):
        assert (await admin.get(f"/api/v1/{path}")).status_code == 403
        response = await admin.get(f"/api/v1/{path}", **{"X-NeuroCache-Action": "1"})
        assert response.json() == expected
    long = await admin.get(
        f"/api/v1/objects?contains={'x' * 2_000}", **{"X-NeuroCache-Action": "1"}
    )
    assert (long.status_code, long.json()["code"]) == (400, "search_invalid")
    assert (await admin.get("/api/v1/history")).json() == {"columns": []}
