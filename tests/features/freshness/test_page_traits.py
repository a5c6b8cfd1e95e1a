"""What a comparison shows about a page's assets and URLs, with the worker's task in process."""

from __future__ import annotations

import asyncio
import contextlib
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.records import FetchReport, Finding
from neuro.edge.parsing.page_regions import compare_pages
from neuro.engine.cpu_budget import Level, Load
from neuro.features.freshness.comparison import page_comparer
from neuro.features.freshness.comparison.page_comparer import Fetch, PageComparer, PageTraits
from tests.support.manual_clock import ManualClock

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

ARTICLE = b"<p>%b</p>" % (b"text " * 300)


class OverloadedCpu(contextlib.nullcontext[None]):
    def get_load(self) -> Load:
        return Load(Level.OVERLOAD)


class Page:
    """One page, in place of the slab and the worker of a comparer without CPU budget."""

    def __init__(self) -> None:
        fake: Any = self
        cpu: Any = OverloadedCpu()
        self.clock = ManualClock()
        self.comparer = PageComparer(fake, fake, cpu, self.clock)
        self.finding = Finding.UNKNOWN
        self._body = b""
        self._handle = 0
        self._ended_us = 0

    async def check(self, body: bytes, *, is_second: bool = False) -> PageTraits:
        old, self._body = self._body, body
        self._ended_us += 2_000_000 if is_second else 10_000_000
        finding = Finding.UNCHANGED if old == body else Finding.CHANGED
        report = FetchReport._make([0] * 13 + [b""] * 4 + [None] * 2)._replace(
            finding=finding if old else Finding.UNKNOWN,
            ended_us=self._ended_us,
            is_check=True,
            previous_handle=self._handle,
            handle=self._handle + 1,
            body=b"" if old == body else old,
        )
        self._handle += 1
        done = asyncio.Queue[tuple[FetchReport, PageTraits]]()
        self.comparer.submit(
            Fetch("site", True, b"key", report, lambda *all_: done.put_nowait(all_))
        )
        report, traits = await done.get()
        self.finding = Finding(report.finding)
        return traits

    def pin(self, _: int) -> Any:
        body = self._body
        return SimpleNamespace(
            status=200, body_length=len(body), headers=b"", read=lambda: body, release=lambda: None
        )

    async def run_task(self, _: str, *arguments: Any) -> Any:
        return compare_pages(*arguments)


@pytest.fixture
async def page(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Page]:
    monkeypatch.setattr(page_comparer, "is_resident", lambda *_: True)
    page = Page()
    async with page.comparer:
        yield page


@pytest.mark.parametrize(
    ("template", "is_varying"),
    [
        (ARTICLE + b'<img src="/cover.jpg?Expires=N">', True),
        (b'<img src="https://files.test/N/cover.jpg">', True),
        (ARTICLE + b'<a href="/post-N/"><img src="/N.jpg"></a><a href="/?p=N">', False),
        (ARTICLE, False),
    ],
)
async def test_url_of_the_same_file_that_differs_at_each_rendering_is_varying(
    page: Page, template: bytes, is_varying: bool
) -> None:
    assert await page.check(template.replace(b"N", b"a")) == PageTraits(needs_second_rendering=True)
    second = await page.check(template.replace(b"N", b"b"), is_second=True)
    later = await page.check(template.replace(b"N", b"c"))
    assert (second.is_ttl_final, later.is_ttl_final) == (is_varying, is_varying)


@pytest.mark.parametrize(
    ("template", "is_final"),
    [
        (b"<b>Price: N EUR</b>", True),
        (b'<script>var price = {"cents": N00};</script>', True),
        (b"<!-- Rendered in N ms -->", False),
        (b"<i>N minutes ago</i>", False),
    ],
)
@pytest.mark.parametrize("is_live", [False, True])
async def test_ttl_is_final_for_a_day_after_a_shown_number_has_changed(
    page: Page, template: bytes, is_final: bool, is_live: bool
) -> None:
    first, second = (ARTICLE + template.replace(b"N", each) for each in (b"12", b"14"))
    await page.check(first)
    assert (await page.check(second, is_second=is_live)).is_ttl_final == is_final
    assert (await page.check(second)).is_ttl_final == is_final
    page.clock.advance_ms(int(1_000 * page_comparer.NUMBER_MEMORY_S))
    assert (await page.check(second)).is_ttl_final is False


async def test_number_that_changes_with_an_edit_is_no_counter(page: Page) -> None:
    await page.check(ARTICLE + b"<b>1 comments</b><i>first</i>")
    assert not (await page.check(ARTICLE + b"<b>2 comments</b><i>second</i>")).is_ttl_final
    assert not (await page.check(ARTICLE + b"<b>3 comments</b><i>second</i>")).is_recurring


@pytest.mark.parametrize(
    ("old", "new", "has_new_assets"),
    [
        (b'<script src="/a.1.js"></script>', b'<script src="/a.2.js"></script>', True),
        (b"<link href=/a?v=1 rel=stylesheet>", b"<link href=/a?v=2 rel=stylesheet>", True),
        (b"<h1>a</h1><b>b</b>", b'<b>b</b><h1>a</h1><script src="/a.js">', True),
        (
            b'<link rel="next" href="/a"><img src=a>',
            b'<link rel="next" href="/b"><img src=b>',
            False,
        ),
    ],
)
async def test_deployment_has_new_assets(
    page: Page, old: bytes, new: bytes, has_new_assets: bool
) -> None:
    await page.check(ARTICLE + old)
    traits = await page.check(ARTICLE + new)
    assert page.finding == Finding.CHANGED
    assert (traits.has_new_assets, traits.is_ttl_final) == (has_new_assets, False)


@pytest.mark.parametrize("article", [b"", ARTICLE])
@pytest.mark.parametrize("second_version", [1, 2])
async def test_known_cache_busting_version_is_no_new_asset(
    page: Page, article: bytes, second_version: int
) -> None:
    template = article + b'<script src="/a.js?ver=%d"></script>'
    await page.check(template % 0)
    await page.check(template % 1)
    assert not (await page.check(template % second_version, is_second=True)).has_new_assets
    assert not (await page.check(template % 3)).has_new_assets


async def test_stream_of_hints_does_not_prevent_learning(
    page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(page_comparer, "monotonic", lambda: 1e9)
    page.comparer.record_purge()
    await page.check(ARTICLE + b"1")
    assert (await page.check(ARTICLE + b"2", is_second=True)).needs_second_rendering
    findings = [page.finding]
    await page.check(ARTICLE + b"3", is_second=True)
    assert [*findings, page.finding] == [Finding.CHANGED, Finding.UNCHANGED]
