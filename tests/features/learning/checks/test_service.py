"""What the checks learn from the requests of clients, and keep after a change of the settings."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.engine.write_requests import WriteRequest
from neuro.features.learning.checks.origin_budget import PAUSE_S_MIN
from neuro.features.purge.feature import PurgeFeature
from tests.features.freshness.checked_edge import BASE, PAGE, CheckedEdge, run_checked_edge
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from neuro.features.learning.checks.service import CheckService
    from neuro.features.learning.checks.site_checker import SiteChecker
    from tests.support.scripted_origin import ScriptedOrigin


def get_checks(edge: CheckedEdge) -> tuple[CheckService, SiteChecker]:
    pipeline = edge.service.learning.pipeline
    assert pipeline is not None
    [site] = pipeline.checks._sites.values()
    return pipeline.checks, site.checker


async def test_failed_client_requests_and_reloads_do_not_shorten_pauses(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/a", b"a", *PAGE)
    async with run_checked_edge(origin.url) as edge:
        await edge.get(b"/a")
        now_s = (await edge.next_fetched()).ended_s + 3_600
        service, checker = get_checks(edge)
        budget = checker.plan.budget
        budget.record_response(429, None, now_s)
        checker.listing.open_page(BASE + b"/a", now_s, is_shared=True)
        await edge.service.features[PurgeFeature].invalidate_pages(checker.site)
        await wait_for(lambda: checker.plan.risk.edit_count)
        origin.gives(b"/a", b"", status=b"429 Too Many Requests")
        await edge.get(b"/a")
        service.record_fetch(await edge.next_fetched())
        budget.record_response(429, None, now_s := budget.paused_until_s)
        service.open_site(checker.site)
        assert budget.paused_until_s == now_s + 2 * PAUSE_S_MIN


async def test_saves_have_an_effect_on_a_site_without_checked_pages(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"old", *PAGE)
    async with run_checked_edge(origin.url) as edge:
        await edge.get(b"/a")
        now_s = (await edge.next_fetched()).ended_s
        service, checker = get_checks(edge)
        save = WriteRequest(b"POST", b"/save", 200, b"", 1, is_edit_path=True, is_announced=False)
        checker.writes.record_request(save, now_s)
        origin.gives(b"/a", b"new", *PAGE)
        await edge.service.features[PurgeFeature].invalidate_pages(checker.site)
        await wait_for(lambda: checker.plan.risk.edit_count)
        await edge.get(b"/a")
        service.record_fetch(await edge.next_fetched())
        assert [row[1:] for row in checker.writes.export()] == [(True, 0)]
