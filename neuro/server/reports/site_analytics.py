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
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.cluster.metadata.limits import SECRET_BYTES_MAX
from neuro.cluster.secrets.local_store import FileVault
from neuro.errors import NeuroCacheError, StartError
from neuro.tasks import keep_running
from neuro.telemetry import site_rollups as numbers
from neuro.telemetry.site_rollups import MINUTE_S, SPANS, Book, add_counts, describe_counts

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from neuro.clock import Clock
    from neuro.cluster.control_plane.secret_store import GroupSecrets
    from neuro.cluster.service.membership_admin import Control
    from neuro.config import Config
    from neuro.server.edge import EdgeService
    from neuro.telemetry.site_rollups import Counts, Sites

PREFIX: Final = "count/"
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
_LAST_WORD_S: Final = 3.0
_log = logging.getLogger("neuro.server")


class _Place(NamedTuple):
    """Location of one rollup in the store: the node ID and a volume prefix."""

    node: int
    volume: str = ""

    def name(self, value: str) -> str:
        """Return the store key of one of this rollup's values."""
        return f"{PREFIX}{self.node}/{self.volume}{value}"


class SiteNumbers:
    """Service that records this node's per-site traffic and queries that of all nodes.

    Raises:
        StartError: A standalone node cannot read its analytics files.
    """

    def __init__(
        self, config: Config, edge: EdgeService, control: Control | None, clock: Clock
    ) -> None:
        self._node, self._edge, self._control, self._clock = config.node.id, edge, control, clock
        self._plane = None if control is None else control.plane
        self._values: GroupSecrets | FileVault
        try:
            own = config.node.data_dir, "numbers"
            self._values = FileVault(*own) if self._plane is None else self._plane.secrets
        except OSError as error:
            text = f"cannot read the analytics data in `{error.filename}`: {error.strerror}"
            raise StartError(
                text, hint="give the node's user read access, or move the files away"
            ) from error
        self._told = b""  # Engine counters already included in the rollup.
        self._telling: tuple[str, bytes, bytes] | None = None  # Key, value, counters.
        self._turn = asyncio.Lock()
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
            async with asyncio.timeout(_LAST_WORD_S):
                await self._write(self._clock.wall_s())

    async def describe(self, span: str, site: str, node: int) -> dict[str, Any]:
        """Return the `/api/v1/analytics` document. Other nodes' data is up to a minute old.

        An empty `site` selects all sites, and `node` 0 selects all nodes.
        """
        async with self._turn:  # Concurrent queries use at most one worker thread.
            counts, books = self._edge.read_site_counts(), self._open_books()
            idle = dict.fromkeys(map(_Place, self._find_there()), Book({}, 0))
            books = dict(sorted((idle | books).items()))
            is_in_book = self._telling is not None and self._has_landed(*self._telling[:2])
            told = self._telling[2] if self._telling is not None and is_in_book else self._told
            view = _View(span, self._clock.wall_s(), counts.titles, site, node)
            return await asyncio.to_thread(
                lambda: view.describe(books, _Place(self._node), counts.since(told))
            )

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(MINUTE_S - self._clock.wall_ms() / 1_000 % MINUTE_S + 0.1)
            now_s = self._clock.wall_s()
            try:
                await self._write(now_s - MINUTE_S // 2)
                await self._tidy(now_s)
            except (OSError, NeuroCacheError) as error:
                _log.debug("analytics write deferred", extra={"reason": str(error)})

    async def _write(self, time_s: int) -> None:
        if self._control is not None and self._control.find_faults():
            return  # The replica may lack this node's latest writes.
        await self._finish_telling()
        counts = self._edge.read_site_counts()
        if not (sites := counts.since(self._told)):
            return
        place = await self._choose_book(time_s)
        await self._close_periods(place, time_s)
        name, value = await asyncio.to_thread(self._open(place).add_minute, time_s, sites)
        name, names = place.name(name), self._values.items(PREFIX)
        if name in names or len(names) < NAMES_MAX:
            self._telling = name, value, counts.data
            await self._finish_telling()

    async def _choose_book(self, time_s: int) -> _Place:
        """Return the first rollup that is not far ahead of `time_s`, or else the last one."""
        for volume in _VOLUMES[:-1]:
            place = _Place(self._node, volume)
            if await asyncio.to_thread(self._open(place).find_open_minute) <= time_s + _BACK_S_MAX:
                return place
        return _Place(self._node, _VOLUMES[-1])

    async def _finish_telling(self) -> None:
        """Retry the pending write with the same value, so that nothing is counted twice."""
        if self._telling is not None:
            name, value, counters = self._telling
            await self._values.put(name, value)
            self._told, self._telling = counters, None

    async def _close_periods(self, place: _Place, time_s: int) -> None:
        due = await asyncio.to_thread(self._open(place).close_periods, time_s)
        for name, value in due.items():
            await self._values.put(place.name(name), value)

    async def _tidy(self, now_s: int) -> None:
        """Compact and expire the rollups of departed nodes. Runs hourly on the lowest node ID."""
        there = self._find_there()
        is_heard = self._control is None or not self._control.find_faults()
        if now_s // MINUTE_S % 60 == 1 and is_heard and self._node == min(there):
            for place in [each for each in self._open_books() if each.node not in there]:
                await self._close_periods(place, now_s - numbers.HOUR_S)
                for name in await asyncio.to_thread(self._open(place).list_stale, now_s):
                    await self._values.put(place.name(name), None)

    def _find_there(self) -> set[int]:
        return {self._node, *(node.id for node in (self._plane.nodes() if self._plane else ()))}

    def _has_landed(self, name: str, value: bytes) -> bool:
        return self._values.items(name).get(name) == value

    def _open(self, place: _Place) -> Book:
        return self._open_books().get(place) or Book({}, SECRET_BYTES_MAX)

    def _open_books(self) -> dict[_Place, Book]:
        values: dict[_Place, dict[str, bytes]] = {_Place(self._node): {}}
        for path, value in self._values.items(PREFIX).items():
            _, node, rest = path.split("/", 2)
            volume, slash, name = rest.rpartition("/")
            values.setdefault(_Place(int(node), volume + slash), {})[name] = value
        bytes_max = min(SECRET_BYTES_MAX, VALUES_BYTES // len(values))
        return {place: Book(found, bytes_max) for place, found in sorted(values.items())}


class _View:
    """Aggregation of the rollups over one time span.

    Per-site rows are filtered by node, per-node rows by site, and totals and points by both.
    """

    def __init__(
        self, span: str, now_s: int, titles: Collection[str], site: str, node: int
    ) -> None:
        self._span, self._titles, self._node = span, titles, node
        self._tier = list(SPANS).index(span)
        self._starts = numbers.list_starts(self._tier, now_s)
        self._site = numbers.number_site(site) if site else None

    def describe(self, books: Mapping[_Place, Book], own: _Place, untold: Sites) -> dict[str, Any]:
        by_site: Sites = {}
        by_node: dict[int, list[Counts]] = {place.node: [] for place in books}
        by_time: dict[int, list[Counts]] = {start_s: [] for start_s in self._starts}
        last = {place.node: place for place in books}
        for place, book in books.items():
            node = place.node
            periods = [
                *book.read(self._tier).items(),
                (self._starts[-1], untold if place == own else {}),
            ]
            for start_s, sites in periods:
                is_left_ahead = start_s > self._starts[-1] and place != last[node]
                if start_s < self._starts[0] or is_left_ahead:
                    continue
                rows = [row for site, row in sites.items() if self._site in (None, site)]
                by_node[node] += rows
                if self._node in (0, node):
                    by_time[min(start_s, self._starts[-1])] += rows  # Clock skew.
                    numbers.add_sites(by_site, sites)
        points = {start_s: add_counts(rows) for start_s, rows in by_time.items()}
        return {
            "span": self._span,
            "total": describe_counts(add_counts(points.values())),
            "sites": self._name_sites(by_site),
            "nodes": [{"node": n, **describe_counts(add_counts(r))} for n, r in by_node.items()],
            "points": [{"time": time_s, **describe_counts(row)} for time_s, row in points.items()],
        }

    def _name_sites(self, counts: Sites) -> list[dict[str, Any]]:
        """Return per-site rows, busiest first, and a last unnamed row for all remaining traffic."""
        numbered = {numbers.number_site(title): title for title in self._titles}
        ranked = sorted(numbered, key=lambda site: -counts.get(site, numbers.NOTHING)[0])
        rows = [
            {"name": numbered[site]} | describe_counts(counts.pop(site, numbers.NOTHING))
            for site in ranked[:SITES_SHOWN_MAX]
        ]
        others = {"name": "", **describe_counts(add_counts(counts.values()))}
        return [*rows, others] if counts else rows
