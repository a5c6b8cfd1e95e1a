"""Pages are compared by their content, without the regions that differ at every rendering."""

from __future__ import annotations

import contextlib
import gzip
import itertools
import math
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.abi.records import Finding
from neuro.config.sites.checks import ChecksConfig
from neuro.config.sites.rules import StaleRule
from neuro.edge.parsing.page_regions import PAGE_BYTES_MAX, Comparison, compare_pages
from neuro.features.freshness.comparison import page_comparer, volatile_regions
from neuro.features.freshness.comparison.volatile_regions import SECOND_RENDERINGS_MAX
from tests.features.freshness.checked_edge import PAGE, CheckedEdge, run_checked_edge
from tests.support.explain import explain

if TYPE_CHECKING:
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

HIDDEN = b'<!-- RANDOM --><form><input type="hidden" name="ak_js" value="RANDOM"/></form>'
VISIBLE = b'<aside class="tip"><a href="/RANDOM">RANDOM</a></aside>'
ARTICLE = b"<p>%b</p><p>End</p>" % (b"text " * 300)
PATHS = [b"/posts/%c/" % letter for letter in b"abcdefghijklmnopqrst"]


@pytest.fixture(autouse=True)
def _without_time_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_comparer, "PAIR_GAP_S_MIN", -math.inf)
    monkeypatch.setattr(page_comparer, "PAIR_GAP_S_MAX", math.inf)
    monkeypatch.setattr(page_comparer, "QUEUE_TIMEOUT_S", math.inf)
    monkeypatch.setattr(volatile_regions, "PERIOD_S", math.inf)


class Blog:
    """An origin that replaces RANDOM in its template at each rendering."""

    def __init__(self, origin: ScriptedOrigin, extra: bytes) -> None:
        self.template = b"<body><nav>Home</nav>" + ARTICLE + extra
        self._numbers = itertools.count()
        origin.paths.update(dict.fromkeys(PATHS, self._render))

    def edit(self, old: bytes, new: bytes) -> None:
        self.template = self.template.replace(old, new)

    async def _render(self, request: OriginRequest) -> None:
        number = next(self._numbers)
        body = gzip.compress(self.template.replace(b"RANDOM", b"%d" % number), mtime=number)
        await request.respond(body, *PAGE, b"Content-Encoding: gzip")


async def crawl(edge: CheckedEdge) -> tuple[set[Finding], int]:
    """Check all pages, and return the findings and the number of second renderings."""
    findings, count = set(), 0
    for path in PATHS:
        fetched = await edge.compare(path)
        findings.add(fetched.finding)
        if fetched.traits.needs_second_rendering:
            count += 1
            assert not (await edge.compare(path)).traits.needs_second_rendering
    return findings, count


def compare(old: bytes, new: bytes) -> Comparison:
    return compare_pages(old + new, len(old), None, None)


@pytest.mark.slow
async def test_volatile_regions_are_known_before_the_first_edit(origin: ScriptedOrigin) -> None:
    blog = Blog(origin, HIDDEN + VISIBLE + b"<p>Rendered in RANDOM ms</p>")
    async with run_checked_edge(origin.url) as edge:
        assert await crawl(edge) == ({Finding.UNKNOWN}, 1)
        assert await crawl(edge) == ({Finding.UNCHANGED}, 1)
        ignored = explain(edge, PATHS[0])["ignored_regions"]
        blog.edit(b"Home", b"Start")
        assert await crawl(edge) == ({Finding.CHANGED}, SECOND_RENDERINGS_MAX - 1)
        blog.edit(b"End", b"Fin")  # This text shares its region with the time.
        assert (await crawl(edge))[0] == {Finding.CHANGED}
    assert {"body/#comment", "body/form/input[ak_js]", "body/aside.tip/a"} < set(ignored)


@pytest.mark.slow
async def test_without_checks_only_repeated_hidden_differences_are_ignored(
    origin: ScriptedOrigin,
) -> None:
    blog, stale = Blog(origin, HIDDEN), (StaleRule(outdated_max=100),)
    async with run_checked_edge(origin.url, checks=ChecksConfig(), stale=stale) as edge:
        for finding in (Finding.UNKNOWN, Finding.CHANGED, Finding.UNCHANGED):
            assert await crawl(edge) == ({finding}, 0)
        blog.template += VISIBLE
        for _ in range(3):
            assert await crawl(edge) == ({Finding.CHANGED}, 0)


@pytest.mark.slow
@pytest.mark.parametrize("size_bytes", [300, PAGE_BYTES_MAX])
async def test_large_volatile_region_is_a_change(origin: ScriptedOrigin, size_bytes: int) -> None:
    Blog(origin, b"<div>RANDOM" + b"x" * size_bytes)
    async with run_checked_edge(origin.url) as edge:
        await edge.compare(PATHS[0])
        for _ in range(3):
            fetched = await edge.compare(PATHS[0])
            assert (fetched.finding, fetched.traits.needs_second_rendering) == (
                Finding.CHANGED,
                False,
            )


async def test_renderings_around_an_edit_are_not_a_pair(origin: ScriptedOrigin) -> None:
    blog = Blog(origin, b"")
    async with run_checked_edge(origin.url) as edge:
        assert (await edge.compare(PATHS[0])).traits.needs_second_rendering
        blog.edit(b"Home", b"Start")
        edge.comparer.record_purge()
        assert (await edge.compare(PATHS[0])).finding == Finding.CHANGED


async def test_edit_between_two_renderings_does_not_hide_the_next_one(
    origin: ScriptedOrigin,
) -> None:
    blog = Blog(origin, b"")
    async with run_checked_edge(origin.url) as edge:
        await edge.compare(PATHS[0])
        blog.edit(b"Home", b"Start")
        await edge.compare(PATHS[0])
        blog.edit(b"Start", b"Top")
        assert (await edge.compare(PATHS[0])).traits.needs_second_rendering
        assert (await edge.compare(PATHS[0])).finding == Finding.CHANGED
        blog.edit(b"Top", b"Home")
        assert (await edge.compare(PATHS[0])).finding == Finding.CHANGED


def test_region_is_tested_daily_within_the_limit() -> None:
    site, found = volatile_regions.VolatileRegions(), compare(ARTICLE + b"1", ARTICLE + b"2")
    for _ in range(2):
        site.learn_pair(found, (), 0)
    assert site.needs_test(found, 1)
    site.learn_pair(found, {found.differences[0].region}, 0)
    later_s = volatile_regions.RETEST_S + 1
    assert (site.needs_test(found, 1), site.needs_test(found, later_s)) == (False, True)
    assert sum(site.admit_second_rendering(later_s) for _ in range(100)) == SECOND_RENDERINGS_MAX
    assert site.list_ignored(found, includes_visible=True)
    assert not site.list_ignored(found, includes_visible=False)
    site.forget_constant({found.differences[0].region}, compare(ARTICLE, ARTICLE), later_s)
    assert not site.list_ignored(found, includes_visible=True)


def test_only_the_differing_part_of_a_script_counts_toward_its_size() -> None:
    template = b'<script>config = {"id": "%b", "page": 1}</script>'
    (difference,) = compare(template % b"abc", template % b"de").differences
    assert (difference.name, difference.size_bytes) == ("script/#text", 3)


@pytest.mark.parametrize(
    ("old", "new", "is_numeric", "is_relative_time"),
    [
        (b"59 minutes ago", b"an hour ago", False, True),
        (b"59\xc2\xa0minutes ago", b"an hour ago", False, True),
        (b"23&nbsp;hours ago", b"1&nbsp;day, 1&#160;hour ago", False, True),
        (b"<pre>a b</pre>", b"<pre>a  b</pre>", False, False),
        (b"vor 4 Minuten", b"vor 5 Minuten", True, False),
        (b"Sold 2 days ago", b"Listed 3 days ago", False, False),
        (b'<script src="/a.js?v=1">', b'<script src="/a.js?v=2">', False, False),
    ],
)
def test_counters_and_relative_times_are_recognized(
    old: bytes, new: bytes, is_numeric: bool, is_relative_time: bool
) -> None:
    (difference,) = compare(old, new).differences
    assert (difference.is_numeric, difference.is_relative_time) == (is_numeric, is_relative_time)


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [
        (b"<p>m&amp;m \xc3\xa9</p>", b"<p>&#109;&&#x6D; &eacute;</p>", True),
        (b"<title>m</title>", b"<title>&#109;</title>", True),
        (b'<a href="mailto:m@a.test">', b"<a href='&#109;ailto:%6d&#64;a.test'>", True),
        (b'<a href="/?a&amp;b">', b'<a href="/?a&#038;b">', True),
        (b"<p>&#109;</p>", b"<p>&#110;</p>", False),
        (b"<p>&lt;b></p>", b"<p><b></p>", False),
        (b"<p>&amp;lt;</p>", b"<p>&lt;</p>", False),
        (b'<a title="a&quot; id=&quot;b">', b'<a title="a" id="b">', False),
        (b'<a href="/a%2Fb">', b'<a href="/a/b">', False),
        (b"<script>m</script>", b"<script>&#109;</script>", False),
    ],
)
def test_pages_are_compared_by_text_and_not_by_spelling(
    old: bytes, new: bytes, is_same: bool
) -> None:
    assert (not compare(old, new).differences) == is_same


def test_moved_elements_are_a_change() -> None:
    assert compare(b"<h1>a</h1><p>b</p>", b"<p>b</p><h1>a</h1>").is_restructured


@pytest.mark.parametrize(
    "template",
    [b"<script><!-- %d --></script>", b"<!-->%d-->", b'<input data-type="hidden" value=%d>'],
)
def test_markup_that_only_looks_hidden_is_visible(template: bytes) -> None:
    (difference,) = compare(template % 1, template % 2).differences
    assert not difference.is_hidden


PIECES = (
    b"<img src=' < > <!-- --> <p> </p> <script> </script <input type=hidden class=a / \xff".split()
)
MARKUP = st.lists(st.sampled_from([*PIECES, b" "])).map(b"".join)


@pytest.mark.slow
@given(MARKUP, MARKUP, MARKUP)
def test_fuzzed_pages_differ_in_a_region_exactly_if_their_bytes_do(
    start: bytes, old: bytes, new: bytes
) -> None:
    try:
        found = compare(start + old, start + new)
    except ValueError:
        return
    assert (bool(found.differences) or found.is_restructured) == (old != new)
    assert page_comparer.decode_comparison(found) == found


@pytest.mark.slow
@given(st.lists(st.tuples(*[st.sampled_from([-1, 1, 1 << 40, True, "a", "\n", None])] * 11)))
def test_malformed_comparison_is_a_value_error(value: Any) -> None:
    with contextlib.suppress(ValueError):
        page_comparer.decode_comparison([value, 1, False])
