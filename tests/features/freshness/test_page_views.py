"""Tests of the page views without a wait and of the outdated ones."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from neuro.cli.ctl.page_view_report import describe
from neuro.features.freshness.feature import FreshnessFeature
from neuro.features.freshness.page_views import COPIES_MAX, _Interval, _Page, _SiteCounts
from neuro.features.freshness.status import PageViewReport, sum_by_site
from tests.support.edge import run_edge
from tests.support.peer_cluster import run_cluster
from tests.support.waiting import wait_for
from tests.telemetry.samples import CHECKS, PAGE_VIEWS

if TYPE_CHECKING:
    from tests.support.edge import Edge
    from tests.support.scripted_origin import ScriptedOrigin

BROWSER = b"User-Agent: Mozilla/5.0"
HTML, FRESH = b"Content-Type: text/html", b"Cache-Control: max-age=9999"


def count(edge: Edge) -> list[tuple[int, int, float | None]]:
    rows = edge.service.features[FreshnessFeature].describe_page_views()
    return [(row["views"], row["without_wait"], row["outdated"]) for row in rows]


async def test_bots_prefetches_and_assets_are_not_page_views(origin: ScriptedOrigin) -> None:
    origin.gives(b"/", b"page", HTML, FRESH, b"Age: 60")
    origin.gives(b"/last", b"page", HTML, FRESH)
    origin.gives(b"/style", b"css", b"Content-Type: text/css", FRESH)
    async with run_edge(origin.url) as edge:
        for target in (b"/", b"/", b"/style", b"/style"):
            await edge.get(target, BROWSER)
        await edge.get(b"/", b"User-Agent: Googlebot")
        await edge.get(b"/", BROWSER, b"Sec-Purpose: prefetch")
        await edge.get(b"/last", BROWSER)
        await wait_for(lambda: count(edge) == [(3, 1, None)])


async def test_uncacheable_pages_and_crawlers_count_but_sessions_do_not(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/", b"page", HTML, FRESH + b", public", b'ETag: "1"')
    origin.gives(b"/form", b"page", HTML, FRESH, b"Set-Cookie: form=1")
    origin.gives(b"/missing", b"page", HTML, status=b"404 Not Found")
    async with run_edge(origin.url) as edge:
        for target in (b"/", b"/form", b"/form", b"/missing"):
            await edge.get(target, BROWSER)
            await edge.get(target, BROWSER, b"Cookie: session=1")
            await edge.get(target, BROWSER, b"Authorization: Basic YTpi")
        await edge.get(b"/form", b"User-Agent: Googlebot")
        await edge.get(b"/", b"User-Agent: Googlebot", b'If-None-Match: "1"')
        await edge.get(b"/", BROWSER)
        await wait_for(lambda: count(edge) == [(4, 1, None)])
        (row,) = edge.service.features[FreshnessFeature].describe_page_views()
        assert (row["crawler_views"], row["crawler_without_wait"]) == (2, 1)


async def test_copy_from_a_peer_is_not_a_wait(origin: ScriptedOrigin) -> None:
    origin.gives(b"/", b"page", HTML, FRESH, b"Age: 60")
    async with run_cluster(run_edge, origin.url, count=2) as cluster:
        owner, other = (member.edge for member in cluster.ranked(b"/"))
        await owner.get(b"/", BROWSER)
        assert b"peer" in (await other.get(b"/", BROWSER)).cache_status
        await wait_for(lambda: count(other) == [(1, 1, None)])


@pytest.mark.slow
@pytest.mark.parametrize("vary", [b"A: 1", b"Vary: Cookie"])
async def test_stale_view_of_a_changed_page_is_outdated(
    origin: ScriptedOrigin, vary: bytes
) -> None:
    lines = HTML, vary, b"Cache-Control: max-age=10, stale-while-revalidate=9999", b"Age: 60"
    origin.gives(b"/", b"<p>old</p>", *lines)
    async with run_edge(origin.url, outdated_one_in=1_000) as edge:
        await edge.get(b"/", BROWSER)
        await wait_for(lambda: count(edge) == [(1, 0, 0)])
        origin.gives(b"/", b"<p>new</p>", HTML, vary, FRESH)
        assert (await edge.get(b"/", BROWSER)).body == b"<p>old</p>"
        await wait_for(lambda: count(edge)[0][2])
        ((views, without_wait, outdated),) = count(edge)
        assert (views, without_wait, round(outdated or 0)) == (2, 1, 1)


@pytest.mark.parametrize("is_record_late", [False, True])
@pytest.mark.parametrize(("is_changed", "outdated"), [(False, 0), (True, 5)])
def test_view_is_outdated_with_the_probability_that_it_follows_the_change(
    is_changed: bool, outdated: int, is_record_late: bool
) -> None:
    page = _Page(_SiteCounts("blog"))
    page.record_view(1_100, 1_000, 4)  # After 1/4 of the time between the fetches.
    page.record_view(1_300, 1_000, 4)
    page.record_view(1_402, 1_400, 9)  # The new copy, during the comparison.
    if not is_record_late:
        page.record_view(1_400, 0, 1)
    page.record_fetch(_Interval(1_000, 1_400, is_changed), 1_400)
    if is_record_late:
        page.record_view(1_400, 0, 1)
    assert page.site.outdated == outdated
    for born_s in range(2_000, 2_010):
        page.record_view(born_s, born_s, 1)
    assert len(page.views) == COPIES_MAX


def test_status_adds_up_the_crawlers_of_all_nodes() -> None:
    (site,) = sum_by_site([PAGE_VIEWS, PAGE_VIEWS | {"checks": None}])
    assert (site["crawler_views"], site["crawler_without_wait"]) == (20, 16)


def test_status_adds_up_the_nodes_and_shows_the_worst_region() -> None:
    checks = CHECKS | {"state": "paused", "watchers": [4], "cached": 7, "probed_at": 1e9 - 20}
    sites = sum_by_site([PAGE_VIEWS, PAGE_VIEWS | {"without_wait": 100, "checks": checks}])
    report: PageViewReport = {"sites": sites, "gaps": [{"node": 3, "error": "unreachable"}]}
    assert [*describe(report, now_s=1e9 + 5)][1:] == [
        "  site blog: 200 views, 95.0% without a wait",
        "    crawlers: 20 views, 80.0% without a wait",
        "    outdated, estimated: 1.0 (0.50%)",
        "    background checks: paused, 7 of 10 pages cached, 2 checks due",
        "    a change appears within 45 s",
        "    last probe: 25 s ago, by node 1 and node 4, every 10 s",
        "    origin time: 8.0 s in 40 requests, 120 s left",
        "    sitemap: found. It lists 20 pages.",
        "    changes found: 2",
        "      95 s ago: 3 pages, shown by the sitemap: http://blog.test/a/",
        "    listed pages that are not cached: 1",
        "      http://blog.test/cart/: it has status 403",
        "  node 3 is missing: unreachable",
    ]


def test_status_uses_the_singular_for_one_view() -> None:
    sites = [PAGE_VIEWS | {"views": 1, "without_wait": 1}]
    assert "  site blog: 1 view, 100.0% without a wait" in describe({"sites": sites, "gaps": []}, 0)
