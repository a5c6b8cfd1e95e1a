"""Once-per-second sampling of a node's statistics for the dashboard.

Maintains the history of rates, origin health, and the top URLs and hosts. It reads existing
counters and access records, so it adds nothing to the request path.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.abi.constants import ACCESS, AccessFlag
from neuro.engine.access_log_feed import isolate_failure
from neuro.engine.cache.key import primary_of, url_of
from neuro.engine.work_budget import WorkBudget
from neuro.server.reports.origin_health import OriginHealth
from neuro.server.reports.recent_rates import RateHistory, read_counters
from neuro.telemetry.schemas.counters import HIT_OUTCOMES, OUTCOMES
from neuro.telemetry.top_k import (
    NAMES_MAX,
    WINDOW_S,
    WINDOWS,
    Counters,
    estimate_variance,
    is_reliable,
    select_top,
    sum_windows,
)
from neuro.util.bounded_table import BoundedTable
from neuro.util.key_parts import split_key
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.edge.service import EdgeService
    from neuro.server.request_history import RequestHistory
    from neuro.telemetry.schemas.stats import Ranked, SampledTraffic

TICK_S: Final = 1.0
SAVE_INTERVAL_S: Final = 60
"""Time between saves of the rates, and so the most that a crash loses."""
_MS_PER_S: Final = 1_000
NAMES_KEPT: Final = 200
"""Number of URLs, and of hosts, retained for a finished window."""
URL_LENGTH_MAX: Final = 2_048
OBJECTS_HOST: Final = "object API"
"""Host label for objects of the object API, which have no host."""
_RECORD: Final = ACCESS.select("hash", "body_bytes", "object", "outcome", "flags")
_HITS: Final = frozenset(OUTCOMES.index(name) for name in HIT_OUTCOMES)


class StatsSampler(Service):
    """Background sampler of rate history, origin health and top URLs for one node."""

    def __init__(self, storage: RequestHistory, edge: EdgeService, dashboard_url: str) -> None:
        self._storage = storage
        self._is_restored = False
        self._edge, self._clock = edge, edge.clock
        self.health = OriginHealth(dashboard_url)
        self.history = RateHistory()
        self.traffic = TopTraffic(edge.store.find_key)

    async def _lifespan(self) -> AsyncIterator[None]:
        """Restore the previous process's history, sample, and save it for the next process."""
        probe = partial(self.health.probe_forever, self._edge.can_connect)
        async with run_tasks(self._run, self._save_forever, probe):
            yield
        if self._is_restored:
            await self._storage.save_rates(self.history.list_rows())

    async def _run(self) -> None:
        edge, loop = self._edge, asyncio.get_running_loop()
        subscription = edge.access.subscribe(pick=self.traffic.pick)
        edge.access.add_budget(self.traffic.budget)
        try:
            while True:
                totals, urls = edge.upstreams.activity.end_period()
                counters = read_counters(edge.stats(), totals)
                self.history.add(loop.time(), self._clock.wall_ms() / _MS_PER_S, counters)
                self.traffic.tick(loop.time())
                urls |= self.health.list_unsettled()
                origins = edge.read_origin_stats(urls)
                self.health.sample(origins, removed=urls - origins.keys())
                await sleep_until_tick(TICK_S)
        finally:
            edge.access.unsubscribe(subscription)

    async def _save_forever(self) -> None:
        if not self._is_restored:
            self.history.restore(
                await self._storage.load_rates(), self._clock.wall_ms() / _MS_PER_S
            )
            self._is_restored = True
        while True:
            await asyncio.sleep(SAVE_INTERVAL_S)
            await self._storage.save_rates(self.history.list_rows())


# -- Top URLs and hosts, estimated from sampled access records. The URL comes from the cached
# object, so responses without one count only in the totals.


class _Window:
    """Traffic counts by URL and by host for one minute."""

    def __init__(self, begun_s: float) -> None:
        self.begun_s = begun_s
        self.urls: dict[str, Counters] = {}
        self.hosts: dict[str, Counters] = {}
        self.total: Counters = [0, 0, 0, 0]
        """Requests, hits, body bytes and the variance of the requests, as for each name."""
        self.unnamed = 0

    def trim(self, count: int) -> None:
        """Discard all but the `count` most requested URLs and hosts."""
        self.urls, self.hosts = select_top(self.urls, count), select_top(self.hosts, count)

    def begin(self, now_s: float) -> None:
        """Set the start of the first window, which may already have counts."""
        self.begun_s = now_s

    def count(self, name: tuple[str, str] | None, is_hit: bool, size: int, weight: int) -> None:
        """Count `weight` responses. `name` is their URL and host, if they are known."""
        _add(self.total, is_hit, size, weight)
        if name is None:
            self.unnamed += weight
            return
        url, host = name
        _add(self.urls.setdefault(url, [0, 0, 0, 0]), is_hit, size, weight)
        _add(self.hosts.setdefault(host, [0, 0, 0, 0]), is_hit, size, weight)


class TopTraffic:
    """Sampled estimate of the most requested URLs and hosts in the last few minutes."""

    def __init__(self, find_key: Callable[[int], bytes | None]) -> None:
        """`find_key` maps an object handle to its cache key, or to None if the object is gone."""
        self._find_key = find_key
        self.budget = WorkBudget("top_lists")
        self._windows: deque[_Window] = deque([_Window(0.0)], maxlen=WINDOWS)
        self._now_s = 0.0
        self._names: BoundedTable[tuple[int, int], tuple[str, str]] = BoundedTable(NAMES_MAX)

    def tick(self, now_s: float) -> None:
        """Start a new one-minute counting window if the last has ended. Call every second."""
        self._now_s = now_s
        window = self._windows[-1]
        if not window.begun_s:
            window.begin(now_s)
        elif now_s - window.begun_s >= WINDOW_S:
            window.trim(NAMES_KEPT)
            self._windows.append(_Window(now_s))
            self._names.clear()

    def pick(self, block: bytes) -> bytes:
        """Add a sample of the engine's packed access records in `block` to the URL and host counts.

        This is a filter callback of the access record feed, which queues the records that it
        returns. It always returns empty bytes, because nothing needs to be queued.
        """
        sample = self.budget.sample(len(block) // _RECORD.size)
        window = self._windows[-1]
        for index in sample:
            row = _RECORD.unpack_from(block, index * _RECORD.size)
            high, low, size, handle, outcome, flags = row
            if flags & AccessFlag.SPECULATIVE:
                continue
            with isolate_failure:
                name = self._find_name((high, low), handle)
                window.count(name, outcome in _HITS, size, sample.step)
        if len(window.urls) > NAMES_MAX:
            window.trim(NAMES_MAX // 2)
        return b""

    def describe(
        self, count: int, is_wanted: Callable[[str], bool] | None = None
    ) -> SampledTraffic:
        """Return estimated totals and the top `count` URLs and hosts, as a JSON document.

        `is_wanted` optionally filters the lists by URL.
        """
        is_host_wanted = None if is_wanted is None else lambda host: is_wanted(f"http://{host}")
        begun_s = self._windows[0].begun_s
        requests, hits, size = (sum(w.total[i] for w in self._windows) for i in range(3))
        return {
            "seconds": round(self._now_s - begun_s, 1),
            "requests": requests,
            "hits": hits,
            "bytes": size,
            "unnamed": sum(window.unnamed for window in self._windows),
            "urls": _rank([window.urls for window in self._windows], count, is_wanted),
            "hosts": _rank([window.hosts for window in self._windows], count, is_host_wanted),
        }

    def _find_name(self, key_hash: tuple[int, int], handle: int) -> tuple[str, str] | None:
        """Return the URL and host of the served object, or None if there was none or it is gone."""
        name = self._names.get(key_hash)
        if name is not None or not handle:
            return name
        key = self._find_key(handle)
        if key is None:
            return None
        url = url_of(primary_of(key))[:URL_LENGTH_MAX].decode("latin-1")
        host = split_key(url).authority or OBJECTS_HOST
        self._names[key_hash] = name = (url, host)
        return name


def _add(counts: Counters, is_hit: bool, size: int, weight: int) -> None:
    counts[0] += weight
    counts[1] += weight * is_hit
    counts[2] += weight * size
    counts[3] += estimate_variance(weight)


def _rank(
    windows: list[dict[str, Counters]], count: int, is_wanted: Callable[[str], bool] | None
) -> list[Ranked]:
    """Return the `count` most requested names that have enough samples, as JSON rows."""
    rows = sum_windows(windows, is_wanted)
    rows = {name: row for name, row in rows.items() if is_reliable(row[0], row[-1])}
    return [
        {"name": name, "requests": requests, "hits": hits, "bytes": size}
        for name, (requests, hits, size, _) in select_top(rows, count).items()
    ]
