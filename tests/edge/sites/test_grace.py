"""Tests that stale-serving rules apply whether the origin or a rule sets the TTL."""

from __future__ import annotations

from typing import Any

import pytest

from neuro.config.sites.rules import TtlRule
from tests.support.edge import Edge, StartEdge
from tests.support.explain import explain
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_toml import site
from tests.support.waiting import Until

HOUR_MS = 3_600_000
OLD = b"Age: 100"
"""So that a response is stale when it arrives."""
DOWN = b"503 Service Unavailable"


def rule(mode: str = "cap", **grace: Any) -> Any:
    return site(ttl=(TtlRule(ttl_ms=60_000, mode=mode, **grace),))


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["default", "cap", "override"])
@pytest.mark.parametrize(
    ("control", "status"),
    [
        (b"max-age=10", 200),
        (b"s-maxage=10", 200),
        (b"max-age=0", 200),
        (b"max-age=10, must-revalidate", 503),
        (b"private, max-age=10", 503),
    ],
)
async def test_stale_response_is_served_unless_the_origin_forbids_it(
    start_edge: StartEdge, origin: ScriptedOrigin, mode: str, control: bytes, status: int
) -> None:
    origin.gives(b"/a", b"page", b"Cache-Control: " + control, OLD)
    async with start_edge(origin.url, rules=rule(mode, stale_if_error_ms=HOUR_MS)) as edge:
        await edge.get(b"/a")
        origin.gives(b"/a", b"", status=DOWN)
        reply = await edge.get(b"/a")
    assert (reply.status, origin.counts[b"/a"]) == (status, 2)
    assert reply.get(b"neurocache-grace") is None


async def test_s_maxage_response_is_served_stale_after_revalidation(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    lines = (b"Cache-Control: s-maxage=10", b'ETag: "1"', OLD)
    origin.gives(b"/a", b"page", *lines)
    async with start_edge(origin.url, rules=rule(stale_while_revalidate_ms=HOUR_MS)) as edge:
        await edge.get(b"/a")
        origin.gives(b"/a", b"", *lines, status=b"304 Not Modified")
        assert b"stale-while-revalidate" in (await edge.get(b"/a")).cache_status
        await until(lambda: "FRESHENED" in str(explain(edge, b"/a")["events"]))
        assert b"stale-while-revalidate" in (await edge.get(b"/a")).cache_status
        (matched,) = explain(edge, b"/a")["site"]["rules"]
        assert matched["note"] == "only its stale windows apply"


async def test_revalidation_against_a_dead_application_is_not_reported_as_rejected(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    origin.gives(b"/a", b"page", b"Cache-Control: max-age=10", OLD)
    async with start_edge(origin.url, rules=rule(stale_while_revalidate_ms=HOUR_MS)) as edge:
        await edge.get(b"/a")
        origin.gives(b"/a", b"", status=DOWN)
        assert (await edge.get(b"/a")).body == b"page"
        await until(lambda: "FAILED" in str(explain(edge, b"/a")["events"]))
        assert "origin_error" in str(explain(edge, b"/a")["events"])


async def test_a_rule_takes_grace_away_too(start_edge: StartEdge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"page", b"Cache-Control: max-age=10, stale-while-revalidate=999", OLD)
    async with start_edge(origin.url, rules=rule(stale_while_revalidate_ms=0)) as edge:
        await edge.get(b"/a")
        assert b"; hit" not in (await edge.get(b"/a")).cache_status


@pytest.mark.parametrize("person", [b"Cookie: session=1", b"Authorization: Basic YTpi"])
async def test_private_response_with_zero_ttl_is_not_shared(
    start_edge: StartEdge, origin: ScriptedOrigin, person: bytes
) -> None:
    lines = (b"Cache-Control: public, max-age=0", b"Content-Type: image/png")
    async with start_edge(origin.url, rules=rule(stale_while_revalidate_ms=HOUR_MS)) as edge:
        origin.gives(b"/me", b"own", *lines, b'ETag: "own"')
        await edge.get(b"/me", person)
        origin.gives(b"/me", b"shared", *lines)
        assert (await edge.get(b"/me")).body == b"shared"


async def test_an_origin_cannot_speak_for_the_operator(edge: Edge, origin: ScriptedOrigin) -> None:
    grace = b"NeuroCache-Grace: stale-while-revalidate=999"
    origin.gives(b"/a", b"page", b"Cache-Control: s-maxage=10", grace, OLD)
    await edge.get(b"/a")
    assert b"; hit" not in (await edge.get(b"/a")).cache_status
