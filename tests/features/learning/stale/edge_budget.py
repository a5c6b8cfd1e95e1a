"""Reads and fills the staleness budget of an in-process edge."""

from __future__ import annotations

from typing import Literal

from neuro.features.learning.status.policy import StaleTally
from tests.support.edge import Edge
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.waiting import wait_for

STALE_DETAIL = b"detail=stale-by-budget"
UNCOUNTED_MAX = 20
"""The first response may come from a peer, and under load one response represents several."""


def count(edge: Edge, account: Literal["active", "projected"] = "active") -> StaleTally:
    return edge.service.learning.stale_budget.describe()[account]


async def fill_budget(
    edge: Edge,
    origin: ScriptedOrigin,
    requests: int,
    account: Literal["active", "projected"] = "active",
) -> None:
    origin.gives(b"/fresh", b"fresh", b"Cache-Control: max-age=999")
    client = await edge.connect()
    for _ in range(requests + UNCOUNTED_MAX):
        client.send(b"GET", b"/fresh")
        await client.read()
    client.close()
    await wait_for(lambda: count(edge, account)["requests"] >= requests)
