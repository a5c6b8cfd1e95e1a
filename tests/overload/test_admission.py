"""Requests queue while an origin is overloaded, and are unaffected under normal load."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from neuro.overload.client_history import PROOF, prove
from neuro.overload.concurrency_limit import CALM_AFTER_S
from neuro.overload.waiting_page import PAGE
from neuro.proxy.explain_request import parse_question
from neuro.rollout.rollout import Counts
from neuro.telemetry.time_series import COLUMNS, read_counters
from tests.nodes.edge import Origin, poll_until
from tests.nodes.peer_cluster import run_group
from tests.overload.overloaded_edge import BROWSER, Crowded, HeldClock, open_crowded

AGED = b"Age: 300"
"""Stale by the frozen clock too, however far the engine's clock is ahead."""


def with_proof(ticket: bytes) -> bytes:
    return b"Cookie: %b; %b=%b" % (ticket, PROOF, prove(ticket.partition(b"=")[2]))


async def learn_quiet_day(site: Crowded) -> None:
    site.leave_to_python()  # The engine's clock cannot be frozen.
    for _ in range(8):
        site.clock.pass_s(0.1)
        await site.browse(b"/page")
    assert site.line.strain.quiet_s


async def answer_slowly(site: Crowded, count: int) -> None:
    site.clock.pass_s(1)
    for event in site.held[:count]:
        event.set()
    await poll_until(lambda: sum(task.done() for task in site.tasks[8:]) >= count)


async def test_a_crowd_that_makes_an_origin_slow_brings_a_line_which_ends_by_itself(
    site: Crowded,
) -> None:
    strain, changes = site.line.strain, []
    strain.watch(lambda: changes.append(strain.is_in_force))
    await learn_quiet_day(site)
    await site.hold(40)
    assert not changes
    await answer_slowly(site, 8)
    assert changes == [True]
    assert (await site.outwait(site.browse(b"/page"), 1)).body == PAGE
    await answer_slowly(site, 40)
    site.clock.pass_s(CALM_AFTER_S)
    await poll_until(lambda: changes == [True, False])


async def test_on_a_quiet_day_no_request_is_touched(site: Crowded) -> None:
    """Neither expensive URLs without a burst, nor a burst that is served quickly, trigger it."""
    await learn_quiet_day(site)
    await site.hold(12)
    await answer_slowly(site, 12)
    await site.hold(100)
    for _ in range(24):
        site.clock.pass_s(0.1)
        reply = await site.browse(b"/page")
        assert (reply.status, reply.get(b"set-cookie")) == (200, None)
        assert b"overload" not in reply.cache_status
    (told,) = site.edge.service.lines.describe()["origins"]
    assert (told["overloaded_for_s"], any(told["counts"].values())) == (None, False)


async def test_who_waits_for_a_connection_when_the_line_begins_stands_in_it(
    origin: Origin, tmp_path: Path
) -> None:
    async with open_crowded(origin, tmp_path, connections_max=4) as site:
        await site.hold(4)
        waiting = await site.line_up(site.browse(b"/page"))
        site.suffer()
        assert (await waiting).body == PAGE


async def test_a_new_visitor_gets_a_page_that_comes_back_and_is_never_stored(site: Crowded) -> None:
    await site.fill()
    reply = await site.outwait(site.browse(b"/cached"), 1)
    assert (reply.status, reply.body) == (503, PAGE)
    assert len(PAGE) < 1_024
    assert (reply.get(b"refresh"), reply.get(b"retry-after")) == (b"3; url=./cached", b"3")
    assert reply.get(b"cache-control") == b"no-store"
    assert reply.cache_status.endswith(b"detail=overload-waiting-page")
    site.clock.pass_s(3)
    cookie = with_proof((reply.get(b"set-cookie") or b"").partition(b";")[0])
    again = await site.line_up(site.browse(b"/cached", cookie))
    site.clock.pass_s(0.5)
    await site.serve_all(again)
    assert again.result().cache_status.endswith(b"stored; detail=overload-queued")
    assert site.origin.requests[-1].get(b"cookie") is None
    assert b"; hit" in (await site.browse(b"/cached")).cache_status
    assert (site.line.counts.waiting_page, site.line.counts.retried) == (1, 1)
    figures = site.edge.service.upstream_stats()[site.origin.url]
    assert (figures["requests"], figures["errors"]) == (len(site.origin.requests), {})


async def test_who_is_sent_away_is_no_error_of_node_or_revision(site: Crowded) -> None:
    site.origin.gives(b"/broken", b"", status=b"500 Broken")
    await site.browse(b"/broken")
    await site.fill()
    await site.outwait(site.browse(b"/page"), 1)
    await site.ask(b"/page", b"Sec-Purpose: prefetch")
    await poll_until(lambda: site.edge.service.stats()["status_class"][5] == 3)
    rates = read_counters(site.edge.service.stats(), {}).rates
    assert dict(zip(COLUMNS[1:], rates, strict=False))["errors"] == 1
    assert Counts.from_stats(site.edge.service.stats()) == Counts(requests=1, failures=1)


async def test_the_order_of_the_line(site: Crowded) -> None:
    known, regular = await site.make_regular("192.0.2.1"), await site.make_regular("2001:db8::1")
    await site.fill()
    first, second = await site.fetch_ticket(), await site.fetch_ticket()
    await site.outwait(site.browse(b"/page?back", client="192.0.2.2"), 1)
    site.clock.pass_s(3)
    site.held.clear()  # These requests have held their slots long enough.
    await site.hold(site.line.strain.places)
    asking = [
        await site.line_up(site.browse(b"/page?new")),
        await site.line_up(site.ask(b"/page?program")),
        await site.line_up(site.browse(b"/page?back", client="192.0.2.2")),
        await site.line_up(site.browse(b"/page?regular", client=regular + "1")),
        await site.line_up(site.browse(b"/page?script", with_proof(second))),
        await site.line_up(site.browse(b"/page?known", b"Cookie: " + first, client=known)),
    ]
    assert await site.serve_all(*asking) == b"known script regular back program new".split()


async def test_hits_never_meet_the_line_and_a_stale_page_is_better_than_none(site: Crowded) -> None:
    site.origin.gives(b"/old", b"old", b"Cache-Control: max-age=5, stale-if-error=600", AGED)
    await asyncio.gather(site.browse(b"/cached"), site.browse(b"/old"))
    await site.fill()
    assert (await site.browse(b"/cached")).body == b"cached"
    assert site.line.counts.requests == site.line.strain.places
    assert (await site.outwait(site.browse(b"/old"), 1)).body == b"old"


@pytest.mark.parametrize(
    ("method", "target", "lines"),
    [
        (b"POST", b"/page", []),
        (b"DELETE", b"/page", []),
        (b"GET", b"/page", [b"Authorization: Bearer abc"]),
        (b"GET", b"/page", [b"Cookie: _ga=1; sessionid=2"]),
        (b"GET", b"/robots.txt", []),
        (b"GET", b"/.well-known/acme-challenge/abc", []),
        (b"GET", b"/checkout/pay", []),
    ],
)
async def test_some_never_see_the_page_and_are_let_in_front(
    origin: Origin, tmp_path: Path, method: bytes, target: bytes, lines: list[bytes]
) -> None:
    line = {"priority_paths": ["/checkout*"], "session_cookies": ["session*"]}
    async with open_crowded(origin, tmp_path, overload=line) as site:
        origin.gives(target, b"page", b"Cache-Control: no-store", b"Connection: close")
        regular = await site.make_regular("192.0.2.1")
        await site.fill()
        spared = await site.line_up(site.ask(target + b"?exempt", *BROWSER, *lines, method=method))
        other = await site.outwait(site.browse(b"/page?other", b"Cookie: theme=dark"), 4)
        assert other.body == PAGE
        asking = await site.line_up(site.browse(b"/page?regular", client=regular))
        assert await site.serve_all(spared, asking) == [b"exempt", b"regular"]


@pytest.mark.parametrize(
    "lines",
    [
        [b"User-Agent: git/2.39.5", b"Accept: */*"],
        [b"User-Agent: Debian APT-HTTP/1.3 (2.6.1)"],
        [b"User-Agent: Mozilla/5.0 (compatible; Miniflux/2.2)", b"Accept: text/html, */*"],
        [b"User-Agent: Java/17", b"Accept: text/html, image/gif"],
        [*BROWSER, b"Sec-Fetch-Mode: cors"],
    ],
)
async def test_programs_wait_and_then_get_503_and_who_tries_again_goes_ahead(
    site: Crowded, lines: list[bytes]
) -> None:
    await site.fill()
    waiting = await site.line_up(site.ask(b"/page?again", *lines, client="192.0.2.1"))
    await site.outwait(site.browse(b"/page"), 4)
    assert not waiting.done()
    site.clock.pass_s(6)
    reply = await waiting
    assert (reply.status, reply.get(b"retry-after")) == (503, b"3")
    assert (reply.get(b"refresh"), reply.get(b"set-cookie")) == (None, None)
    assert reply.cache_status.endswith(b"detail=overload-shed")
    site.clock.pass_s(3)
    site.held.clear()
    await site.hold(site.line.strain.places)
    other = await site.line_up(site.ask(b"/page?other", *lines))
    again = await site.line_up(site.ask(b"/page?again", *lines, client="192.0.2.1"))
    assert await site.serve_all(other, again) == [b"again", b"other"]


async def test_what_nobody_waits_for_goes_last(site: Crowded) -> None:
    lines = (b"Cache-Control: max-age=5, stale-while-revalidate=600", AGED)
    site.origin.gives(b"/old", b"old", *lines)
    await site.browse(b"/old?own")
    await site.fill()
    assert (await site.browse(b"/old?own")).body == b"old"
    await poll_until(lambda: site.line.strain.waiting_count == 1)
    assert (await site.browse(b"/page", b"Sec-Purpose: prefetch")).status == 503
    await site.serve_all(await site.line_up(site.browse(b"/page?new")))
    await poll_until(lambda: site.origin.counts[b"/old?own"] == 2)
    assert site.origin.requests[-2].target == b"/page?new"


@pytest.mark.parametrize("mode", ["dry-run", "off"])
async def test_a_line_that_watches_or_is_off_lets_everybody_through(
    origin: Origin, tmp_path: Path, mode: str
) -> None:
    async with open_crowded(origin, tmp_path, overload={"mode": mode}) as site:
        await site.fill()
        assert (await site.browse(b"/page")).status == 200
        assert not site.line.strain.is_in_force
        assert site.line.counts.would_shed == (mode == "dry-run")


async def test_explain_says_where_a_request_would_stand_and_counts_nothing(site: Crowded) -> None:
    def explain(path: str, client: str) -> Any:
        fields = [line.decode().split(": ") for line in BROWSER]
        question = {"url": f"http://site.test{path}", "client": client, "headers": fields}
        return site.edge.service.explainer.explain(parse_question(question))["overload"]

    regular = await site.make_regular("192.0.2.1")
    assert explain("/page", regular) is None
    await site.fill()
    for _ in range(10):
        assert explain("/page", regular).startswith(
            "priority class returning (returning client), estimated queue time"
        )
    assert explain("/cached", regular) is None
    for index in range(6):
        await site.line_up(site.ask(b"/page?%d" % index))
    assert (
        explain("/page", "192.0.2.2")
        == "priority class new (new client), estimated queue time 0.5 s: waiting page"
    )
    assert (await site.browse(b"/page", client="192.0.2.2")).body == PAGE  # Served immediately.


async def test_a_quiet_day_is_kept_over_a_restart(origin: Origin, tmp_path: Path) -> None:
    async with open_crowded(origin, tmp_path) as site:
        site.line.strain.quiet_s = 0.25
    async with open_crowded(origin, tmp_path) as site:
        assert site.line.strain.quiet_s == 0.25
    for damaged in (b"[1]", b'{"%b": [NaN, 1]}' % origin.url.encode(), b'{"a": 1}', b"\xff"):
        (tmp_path / "quiet").write_bytes(damaged)
        async with open_crowded(origin, tmp_path) as site:
            assert site.line.strain.quiet_s == 0


@pytest.mark.usefixtures("patient_peers")
async def test_a_client_stands_in_the_line_of_its_own_node(start_edge: Any, origin: Origin) -> None:
    """The key's owner does not know the client, and gives a peer only a slot that is free."""
    clock = HeldClock()
    options: dict[str, Any] = {"count": 2, "clock": clock, "trusted_proxies": ("127.0.0.1",)}
    async with run_group(start_edge, origin.url, **options) as group:
        owner, other = (Crowded(each.edge, origin, clock) for each in group.ranked(b"/cached"))
        other.leave_to_python()  # Its engine may not know about the cluster yet.
        owner.suffer()
        owner.line.strain.places = 0
        reply = await other.browse(b"/cached")
        assert (reply.body, b"peer" in reply.cache_status) == (b"cached", False)
        assert group.ranked(b"/cached")[1].sources.stats.plain == 1
        assert not any(owner.edge.service.lines.describe()["origins"][0]["counts"].values())
