"""Cluster-wide traffic analytics: each node replicates its per-minute counts and reads all.

This module schedules the writes and limits the space that rollups use in the secret store, which
also holds certificates and configuration. `neuro.telemetry.site_rollups` defines the format.
Without a quorum the engine keeps counting, and the backlog is attributed to the minute in which the
cluster recovers.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from operator import sub
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.cluster.metadata.limits import SECRET_BYTES_MAX
from neuro.cluster.secrets.local_store import LocalSecretStore
from neuro.errors import NeuroCacheError, StartError
from neuro.server.reports.savings import SavingsCounter
from neuro.telemetry import site_rollups as numbers
from neuro.telemetry.schemas import SCHEMA_VERSION
from neuro.telemetry.schemas.stats import SavingsTotal
from neuro.telemetry.site_rollups import MINUTE_S, SPANS, Rollup, add_counts, describe_counts
from neuro.telemetry.stat_declarations import copy_stats
from neuro.util.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.cluster.secrets.cluster_secrets import ClusterSecrets
    from neuro.config import Config
    from neuro.server.edge_service import EdgeService
    from neuro.telemetry.schemas.stats import Analytics, TrafficSite
    from neuro.telemetry.site_rollups import Counts, SiteCounts, Sites
    from neuro.util.clock import Clock

PREFIX: Final = "analytics/"
NAMES_MAX: Final = 2_048
"""Key limit: half of the secret store's, enough for all minutes of 32 nodes. With more nodes, there
are fewer and longer periods.
"""
VALUES_BYTES: Final = 1 << 20
"""Size budget per value, divided among all rollups. Each has at most five values, so the total is 5
MiB.
"""
SITES_SHOWN_MAX: Final = 1_000
_VOLUMES: Final = ("", "b/", "c/")
"""Key prefixes of a node's rollups. A rollup only moves forward in time, so a large backward clock
step starts the next one. Either time may be the wrong one, so the first rollup is resumed when the
clock reaches it again.
"""
_BACK_S_MAX: Final = 10 * MINUTE_S
_FINAL_WRITE_TIMEOUT_S: Final = 3.0
_log = logging.getLogger("neuro.server")


class _RollupLocation(NamedTuple):
    """Location of one rollup in the store: the node ID and a volume prefix."""

    node: int
    volume: str = ""

    def name(self, value: str) -> str:
        """Return the store key of one of this rollup's values."""
        return f"{PREFIX}{self.node}/{self.volume}{value}"


class _Snapshot(NamedTuple):
    """The node's cumulative counters at one time."""

    sites: SiteCounts
    savings: Counts

    def since(self, before: _Snapshot) -> Sites:
        """Return the increments of the rows that have changed."""
        rows = self.sites.since(before.sites.data)
        if self.savings != before.savings:
            rows[numbers.SAVINGS] = tuple(map(sub, self.savings, before.savings))
        return rows


class SiteAnalytics:
    """Service that records this node's per-site traffic and queries that of all nodes.

    Raises:
        StartError: A standalone node cannot read its analytics files.
    """

    def __init__(
        self, config: Config, edge: EdgeService, control: Control | None, clock: Clock
    ) -> None:
        self._node, self._edge, self._control, self._clock = config.node.id, edge, control, clock
        self._plane = None if control is None else control.plane
        self._values: ClusterSecrets | LocalSecretStore
        try:
            own = config.node.data_dir, "analytics"
            self._values = LocalSecretStore(*own) if self._plane is None else self._plane.secrets
        except OSError as error:
            text = f"cannot read the analytics data in `{error.filename}`: {error.strerror}"
            raise StartError(
                text, hint="give the node's user read access, or move the files away"
            ) from error
        self._savings = SavingsCounter(edge)
        # The counters that the rollup already includes.
        self._recorded = _Snapshot(numbers.SiteCounts({}, (), b""), numbers.ZERO_COUNTS)
        self._pending_write: tuple[str, bytes, _Snapshot] | None = None  # Key, value, counters.
        self._lock = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start writing a rollup at the end of each minute that had traffic."""
        self._task = keep_running(self._run, "analytics rollup")

    async def stop(self) -> None:
        """Stop the background task, and write the current minute if the cluster is reachable."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        with contextlib.suppress(OSError, NeuroCacheError):
            async with asyncio.timeout(_FINAL_WRITE_TIMEOUT_S):
                await self._write(self._clock.wall_s())

    async def describe(self, span: str, site: str, node: int) -> Analytics:
        """Return the `/api/v1/analytics` document. Other nodes' data is up to a minute old.

        An empty `site` selects all sites, and `node` 0 selects all nodes.
        """
        async with self._lock:  # Concurrent queries use at most one worker thread.
            counts, rollups = self._take_snapshot(), self._open_rollups()
            idle = dict.fromkeys(map(_RollupLocation, self._get_live_nodes()), Rollup({}, 0))
            rollups = dict(sorted((idle | rollups).items()))
            is_in_rollup = self._pending_write is not None and self._is_stored(
                *self._pending_write[:2]
            )
            recorded = (
                self._pending_write[2]
                if self._pending_write is not None and is_in_rollup
                else self._recorded
            )
            view = _View(span, self._clock.wall_s(), counts.sites.titles, site, node)
            return await asyncio.to_thread(
                lambda: view.describe(rollups, _RollupLocation(self._node), counts.since(recorded))
            )

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(MINUTE_S - self._clock.wall_ms() / 1_000 % MINUTE_S + 0.1)
            now_s = self._clock.wall_s()
            try:
                await self._write(now_s - MINUTE_S // 2)
                await self._clean_up(now_s)
            except (OSError, NeuroCacheError) as error:
                _log.debug("analytics write deferred", extra={"reason": str(error)})

    async def _write(self, time_s: int) -> None:
        if self._control is not None and self._control.find_faults():
            return  # The replica may lack this node's latest writes.
        await self._flush_pending_write()
        counts = self._take_snapshot()
        if not (sites := counts.since(self._recorded)):
            return
        location = await self._choose_rollup(time_s)
        await self._close_periods(location, time_s)
        name, value = await asyncio.to_thread(self._open(location).add_minute, time_s, sites)
        name, names = location.name(name), self._values.items(PREFIX)
        if name in names or len(names) < NAMES_MAX:
            self._pending_write = name, value, counts
            await self._flush_pending_write()

    async def _choose_rollup(self, time_s: int) -> _RollupLocation:
        """Return the first rollup that is not far ahead of `time_s`, or else the last one."""
        for volume in _VOLUMES[:-1]:
            location = _RollupLocation(self._node, volume)
            if (
                await asyncio.to_thread(self._open(location).first_open_minute)
                <= time_s + _BACK_S_MAX
            ):
                return location
        return _RollupLocation(self._node, _VOLUMES[-1])

    async def _flush_pending_write(self) -> None:
        """Retry the pending write with the same value, so that nothing is counted twice."""
        if self._pending_write is not None:
            name, value, counters = self._pending_write
            await self._values.put(name, value)
            self._recorded, self._pending_write = counters, None

    async def _close_periods(self, location: _RollupLocation, time_s: int) -> None:
        due = await asyncio.to_thread(self._open(location).close_periods, time_s)
        for name, value in due.items():
            await self._values.put(location.name(name), value)

    async def _clean_up(self, now_s: int) -> None:
        """Compact and expire the rollups of departed nodes. Runs hourly on the lowest node ID."""
        live = self._get_live_nodes()
        is_connected = self._control is None or not self._control.find_faults()
        if now_s // MINUTE_S % 60 == 1 and is_connected and self._node == min(live):
            for location in [each for each in self._open_rollups() if each.node not in live]:
                await self._close_periods(location, now_s - numbers.HOUR_S)
                for name in await asyncio.to_thread(self._open(location).list_stale, now_s):
                    await self._values.put(location.name(name), None)

    def _take_snapshot(self) -> _Snapshot:
        return _Snapshot(self._edge.read_site_counts(), self._savings.read())

    def _get_live_nodes(self) -> set[int]:
        return {self._node, *(node.id for node in (self._plane.nodes() if self._plane else ()))}

    def _is_stored(self, name: str, value: bytes) -> bool:
        return self._values.items(name).get(name) == value

    def _open(self, location: _RollupLocation) -> Rollup:
        return self._open_rollups().get(location) or Rollup({}, SECRET_BYTES_MAX)

    def _open_rollups(self) -> dict[_RollupLocation, Rollup]:
        values: dict[_RollupLocation, dict[str, bytes]] = {_RollupLocation(self._node): {}}
        for path, value in self._values.items(PREFIX).items():
            _, node, rest = path.split("/", 2)
            volume, slash, name = rest.rpartition("/")
            values.setdefault(_RollupLocation(int(node), volume + slash), {})[name] = value
        bytes_max = min(SECRET_BYTES_MAX, VALUES_BYTES // len(values))
        return {location: Rollup(found, bytes_max) for location, found in sorted(values.items())}


class _View:
    """Aggregation of the rollups over one time span.

    Per-site rows are filtered by node, per-node rows by site, and totals and points by both.
    """

    def __init__(
        self, span: str, now_s: int, titles: Collection[str], site: str, node: int
    ) -> None:
        self._span, self._now_s, self._titles, self._node = span, now_s, titles, node
        self._tier = list(SPANS).index(span)
        self._starts = numbers.list_starts(self._tier, now_s)
        self._site = numbers.hash_site_name(site) if site else None

    def describe(
        self, rollups: Mapping[_RollupLocation, Rollup], own: _RollupLocation, unrecorded: Sites
    ) -> Analytics:
        by_site: Sites = {}
        by_node: dict[int, list[Counts]] = {location.node: [] for location in rollups}
        by_time: dict[int, list[Counts]] = {start_s: [] for start_s in self._starts}
        last = {location.node: location for location in rollups}
        for location, rollup in rollups.items():
            node = location.node
            periods = [
                *rollup.read(self._tier).items(),
                (self._starts[-1], unrecorded if location == own else {}),
            ]
            for start_s, sites in periods:
                is_abandoned_future = start_s > self._starts[-1] and location != last[node]
                if start_s < self._starts[0] or is_abandoned_future:
                    continue
                rows = [
                    row
                    for site, row in sites.items()
                    if site != numbers.SAVINGS and self._site in (None, site)
                ]
                by_node[node] += rows
                if self._node in (0, node):
                    by_time[min(start_s, self._starts[-1])] += rows  # Clock skew.
                    numbers.add_sites(by_site, sites)
        points = {start_s: add_counts(rows) for start_s, rows in by_time.items()}
        saved = by_site.pop(numbers.SAVINGS, numbers.ZERO_COUNTS)
        savings = dict(zip(numbers.SAVINGS_FIELDS, saved, strict=False))
        savings["requests"] = sum(row[numbers.REQUESTS] for row in by_site.values())
        return {
            "schema_version": SCHEMA_VERSION,
            "span": self._span,
            "now": self._now_s,
            "total": describe_counts(add_counts(points.values())),
            "savings": copy_stats(SavingsTotal, savings),
            "sites": self._name_sites(by_site),
            "nodes": [{"node": n, **describe_counts(add_counts(r))} for n, r in by_node.items()],
            "points": [{"time": time_s, **describe_counts(row)} for time_s, row in points.items()],
        }

    def _name_sites(self, counts: Sites) -> list[TrafficSite]:
        """Return per-site rows, busiest first, and a last unnamed row for all remaining traffic."""
        numbered = {numbers.hash_site_name(title): title for title in self._titles}
        ranked = sorted(numbered, key=lambda site: -counts.get(site, numbers.ZERO_COUNTS)[0])
        rows: list[TrafficSite] = [
            {"name": numbered[site], **describe_counts(counts.pop(site, numbers.ZERO_COUNTS))}
            for site in ranked[:SITES_SHOWN_MAX]
        ]
        others: TrafficSite = {"name": "", **describe_counts(add_counts(counts.values()))}
        return [*rows, others] if counts else rows
