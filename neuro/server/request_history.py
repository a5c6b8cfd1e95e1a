"""Background service that moves the engine's samples and counters to SQLite, and queries them.

The engine samples (zig/src/shared/request_history.zig), so the work here does not follow the
request rate. One thread decodes, writes and reads. While the disk fails or stalls, samples are
dropped, but exact counts are not. `log.history` turns off only the samples and histograms.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sqlite3
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote

from neuro.abi.constants import DURATION_COUNT
from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.server.savings import SavingsCounter
from neuro.telemetry.access_records import (
    SYNTHETIC_REASONS,
    anonymize_client,
    format_client,
    read_texts,
)
from neuro.telemetry.miss_causes import list_causes
from neuro.telemetry.request_history_store import MINUTE_S, HistoryStore, Sample, Selection, Tables
from neuro.telemetry.schemas.counters import OUTCOMES
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Sequence

    from neuro.config import Config
    from neuro.edge.feature import Features
    from neuro.edge.service import EdgeService
    from neuro.telemetry.site_metrics import SiteCounts

FILE_BYTES_MAX: Final = 64 << 20
"""Size of the history on disk, which holds about 250,000 samples."""
WRITE_INTERVAL_S: Final = 5
_WRITE_TIMEOUT_S: Final = scale_deadline(3.0)
"""Bounds how long a stalled disk delays a shutdown or a restart."""
_DURATION: Final = DURATION_COUNT.select("row", "duration_us", "count")
_MISS_OUTCOMES: Final = ("miss", "revalidated", "bypass")
_log = logging.getLogger("neuro.server")


class HistoryReply(NamedTuple):
    """A member's result for a `Selection`."""

    tables: Tables
    error: str | None
    """Why the tables are incomplete."""


QUERY_TIMEOUT_S: Final = scale_deadline(15)
QUERY_HISTORY: Final[Procedure[Selection, HistoryReply]] = Procedure(
    "query-history", Selection, HistoryReply, wait_s=QUERY_TIMEOUT_S, is_confidential=True
)


class _Counters(NamedTuple):
    """The node's cumulative counters, and a time in the minute of their latest increments."""

    time_s: int
    sites: SiteCounts
    savings: Counter[str]


class RequestHistory(Service):
    """This node's part of the request history."""

    def __init__(
        self, get_config: Callable[[], Config], edge: EdgeService, features: Features
    ) -> None:
        self._get_config, self._edge, self._clock = get_config, edge, edge.clock
        data_dir, log = get_config().node.data_dir, get_config().log
        self._is_enabled = log.history
        age_s_max = log.history_age_ms // 1_000 if log.history else None
        self._store = HistoryStore(data_dir, FILE_BYTES_MAX, age_s_max)
        self._thread = ThreadPoolExecutor(1, "request-history")
        self._savings = SavingsCounter(edge, features)
        self._counted_s = edge.clock.wall_s()
        # What the store includes. Only the thread uses it, so a canceled write loses no counts.
        self._stored_sites, self._stored_savings = b"", Counter[str]()
        self.error: str | None = None
        """Why the last write has failed."""

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._run):
            yield
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._flush(with_counts=True), _WRITE_TIMEOUT_S)
        self._thread.submit(self._store.close)
        self._thread.shutdown(wait=False)

    async def query(self, selection: Selection) -> HistoryReply:
        """Return this node's result. Raises `CallFailed` if it needs the disabled history."""
        if not (self._is_enabled or selection.kind == "totals"):
            raise CallFailed("the request history is disabled by `log.history`")
        await self._flush(with_counts=selection.kind == "totals")
        return await asyncio.wrap_future(self._thread.submit(self._read, selection))

    async def save_rates(self, rows: Sequence[Sequence[float]]) -> None:
        """Replace the stored request rates. A failure only sets `error`."""
        with contextlib.suppress(TimeoutError):
            write = self._write_in_thread(lambda: self._store.save_rates(rows))
            await asyncio.wait_for(write, _WRITE_TIMEOUT_S)

    async def load_rates(self) -> list[tuple[float, ...]]:
        """Return the stored request rates, or none if the file is unreadable."""
        try:
            return await asyncio.wrap_future(self._thread.submit(self._store.load_rates))
        except OSError, sqlite3.Error:
            return []

    async def _run(self) -> None:
        if not self._is_enabled:
            await self._write_in_thread(lambda: self._store.add(self._clock.wall_s(), (), {}))
        while True:
            # Waking in step with the wall clock takes the counters just after a minute has ended.
            await asyncio.sleep(
                WRITE_INTERVAL_S + 0.1 - self._clock.wall_ms() / 1_000 % WRITE_INTERVAL_S
            )
            await self._flush(with_counts=False)

    async def _flush(self, *, with_counts: bool) -> None:
        """Write the pending samples, and the counts if they are requested or a minute has ended."""
        now_s, counters = self._clock.wall_s(), None
        batch = self._edge.drain_history() if self._is_enabled else (b"", b"")
        if with_counts or now_s // MINUTE_S != self._counted_s // MINUTE_S:
            counters = _Counters(
                self._counted_s, self._edge.read_site_counts(), self._savings.read()
            )
            self._counted_s = now_s
        if counters or any(batch) or self.error:
            await self._write_in_thread(lambda: self._write(now_s, counters, *batch))

    async def _write_in_thread(self, write: Callable[[], None]) -> None:
        try:
            await asyncio.wrap_future(self._thread.submit(write))
        except (OSError, sqlite3.Error) as error:
            if self.error is None:
                _log.warning("request history paused", extra={"reason": str(error)})
            problem = (
                "the request history is paused: cannot write"
                if self._is_enabled
                else "cannot delete the disabled request history or write the traffic statistics in"
            )
            self.error = f"{problem} `{self._store.file}`: {error}"
        else:
            if self.error is not None:
                _log.info("request history resumed")
            self.error = None

    def _read(self, selection: Selection) -> HistoryReply:
        try:
            if selection.kind == "totals":
                return HistoryReply(*self._store.query_totals(selection))
            return HistoryReply(self._store.query(selection), self.error)
        except (OSError, sqlite3.Error, TypeError, ValueError, OverflowError) as error:
            return HistoryReply({}, f"cannot read the request history: {error}")

    def _write(
        self, now_s: int, counters: _Counters | None, samples: bytes, durations: bytes
    ) -> None:
        if counters is not None:
            sites = counters.sites.since(self._stored_sites)
            self._store.count(counters.time_s, sites, counters.savings - self._stored_savings)
            self._stored_sites, self._stored_savings = counters.sites.data, counters.savings
        titles, counts = list(self._edge.sites.rows), Counter[tuple[str, int]]()
        for row, duration_us, count in _DURATION.iter_unpack(durations):
            counts[titles[row], duration_us] += count
        self._store.add(now_s, list(self._decode(samples)), counts)

    def _decode(self, samples: bytes) -> Iterator[Sample]:
        masking = self._get_config().log.access_clients
        for _, text in read_texts(samples):
            response, causes, header_lines = text.selecting.split(b"\0", 2)
            scheme, weight, status, outcome_index, reason = response.decode("ascii").split(" ")
            outcome, is_from_rule = OUTCOMES[int(outcome_index)], reason.isdecimal()
            # A query string can contain credentials.
            path, mark, _query = text.target.partition(b"?")
            host = text.authority.decode("latin-1")
            yield Sample(
                time_s=text.received_us // 1_000_000,
                kind=_classify(int(status), is_miss=outcome in _MISS_OUTCOMES and not is_from_rule),
                weight=int(weight),
                site=self._edge.sites.find_title(text.authority),
                client=anonymize_client(format_client(text.address), masking),
                agent=text.agent.decode("utf-8", "backslashreplace"),
                method=text.method.decode("latin-1"),
                # The path becomes part of a suggested setting, so `*` must be encoded too.
                url=f"{scheme}://{host}" + quote(path + mark, safe="/%:@+,;=()?"),
                status=int(status),
                outcome=outcome,
                reason=SYNTHETIC_REASONS[int(reason)] if is_from_rule else reason,
                causes=" ".join(list_causes(reason, causes, header_lines)),
            )


def _classify(status: int, *, is_miss: bool) -> str:
    if status >= 400:
        return "5xx" if status >= 500 else "4xx"
    return "misses" if is_miss else "other"
