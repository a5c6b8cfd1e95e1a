"""Decides whether a page whose bytes differ from its cached copy has really been edited.

A sandboxed worker process finds the *regions* that differ, each of which is the markup at one path
of HTML elements. `volatile_regions` knows which of them differ without an edit, as a nonce does. To
learn that, the origin is made to render a page twice in quick succession.

A page that cannot be compared, for any reason, counts as changed. The result affects only what the
node learns: the cache always has the newer response. Nothing is saved to disk, because one or two
comparisons learn a region again.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from http import HTTPStatus
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.abi.records import FetchReport, Finding
from neuro.edge.parsing.page_regions import (
    DIFFERENCES_MAX,
    NAME_LENGTH_MAX,
    PAGE_BYTES_MAX,
    Comparison,
    Difference,
)
from neuro.edge.parsing.parser import JOB_BYTES_MIN, QUEUE_BYTES_MAX, QUEUE_TIMEOUT_S
from neuro.engine.cpu_budget import Level
from neuro.engine.http.headers import Headers
from neuro.engine.storage.async_slab_io import is_resident
from neuro.features.freshness.comparison.volatile_regions import (
    VolatileRegions,
    is_small,
    put_newest,
)
from neuro.util.service import Service, run_tasks
from neuro.util.worker_process import WorkerUnavailable

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Container

    from neuro.edge.parsing.parser import Parser
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.native import Slab
    from neuro.util.clock import Clock

PAGES_MAX: Final = 8_192
"""The most entries in each table that remembers something about pages until their next fetch, such
as the result of the last comparison. An entry takes about 500 bytes.
"""
NAMES_MAX: Final = 8
"""For a page whose HTML differs in parts that do not count as an edit, such as a form token, `ctl
explain` names at most this many of those parts.
"""
PAIR_GAP_S_MIN: Final = 1.0
PAIR_GAP_S_MAX: Final = 5.0
"""A page is fetched twice to learn which of its parts differ at each request. The second request
must start at most this long after the first has ended, so that an edit in between is unlikely.

It should also wait for `PAIR_GAP_S_MIN`, because a timestamp in seconds could otherwise be the same
in both.
"""
NUMBER_MEMORY_S: Final = 86_400.0
"""If only numbers have changed in a page, a further such change within this time is taken for a
counter. For the same time, the page's TTL is not extended.
"""
_NAME: Final = re.compile(rf"[!-~]{{0,{NAME_LENGTH_MAX}}}")
_US_PER_S: Final = 1_000_000


class PageTraits(NamedTuple):
    """Details from the comparison of a fetched page with its previous version, beyond whether it
    has changed, such as whether it uses new scripts.
    """

    needs_second_rendering: bool = False
    has_new_assets: bool = False
    """Whether the page refers to scripts or stylesheets under new URLs, which suggests a
    deployment. URLs that differ at each request do not count.
    """
    is_ttl_final: bool | None = None
    """Whether the checks must not extend the page's TTL. None if the page was not compared with a
    previous version.

    That applies if it contains a URL that differs at each request, such as a signed link, which may
    expire. It also applies if it shows a number that changes, because the checks ignore a counter,
    and cannot tell a price from that.
    """
    is_recurring: bool = False
    """Whether the page's difference from its previous version is probably not an edit. Only
    comments and hidden form fields have changed, or numbers that have also changed before, as in a
    counter.
    """
    has_ignored_difference: bool = False
    is_edited: bool = False
    """Whether the page differs from its previous version in more than comments, hidden form fields
    and a few numbers.
    """


OnCompared = Callable[[FetchReport, PageTraits], None]
"""A callback for the result of comparing a fetched page with its previous version. The `finding` of
its report then says whether the content, and not just the bytes, has changed.
"""


class Fetch(NamedTuple):
    """A fetched page that is to be compared with its previous cached copy, and the callback for the
    result. `key` is the cache key of its URL, without a variant.
    """

    site_title: str
    has_checks: bool
    key: bytes
    report: FetchReport
    on_compared: OnCompared


class _Job(NamedTuple):
    fetch: Fetch
    bodies: bytes
    arguments: tuple[int, bytes | None, bytes | None]
    queued_s: float


class _LastComparison(NamedTuple):
    hidden_regions: tuple[int, ...] = ()
    url_regions: tuple[int, ...] = ()
    ignored_names: tuple[str, ...] = ()
    numeric_regions: tuple[int, ...] = ()
    """The parts of the page's HTML in which only numbers have differed, at this or an earlier
    comparison of its versions. If they differ again, they are probably counters.
    """
    number_changed_s: float = -inf
    """The last Unix time at which a number in the page has changed without any other edit."""


class _FirstRendering(NamedTuple):
    report: FetchReport
    differing_regions: set[int]
    ignored_regions: set[int]


class PageComparer(Service):
    """Compares fetched pages with their previous cached copies, one at a time in a sandboxed
    process. It learns which parts of each site's HTML differ without an edit, and ignores those.
    """

    def __init__(self, slab: Slab, parser: Parser, cpu: CpuBudget, clock: Clock) -> None:
        self._slab = slab
        self._parser = parser
        self._cpu = cpu
        self._clock = clock
        self._sites: dict[str, VolatileRegions] = {}
        self._pages: dict[int, _LastComparison] = {}  # By hash of the key.
        self._first_renderings: dict[int, _FirstRendering] = {}  # By slab handle.
        self._jobs: asyncio.Queue[_Job] = asyncio.Queue()
        self._queued_bytes = 0
        self._purged_s = 0.0

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._run):
            yield

    def submit(self, fetch: Fetch) -> None:
        """Compare a fetched page with its previous version, and pass the result to
        `fetch.on_compared`.

        The callback runs at once, unless the two bodies must be sent to the sandboxed worker
        process.
        """
        job = self._make_job(fetch) if fetch.report.body else None
        if job is None:
            is_same = fetch.report.finding == Finding.UNCHANGED
            self._conclude(fetch, Comparison([], 0) if is_same else None)
        else:
            self._queued_bytes += len(job.bodies) + JOB_BYTES_MIN
            self._jobs.put_nowait(job)

    def retain_sites(self, titles: Container[str]) -> None:
        """Forget which parts of pages differ without an edit, for all sites except those named in
        `titles`.
        """
        self._sites = {title: each for title, each in self._sites.items() if title in titles}

    def record_purge(self) -> None:
        """Record a purge or an editor's save, either of which suggests that pages have been edited.

        If a page is fetched once before this and once after it, a difference between the two then
        does not prove that this part of the page varies by itself.
        """
        self._purged_s = monotonic()

    def list_ignored(self, key: bytes) -> list[str]:
        """Return the names of the parts of a page's HTML, such as a form token, that differed when
        its bytes last changed but did not count as an edit.
        """
        last = self._pages.get(hash(key))
        return [] if last is None else list(last.ignored_names)

    def _make_job(self, fetch: Fetch) -> _Job | None:
        """Copy a page's old and new bodies into a job for the process that compares them.

        Returns None if they cannot be compared now, for example because the queue is full, or the
        new body is too large or not in memory.
        """
        report = fetch.report
        # Checks may use twice the queue size, so that clients' fetches cannot crowd them out.
        if self._queued_bytes > (2 * QUEUE_BYTES_MAX if report.is_check else QUEUE_BYTES_MAX):
            return None
        if not (pinned := self._slab.pin(report.handle)):
            return None
        try:
            size_bytes = pinned.body_length or 0
            if pinned.status != HTTPStatus.OK or not 0 < size_bytes <= PAGE_BYTES_MAX:
                return None
            if not is_resident(pinned, 0, size_bytes):
                return None
            bodies = report.body + pinned.read()
            new_header_lines = pinned.headers
        finally:
            pinned.release()
        old_coding, new_coding = _read_coding(report.header_lines), _read_coding(new_header_lines)
        if not (old_coding or new_coding or b"<" in bodies):  # Plain text has no regions.
            return None
        fetch = fetch._replace(report=report._replace(header_lines=b"", body=b""))
        return _Job(fetch, bodies, (len(report.body), old_coding, new_coding), monotonic())

    async def _run(self) -> None:
        while True:
            job = await self._jobs.get()
            self._queued_bytes -= len(job.bodies) + JOB_BYTES_MIN
            comparison = await self._compare(job)
            with self._cpu:
                self._conclude(job.fetch, comparison)
            await asyncio.sleep(0)

    async def _compare(self, job: _Job) -> Comparison | None:
        is_late = monotonic() > job.queued_s + QUEUE_TIMEOUT_S
        is_overloaded = self._cpu.get_load().level == Level.OVERLOAD
        report = job.fetch.report
        # Without a comparison, the views of the old copy would cost the staleness budget.
        was_served_stale = report.settlement is not None and any(report.settlement.charges)
        if not report.is_check and (is_late or (is_overloaded and not was_served_stale)):
            return None
        try:
            result = await self._parser.run_task("compare", job.bodies, *job.arguments)
            return decode_comparison(result)
        except WorkerUnavailable, ValueError:
            return None

    def _conclude(self, fetch: Fetch, comparison: Comparison | None) -> None:
        """Decide from the differences between two versions of a page whether it has been edited,
        and call `fetch.on_compared` with the result.

        This also learns which parts of the site's pages differ without an edit. `comparison` is
        None if the versions could not be compared.
        """
        report = fetch.report
        first = self._first_renderings.pop(report.previous_handle, None)
        if first is not None and not _is_second_rendering(first.report, report):
            first = None
        if first is not None and _find_gap_s(first.report, report) < PAIR_GAP_S_MIN:
            # This rendering came too soon, so a timestamp in seconds may be the same. It can show
            # that a region varies, but only the next one can show that it does not.
            put_newest(self._first_renderings, report.handle, first, PAGES_MAX)
            first = first._replace(ignored_regions=set())
        if comparison is None:
            self._conclude_without_comparison(fetch)
            return
        now_s = self._clock.wall_s()
        last = self._pages.get(hash(fetch.key), _LastComparison())
        had_changing_number = now_s < last.number_changed_s + NUMBER_MEMORY_S
        if not comparison.page_bytes and first is None:  # The bytes are the same.
            self._remember(fetch.key, comparison, [])
            fetch.on_compared(report, PageTraits(is_ttl_final=had_changing_number))
            return

        site = self._open_site(fetch.site_title)
        has_ignored_edit = False
        is_conclusive = False
        if first is None:
            site.learn_repeated(comparison, last.hidden_regions, now_s)
        else:
            unedited = self._exclude_edits(comparison, first, report)
            is_conclusive = unedited == comparison
            site.learn_pair(unedited, first.ignored_regions, now_s)
            has_ignored_edit = site.forget_constant(first.ignored_regions, comparison, now_s)
        ignored = site.list_ignored(comparison, includes_visible=fetch.has_checks)
        if comparison.differences or first is None:
            self._remember(fetch.key, comparison, ignored)

        changes = [each for each in comparison.differences if each not in ignored]
        is_changed = bool(changes) or comparison.is_restructured or has_ignored_edit
        report = report._replace(finding=Finding.CHANGED if is_changed else Finding.UNCHANGED)
        needs_second = False
        if not is_conclusive and _may_render_again(fetch) and site.needs_test(comparison, now_s):
            needs_second = site.admit_second_rendering(now_s, ignored)
        if needs_second:
            self._record_first_rendering(report, comparison.differences, ignored)
        has_new_assets = any(_has_new_asset(each, site, last) for each in changes)
        has_varying_urls = any(
            each.has_varying_url and (each in ignored or each.region in site.url_regions)
            for each in comparison.differences
        )
        is_numeric = _is_numeric(changes, comparison)
        is_recurring = is_numeric and all(
            each.is_hidden or (had_changing_number and each.region in last.numeric_regions)
            for each in changes
        )
        unedited_parts = comparison.differences if is_numeric else ignored
        has_changing_number = any(map(_is_shown_number, unedited_parts))
        if has_changing_number:
            remembered = self._pages[hash(fetch.key)]
            self._pages[hash(fetch.key)] = remembered._replace(number_changed_s=now_s)
        has_ignored = not is_changed and bool(comparison.page_bytes)
        traits = PageTraits(
            needs_second,
            has_new_assets,
            has_varying_urls or has_changing_number or had_changing_number,
            is_recurring,
            has_ignored,
            is_edited=is_changed and not is_numeric,
        )
        fetch.on_compared(report, traits)

    def _conclude_without_comparison(self, fetch: Fetch) -> None:
        """Call `fetch.on_compared` for a page that could not be compared with a previous version.

        For the first page of a site, the result requests an immediate second fetch. The two
        responses then show which parts of the site's pages differ at each request.
        """
        report = fetch.report
        if report.finding != Finding.UNKNOWN:
            self._pages.pop(hash(fetch.key), None)
        is_first_page = not report.previous_handle and fetch.site_title not in self._sites
        needs_second = is_first_page and _may_render_again(fetch)
        if needs_second:
            self._open_site(fetch.site_title)
            self._record_first_rendering(report, [], [])
        fetch.on_compared(report, PageTraits(needs_second))

    def _record_first_rendering(
        self, report: FetchReport, differences: list[Difference], ignored: list[Difference]
    ) -> None:
        differing_regions = {each.region for each in differences}
        ignored_regions = {each.region for each in ignored if not each.is_hidden}
        first = _FirstRendering(report, differing_regions, ignored_regions)
        put_newest(self._first_renderings, report.handle, first, PAGES_MAX)

    def _exclude_edits(
        self, comparison: Comparison, first: _FirstRendering, second: FetchReport
    ) -> Comparison:
        """Remove the differences that could be edits from the comparison of two fetches of a page
        in quick succession, whose other differences will be learned as random.

        If a purge or an editor's save fell between the fetches, only the parts that also differed
        at the comparison before are kept. Discarding the whole comparison instead would let a
        stream of saves prevent all learning.
        """
        if not second.is_purged and self._purged_s < _find_start_s(first.report):
            return comparison
        kept = [each for each in comparison.differences if each.region in first.differing_regions]
        return comparison._replace(differences=kept)

    def _remember(self, key: bytes, comparison: Comparison, ignored: list[Difference]) -> None:
        differences = comparison.differences
        previous = self._pages.get(hash(key))
        if differences:
            numeric = [each.region for each in differences if each.is_numeric]
            numeric += () if previous is None else previous.numeric_regions
            last = _LastComparison(
                hidden_regions=tuple(each.region for each in differences if each.is_hidden),
                url_regions=tuple(each.region for each in differences if each.has_varying_url),
                ignored_names=tuple(each.name for each in ignored[:NAMES_MAX]),
                numeric_regions=tuple(dict.fromkeys(numeric))[:DIFFERENCES_MAX],
                number_changed_s=-inf if previous is None else previous.number_changed_s,
            )
            put_newest(self._pages, hash(key), last, PAGES_MAX)
        elif previous is not None:
            self._pages[hash(key)] = previous._replace(hidden_regions=(), url_regions=())

    def _open_site(self, title: str) -> VolatileRegions:
        return self._sites.setdefault(title, VolatileRegions())


def decode_comparison(value: Any) -> Comparison:
    """Validate and convert the list of differences between two versions of a page, which comes from
    an untrusted worker process. Raises ValueError if it is malformed.
    """
    match value:
        case [list(rows), int(page_bytes), bool(is_restructured)] if len(rows) <= DIFFERENCES_MAX:
            differences = [_decode_difference(row) for row in rows]
            return Comparison(differences, page_bytes, is_restructured)
    raise ValueError("malformed result")


def _decode_difference(row: Any) -> Difference:
    match row:
        case [int(), str(name), bool(), int(), int(), int(), *flags]:
            are_flags = all(type(each) is bool for each in flags)
            if len(row) == len(Difference._fields) and are_flags and _NAME.fullmatch(name):
                return Difference(*row)
    raise ValueError("malformed result")


def _is_numeric(changes: list[Difference], comparison: Comparison) -> bool:
    if not changes or comparison.is_restructured or not is_small(changes, comparison):
        return False
    return all(each.is_hidden or each.is_numeric for each in changes)


def _is_shown_number(difference: Difference) -> bool:
    return difference.is_numeric and not (difference.is_hidden or difference.is_relative_time)


def _has_new_asset(change: Difference, site: VolatileRegions, last: _LastComparison) -> bool:
    if change.has_other_asset_name:
        return True
    # A version in a URL can come from a clock that is too coarse to differ between two immediate
    # renderings, so the page's last comparison counts too.
    always_differs = change.region in site.url_regions or change.region in last.url_regions
    return change.has_other_asset_url and not always_differs


def _may_render_again(fetch: Fetch) -> bool:
    return fetch.has_checks and _is_rendering(fetch.report) and bool(fetch.report.handle)


def _is_second_rendering(first: FetchReport, second: FetchReport) -> bool:
    return _is_rendering(second) and _find_gap_s(first, second) <= PAIR_GAP_S_MAX


def _find_gap_s(first: FetchReport, second: FetchReport) -> float:
    return _find_start_s(second) - first.ended_us / _US_PER_S


def _read_coding(header_lines: bytes) -> bytes | None:
    return Headers.from_bytes(header_lines).combined(b"content-encoding")


def _is_rendering(report: FetchReport) -> bool:
    return bool(report.is_check and not report.is_from_peer)


def _find_start_s(report: FetchReport) -> float:
    return (report.ended_us - report.first_byte_us) / _US_PER_S
