"""Decides whether the content of a page has changed when its bytes have.

The sandboxed worker finds the regions that differ, and `volatile_regions` says which of them are no
change. A page that cannot be compared, for any reason, counts as changed. The result affects only
what the node learns: the cache always has the newer response.

The saved file has hashes of element paths, but no URLs or content.
"""

from __future__ import annotations

import asyncio
import logging
import re
import struct
import zlib
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.edge.parsing.page_regions import (
    DIFFERENCES_MAX,
    NAME_LENGTH_MAX,
    PAGE_BYTES_MAX,
    TOKENS_MAX,
    Comparison,
    Difference,
)
from neuro.edge.parsing.parser import JOB_BYTES_MIN, QUEUE_BYTES_MAX, QUEUE_TIMEOUT_S
from neuro.engine.fetch_report import FetchReport, Finding
from neuro.engine.http.headers import Headers
from neuro.engine.storage.async_slab_io import is_resident
from neuro.features.freshness.volatile_regions import (
    REGIONS_MAX,
    VolatileRegions,
    Volatility,
    put_newest,
)
from neuro.util.atomic_files import replace_file
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import finish_in_thread
from neuro.util.worker_process import WorkerUnavailable

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from neuro.edge.parsing.parser import Parser
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.native import Slab
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.learning")

FILE_NAME: Final = "regions.bin"
FORMAT: Final = b"neurocache-regions-1\n"
SAVE_INTERVAL_S: Final = 60.0
SITES_MAX: Final = 512
PAGES_MAX: Final = 8_192
"""Pages whose last comparison is kept. A typical one takes 500 bytes."""
NAMES_MAX: Final = 8
"""Ignored regions of one page that `ctl explain` shows."""
PAIR_GAP_S_MAX: Final = 5.0
"""Time from the end of one rendering to the request for the second."""
_RECORD: Final = struct.Struct("<IIId?")
"""The hashes of a site's title and of a region, and the members of `Volatility`."""
_NAME: Final = re.compile(rf"[!-~]{{0,{NAME_LENGTH_MAX}}}")
_US_PER_S: Final = 1_000_000
_OK: Final = 200


class PageTraits(NamedTuple):
    """What a comparison has shown about a page."""

    needs_second_rendering: bool = False
    has_new_assets: bool = False
    has_varying_urls: bool | None = None


OnCompared = Callable[[FetchReport, PageTraits], None]
"""Gets the report with the final finding, and whether the page needs a second rendering."""


class Fetch(NamedTuple):
    """A fetch of the page with the primary key `key`."""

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
    ignored_names: tuple[str, ...] = ()


class _FirstRendering(NamedTuple):
    report: FetchReport
    ignored_regions: list[int]


class PageComparer(Service):
    """The queue of a node's comparisons, and what they have learned."""

    def __init__(
        self, slab: Slab, parser: Parser, cpu: CpuBudget, clock: Clock, data_dir: Path | None
    ) -> None:
        self._slab = slab
        self._parser = parser
        self._cpu = cpu
        self._clock = clock
        self._file = None if data_dir is None else data_dir / FILE_NAME
        self._sites: dict[int, VolatileRegions] = {}
        self._pages: OrderedDict[int, _LastComparison] = OrderedDict()
        self._first_renderings: dict[int, _FirstRendering] = {}  # By slab handle.
        self._jobs: asyncio.Queue[_Job] = asyncio.Queue()
        self._queued_bytes = 0
        self._purged_s = 0.0
        self._saved = FORMAT

    async def _lifespan(self) -> AsyncIterator[None]:
        self._load()
        async with run_tasks(self._run, self._save_periodically):
            yield
        await self._save()

    def submit(self, fetch: Fetch) -> None:
        """Call `fetch.on_compared`, which happens at once unless the worker is needed."""
        job = self._make_job(fetch) if fetch.report.body else None
        if job is None:
            is_same = fetch.report.finding == Finding.UNCHANGED
            self._conclude(fetch, Comparison([], 0) if is_same else None)
        else:
            self._queued_bytes += len(job.bodies) + JOB_BYTES_MIN
            self._jobs.put_nowait(job)

    def record_purge(self) -> None:
        """Record a purge or an edit. The renderings before and after it do not form a pair."""
        self._purged_s = monotonic()

    def list_ignored(self, key: bytes) -> list[str]:
        """Return the regions that were ignored when the bytes at a primary key last changed."""
        last = self._pages.get(hash(key))
        return [] if last is None else list(last.ignored_names)

    def _make_job(self, fetch: Fetch) -> _Job | None:
        """Copy both versions for the worker, or return None if they cannot be compared now."""
        report = fetch.report
        if self._queued_bytes > QUEUE_BYTES_MAX:
            return None
        if not (pinned := self._slab.pin(report.handle)):
            return None
        try:
            size_bytes = pinned.body_length or 0
            if pinned.status != _OK or not 0 < size_bytes <= PAGE_BYTES_MAX:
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
        # Clients cause the other fetches, and must not use up the allowance of the checks.
        allowance = self._cpu.get_allowance(is_protected=bool(job.fetch.report.is_check))
        if allowance.is_scarce or monotonic() > job.queued_s + QUEUE_TIMEOUT_S:
            return None
        try:
            result = await self._parser.run_task("compare", job.bodies, *job.arguments)
            return decode_comparison(result)
        except (WorkerUnavailable, ValueError):
            return None

    def _conclude(self, fetch: Fetch, comparison: Comparison | None) -> None:
        """Learn from a comparison, if there is one, and pass on the fetch's final finding."""
        report = fetch.report
        now_s = self._clock.wall_s()
        first = self._first_renderings.pop(report.previous_handle, None)
        last = self._pages.get(hash(fetch.key))
        if last is not None and report.finding != Finding.UNKNOWN:
            names = () if comparison is None else last.ignored_names
            self._pages[hash(fetch.key)] = _LastComparison(hidden_regions=(), ignored_names=names)
        has_result = comparison is not None and comparison.page_bytes != 0
        if not report.is_check and not has_result:
            fetch.on_compared(report, PageTraits())
            return

        site = self._open_site(zlib.crc32(fetch.site_title.encode()))
        ignored: list[Difference] = []
        if comparison is not None:
            was_wrong = False
            if first is not None and self._is_pair(first.report, report):
                was_wrong = site.learn_pair(comparison, first.ignored_regions, now_s)
            elif last is not None:
                site.learn_repeated(comparison, last.hidden_regions, now_s)
            ignored = site.list_ignored(comparison, now_s, includes_visible=fetch.has_checks)
            self._remember(fetch.key, comparison, ignored)
            is_changed = was_wrong or len(ignored) < len(comparison.differences)
            report = report._replace(finding=Finding.CHANGED if is_changed else Finding.UNCHANGED)

        needs_second = _admit_second_rendering(site, fetch, comparison, first, now_s)
        if needs_second:
            self._record_first_rendering(report, ignored)
        fetch.on_compared(report, PageTraits(needs_second))

    def _record_first_rendering(self, report: FetchReport, ignored: list[Difference]) -> None:
        visible_regions = [each.region for each in ignored if not each.is_hidden]
        first = _FirstRendering(report, visible_regions)
        put_newest(self._first_renderings, report.handle, first, SITES_MAX)

    def _is_pair(self, first: FetchReport, second: FetchReport) -> bool:
        is_purged = second.is_purged or self._purged_s >= _find_start_s(first)
        is_immediate = _find_gap_s(first, second) <= PAIR_GAP_S_MAX
        return _is_rendering(second) and is_immediate and not is_purged

    def _remember(self, key: bytes, comparison: Comparison, ignored: list[Difference]) -> None:
        if comparison.differences:
            hidden = tuple(each.region for each in comparison.differences if each.is_hidden)
            names = tuple(each.name for each in ignored[:NAMES_MAX])
            put_newest(self._pages, hash(key), _LastComparison(hidden, names), PAGES_MAX)

    def _open_site(self, number: int) -> VolatileRegions:
        site = self._sites.get(number) or VolatileRegions()
        put_newest(self._sites, number, site, SITES_MAX)
        return site

    # --------------------------------------------------------- persistence

    def _load(self) -> None:
        """Read the saved regions. If the file is missing or unusable, they are learned again."""
        if self._file is None:
            return
        try:
            with self._file.open("rb") as file:
                if file.read(len(FORMAT)) != FORMAT:
                    return
                data = file.read(SITES_MAX * REGIONS_MAX * _RECORD.size)
            for site_number, region, *volatility in _RECORD.iter_unpack(data):
                site = self._open_site(site_number)
                put_newest(site.regions, region, Volatility(*volatility), REGIONS_MAX)
        except (OSError, struct.error):
            return
        self._saved = FORMAT + data

    async def _save_periodically(self) -> None:
        while True:
            await asyncio.sleep(SAVE_INTERVAL_S)
            await self._save()

    async def _save(self) -> None:
        data = FORMAT + b"".join(
            _RECORD.pack(number, region, *volatility)
            for number in sorted(self._sites)
            for region, volatility in self._sites[number].regions.items()
        )
        if self._file is None or data == self._saved:
            return
        try:
            await finish_in_thread(partial(replace_file, self._file, data))
            self._saved = data
        except OSError as error:
            fields = {"file": str(self._file), "reason": str(error)}
            _log.warning("volatile regions not saved", extra=fields)


def decode_comparison(value: Any) -> Comparison:
    """Validate the worker's result. Raises ValueError."""
    match value:
        case [list(rows), int(page_bytes)] if len(rows) <= DIFFERENCES_MAX:
            return Comparison([_decode_difference(row) for row in rows], page_bytes)
    raise ValueError("malformed result")


def _decode_difference(row: Any) -> Difference:
    match row:
        case [int(region), str(name), bool(), int(changed_count), int(), int()]:
            is_in_range = 0 <= region < 1 << 32 and 0 <= changed_count <= TOKENS_MAX
            if is_in_range and _NAME.fullmatch(name):
                return Difference(*row)
    raise ValueError("malformed result")


def _admit_second_rendering(
    site: VolatileRegions,
    fetch: Fetch,
    comparison: Comparison | None,
    first: _FirstRendering | None,
    now_s: float,
) -> bool:
    """Decide whether a page is requested again at once, and charge the site's limits if so."""
    report = fetch.report
    if not (fetch.has_checks and _is_rendering(report) and report.handle):
        return False
    if first is not None and _find_gap_s(first.report, report) <= PAIR_GAP_S_MAX:
        return False  # This is the second rendering.
    if comparison is not None:
        return site.admit_test(comparison, now_s)
    if report.previous_handle:
        return False
    return site.admit_sample(fetch.key)


def _read_coding(header_lines: bytes) -> bytes | None:
    return Headers.from_bytes(header_lines).combined(b"content-encoding")


def _is_rendering(report: FetchReport) -> bool:
    return bool(report.is_check and not report.is_from_peer)


def _find_start_s(report: FetchReport) -> float:
    return (report.ended_us - report.first_byte_us) / _US_PER_S


def _find_gap_s(first: FetchReport, second: FetchReport) -> float:
    return _find_start_s(second) - first.ended_us / _US_PER_S
