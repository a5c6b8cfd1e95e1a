"""Requests queue while an origin is overloaded, and are unaffected under normal load."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from neuro.engine.explain_query import parse_explain_query
from neuro.overload.client_history import JS_CHECK_COOKIE, compute_js_check
from neuro.overload.concurrency_limit import RECOVERY_S
from neuro.rollout.state_machine import Counts
from neuro.server.reports.recent_rates import read_counters
from neuro.telemetry.request_history_store import RATE_COLUMNS
from tests.engine.overload.overloaded_edge import (
    BROWSER,
    PAGE,
    FrozenClock,
    OverloadedSite,
    open_overloaded_site,
)
from tests.support.edge import poll_until
from tests.support.loop_meter import Meter
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import ScriptedOrigin

AGED = b"Age: 300"
"""Stale by the frozen clock too, however far the engine's clock is ahead."""


def with_js_cookie(ticket: bytes) -> bytes:
    return b"Cookie: %b; %b=%b" % (
        ticket,
        JS_CHECK_COOKIE,
        compute_js_check(ticket.partition(b"=")[2]),
    )


async def learn_baseline(site: OverloadedSite) -> None:
    site.queue_all_requests()
    for _ in range(8):
        site.clock.pass_s(0.1)
        await site.browse(b"/page")
    assert site.controller.limiter.baseline_latency_s


async def respond_slowly(site: OverloadedSite, count: int) -> None:
    site.clock.pass_s(1)
    for event in site.held[:count]:
        event.set()
    await poll_until(lambda: sum(task.done() for task in site.tasks[8:]) >= count)


async def test_surge_starts_overload_protection_which_ends_by_itself(
    site: OverloadedSite,
) -> None:
    limiter, changes = site.controller.limiter, []
    limiter.add_listener(lambda: changes.append(limiter.is_enforced))
    await learn_baseline(site)
    await site.hold(40)
    assert not changes
    await respond_slowly(site, 8)
    assert changes == [True]
    assert (await site.response_after(site.browse(b"/page"), 1)).body == PAGE
    await respond_slowly(site, 40)
    site.clock.pass_s(RECOVERY_S)
    await poll_until(lambda: changes == [True, False])


async def test_normal_load_leaves_requests_unaffected(site: OverloadedSite) -> None:
    """Neither expensive URLs without a burst, nor a burst that is served quickly, trigger it."""
    await learn_baseline(site)
    await site.hold(12)
    await respond_slowly(site, 12)
    await site.hold(100)
    for _ in range(24):
        site.clock.pass_s(0.1)
        reply = await site.browse(b"/page")
        assert (reply.status, reply.get(b"set-cookie")) == (200, None)
        assert b"overload" not in reply.cache_status
    (told,) = site.edge.service.overload.describe()["origins"]
    assert (told["overloaded_for_s"], any(told["counts"].values())) == (None, False)


async def test_request_waiting_for_a_connection_joins_the_queue(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    async with open_overloaded_site(origin, tmp_path, connections_max=4) as site:
        await site.hold(4)
        waiting = await site.wait_until_queued(site.browse(b"/page"))
        site.overload()
        assert (await waiting).body == PAGE


async def test_new_client_gets_an_uncacheable_waiting_page(site: OverloadedSite) -> None:
    await site.fill()
    reply = await site.response_after(site.browse(b"/cached"), 1)
    assert (reply.status, reply.body) == (503, PAGE)
    assert len(PAGE) < 1_024
    assert (reply.get(b"refresh"), reply.get(b"retry-after")) == (
        b"3; url=./cached?neurocache_retry",
        b"3",
    )
    assert reply.get(b"cache-control") == b"no-store"
    assert reply.cache_status.endswith(b"detail=overload-waiting-page")
    site.clock.pass_s(3)
    cookie = with_js_cookie((reply.get(b"set-cookie") or b"").partition(b";")[0])
    again = await site.wait_until_queued(site.browse(b"/cached", cookie))
    site.clock.pass_s(0.5)
    await site.serve_all(again)
    assert again.result().cache_status.endswith(b"stored; detail=overload-queued")
    assert site.origin.requests[-1].get(b"cookie") is None
    assert b"; hit" in (await site.browse(b"/cached")).cache_status
    assert (site.controller.counts.waiting_page, site.controller.counts.retried) == (1, 1)
    for event in site.held:  # A request is counted when it ends.
        event.set()
    await asyncio.gather(*site.tasks)
    stats = site.edge.service.upstream_stats()[site.origin.url]
    assert (stats["requests"], stats["errors"]) == (len(site.origin.requests), {})


async def test_shed_request_is_not_a_node_or_revision_error(site: OverloadedSite) -> None:
    site.origin.gives(b"/broken", b"", status=b"500 Broken")
    await site.browse(b"/broken")
    await site.fill()
    await site.response_after(site.browse(b"/page"), 1)
    await site.start_request(b"/page", b"Sec-Purpose: prefetch")
    await poll_until(lambda: site.edge.service.stats()["status_class"][5] == 3)
    shed = site.edge.service.count_shed()
    rates = read_counters(site.edge.service.stats(), {}, shed).rates
    assert dict(zip(RATE_COLUMNS[1:], rates, strict=False))["errors"] == 1
    assert Counts.from_stats(site.edge.service.stats(), shed) == Counts(requests=1, failures=1)


async def test_queue_is_reviewed_in_time_slices_while_it_changes(
    site: OverloadedSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.fill()
    tasks = [
        await site.wait_until_queued(site.start_request(b"/page?%d" % number, b"Cookie: sid=1"))
        for number in range(8)
    ]
    (meter := Meter(monkeypatch)).watch(site.controller, "reprioritize")
    await poll_until(lambda: meter.calls.total() > 0)
    tasks.pop().cancel()
    assert await meter.find_longest_run(3 * len(tasks)) == 1
    await site.serve_all(*tasks)
    assert {task.result().status for task in tasks} == {200}


async def test_queue_admits_by_priority(site: OverloadedSite) -> None:
    known, regular = (
        await site.make_returning_client("192.0.2.1"),
        await site.make_returning_client("2001:db8::1"),
    )
    await site.fill()
    first, second = await site.fetch_queue_cookie(), await site.fetch_queue_cookie()
    await site.response_after(site.browse(b"/page?back", client="192.0.2.2"), 1)
    site.clock.pass_s(3)
    site.held.clear()  # These requests have held their slots long enough.
    await site.hold(site.controller.limiter.limit)
    pending = [
        await site.wait_until_queued(site.browse(b"/page?new")),
        await site.wait_until_queued(site.start_request(b"/page?program")),
        await site.wait_until_queued(site.browse(b"/page?back", client="192.0.2.2")),
        await site.wait_until_queued(site.browse(b"/page?regular", client=regular + "1")),
        await site.wait_until_queued(site.browse(b"/page?script", with_js_cookie(second))),
        await site.wait_until_queued(
            site.browse(b"/page?known", b"Cookie: " + first, client=known)
        ),
    ]
    assert await site.serve_all(*pending) == b"known script regular back program new".split()


async def test_hits_bypass_the_queue_and_stale_is_served_instead_of_shedding(
    site: OverloadedSite,
) -> None:
    site.origin.gives(b"/old", b"old", b"Cache-Control: max-age=5, stale-if-error=600", AGED)
    await asyncio.gather(site.browse(b"/cached"), site.browse(b"/old"))
    await site.fill()
    assert (await site.browse(b"/cached")).body == b"cached"
    assert site.controller.counts.requests == site.controller.limiter.limit
    assert (await site.response_after(site.browse(b"/old"), 1)).body == b"old"


@pytest.mark.slow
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
async def test_priority_requests_never_get_the_waiting_page(
    origin: ScriptedOrigin, tmp_path: Path, method: bytes, target: bytes, lines: list[bytes]
) -> None:
    line = {"priority_paths": ["/checkout*"], "session_cookies": ["session*"]}
    async with open_overloaded_site(origin, tmp_path, overload=line) as site:
        origin.gives(target, b"page", b"Cache-Control: no-store", b"Connection: close")
        regular = await site.make_returning_client("192.0.2.1")
        await site.fill()
        prioritized = await site.wait_until_queued(
            site.start_request(target + b"?exempt", *BROWSER, *lines, method=method)
        )
        other = await site.response_after(site.browse(b"/page?other", b"Cookie: theme=dark"), 4)
        assert other.body == PAGE
        pending = await site.wait_until_queued(site.browse(b"/page?regular", client=regular))
        assert await site.serve_all(prioritized, pending) == [b"exempt", b"regular"]


@pytest.mark.slow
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
async def test_non_browser_clients_get_503_and_retries_are_prioritized(
    site: OverloadedSite, lines: list[bytes]
) -> None:
    await site.fill()
    waiting = await site.wait_until_queued(
        site.start_request(b"/page?again", *lines, client="192.0.2.1")
    )
    await site.response_after(site.browse(b"/page"), 4)
    assert not waiting.done()
    site.clock.pass_s(6)
    reply = await waiting
    assert (reply.status, reply.get(b"retry-after")) == (503, b"3")
    assert (reply.get(b"refresh"), reply.get(b"set-cookie")) == (None, None)
    assert reply.cache_status.endswith(b"detail=overload-shed")
    site.clock.pass_s(3)
    site.held.clear()
    await site.hold(site.controller.limiter.limit)
    other = await site.wait_until_queued(site.start_request(b"/page?other", *lines))
    again = await site.wait_until_queued(
        site.start_request(b"/page?again", *lines, client="192.0.2.1")
    )
    assert await site.serve_all(other, again) == [b"again", b"other"]


async def test_background_requests_go_last(site: OverloadedSite) -> None:
    lines = (b"Cache-Control: max-age=5, stale-while-revalidate=600", AGED)
    site.origin.gives(b"/old", b"old", *lines)
    await site.browse(b"/old?own")
    await site.fill()
    assert (await site.browse(b"/old?own")).body == b"old"
    await poll_until(lambda: site.controller.limiter.waiting_count == 1)
    assert (await site.browse(b"/page", b"Sec-Purpose: prefetch")).status == 503
    await site.serve_all(await site.wait_until_queued(site.browse(b"/page?new")))
    await poll_until(lambda: site.origin.counts[b"/old?own"] == 2)
    assert site.origin.requests[-2].target == b"/page?new"


@pytest.mark.parametrize("mode", ["dry-run", "off"])
async def test_dry_run_and_off_modes_admit_every_request(
    origin: ScriptedOrigin, tmp_path: Path, mode: str
) -> None:
    async with open_overloaded_site(origin, tmp_path, overload={"mode": mode}) as site:
        await site.fill()
        assert (await site.browse(b"/page")).status == 200
        assert not site.controller.limiter.is_enforced
        assert site.controller.counts.would_shed == (mode == "dry-run")


async def test_explain_reports_priority_without_side_effects(site: OverloadedSite) -> None:
    def explain(path: str, client: str) -> Any:
        headers = [line.decode().split(": ") for line in BROWSER]
        query: dict[str, Any] = {
            "url": f"http://site.test{path}",
            "client": client,
            "headers": headers,
        }
        return site.edge.service.explainer.explain(parse_explain_query(**query))["overload"]

    regular = await site.make_returning_client("192.0.2.1")
    assert explain("/page", regular) is None
    await site.fill()
    for _ in range(10):
        assert explain("/page", regular).startswith(
            "priority class returning (returning client), estimated queue time"
        )
    assert explain("/cached", regular) is None
    for index in range(6):
        await site.wait_until_queued(site.start_request(b"/page?%d" % index))
    assert (
        explain("/page", "192.0.2.2")
        == "priority class new (new client), estimated queue time 0.5 s: waiting page"
    )
    assert (await site.browse(b"/page", client="192.0.2.2")).body == PAGE  # Served immediately.


async def test_baseline_latency_survives_a_restart(origin: ScriptedOrigin, tmp_path: Path) -> None:
    async with open_overloaded_site(origin, tmp_path) as site:
        site.controller.limiter.restore_baselines(0.25, 0, 0.5)
    async with open_overloaded_site(origin, tmp_path) as site:
        assert site.controller.limiter.baseline_latency_s == 0.25
        assert site.controller.limiter.page_baseline_s == 0.5
    for damaged in (b"[1]", b'{"%b": [NaN, 1, 1]}' % origin.url.encode(), b'{"a": 1}', b"\xff"):
        (tmp_path / "baseline-latency").write_bytes(damaged)
        async with open_overloaded_site(origin, tmp_path) as site:
            assert site.controller.limiter.baseline_latency_s == 0


@pytest.mark.usefixtures("patient_peers")
async def test_client_queues_on_its_own_node(start_edge: Any, origin: ScriptedOrigin) -> None:
    """The key's owner does not know the client, and gives a peer only a slot that is free."""
    clock = FrozenClock()
    options: dict[str, Any] = {"count": 2, "clock": clock, "trusted_proxies": ("127.0.0.1",)}
    async with run_cluster(start_edge, origin.url, **options) as cluster:
        owner, other = (
            OverloadedSite(each.edge, origin, clock) for each in cluster.ranked(b"/cached")
        )
        owner.overload()
        owner.controller.limiter.limit = 0
        reply = await other.browse(b"/cached")
        assert (reply.body, b"peer" in reply.cache_status) == (b"cached", False)
        assert cluster.ranked(b"/cached")[1].sent["miss"] == 1
        assert not any(owner.edge.service.overload.describe()["origins"][0]["counts"].values())
