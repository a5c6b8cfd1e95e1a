"""Reads and fills the staleness budget of an in-process edge."""

from __future__ import annotations

from typing import Literal

from neuro.abi import calls
from neuro.abi.records import BudgetAccount, Charges, Settlement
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
    lines = b"Cache-Control: max-age=999", b"Content-Type: text/html"
    origin.gives(b"/fresh", b"fresh", *lines)
    client = await edge.connect()
    for _ in range(requests + UNCOUNTED_MAX):
        client.send(b"GET", b"/fresh")
        await client.read()
    client.close()
    await wait_for(lambda: count(edge, account)["requests"] >= requests)


def trust_origin(edge: Edge) -> None:
    """Make the site's budgets serve whatever they may, as after decades without a change."""
    record_revalidation(edge, age_s=1 << 31, is_changed=False)
    for account in _list_accounts(edge):
        calls.refill_staleness_budget(edge.service.engine, account, 1_000 * account.one_in)


def record_revalidation(edge: Edge, *, age_s: int, is_changed: bool) -> None:
    for account in _list_accounts(edge):
        settlement = Settlement(account, Charges(), history=0, age_s=age_s, seed=0)
        calls.refill_staleness_budget(edge.service.engine, account, 0)  # This creates it.
        calls.settle_revalidation(edge.service.engine, settlement, 0, is_changed=is_changed)


def _list_accounts(edge: Edge) -> list[BudgetAccount]:
    site = edge.service.sites.find(b"site.test")
    assert site is not None
    limits = filter(None, site.stale_rules.list_limits(site.rules.title, is_projected=False))
    return [
        BudgetAccount(each.scope, each.one_in, is_page)
        for each in limits
        for is_page in (False, True)
    ]
