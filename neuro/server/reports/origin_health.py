"""Health of the origins as seen from this node, for status output, alerts and the choice of peers.

Circuit breakers and health checks (`neuro.edge.origins`) decide where requests go, and a single
origin has neither by default. This module therefore watches the request counters. If requests fail
without any response, it opens test connections until one succeeds, so that the result stays correct
after the traffic has stopped. An origin without failures is probed only in a cluster: once when it
is new, and whenever another member reports it down. A new directory is always probed.

An origin that is idle and healthy is not sampled, so the work does not grow with their number.
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.errors import (
    UpstreamBusy,
    UpstreamClosed,
    UpstreamConnectError,
    UpstreamProtocolError,
    UpstreamTimeout,
)
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

    from neuro.telemetry.schemas.counters import OriginStats
    from neuro.telemetry.schemas.node_stats import RecentHealth

WINDOW_SAMPLES: Final = 30
"""Samples, one per second: smooths over one lost packet, and is short enough to act on."""
FAILURES_MIN: Final = 5
"""Failed requests without any response in the window that mark an origin as down, even though it
accepts connections. A TCP proxy in front of a stopped server behaves like that.
"""
PROBE_INTERVAL_S: Final = 2.0
PROBES_MAX: Final = 32
"""Test connections per interval. With more suspect origins, they take turns."""
NEW_ORIGINS_MAX: Final = 64
"""On a node with more origins than this, a new one is not probed without a reason."""
_ORIGIN_FAULTS: Final = tuple(
    error.code
    for error in (UpstreamConnectError, UpstreamTimeout, UpstreamProtocolError, UpstreamClosed)
)


class _Counts(NamedTuple):
    responses: int
    server_errors: int
    """Responses with a 5xx status."""
    failures: int
    """Requests without a response, except those that never left the queue for a connection."""
    origin_faults: int
    """The failures that neither this node's limits nor a client caused."""
    first_byte_sum_us: int

    @classmethod
    def read(cls, stats: OriginStats) -> _Counts:
        classes, errors = stats["status_class"], stats["errors"]
        faults = sum(errors.get(code, 0) for code in _ORIGIN_FAULTS)
        failures = sum(errors.values()) - errors.get(UpstreamBusy.code, 0)
        return cls(sum(classes), classes[5], failures, faults, stats["first_byte_sum_us"])

    def since(self, earlier: _Counts) -> _Counts:
        # Counters restart if a reload replaces the origin's connection pool.
        return _Counts(*(max(0, now - then) for now, then in zip(self, earlier, strict=True)))


_ZERO: Final = _Counts(0, 0, 0, 0, 0)
_US_PER_S: Final = 1_000_000


class RecentLoad(NamedTuple):
    """Means over the last 30 s, from the responses of one origin."""

    pending_requests: float
    """Requests that the origin had received, but not yet responded to."""
    first_byte_s: float


@dataclass(slots=True)
class _Origin:
    samples: deque[_Counts] = field(default_factory=lambda: deque([_ZERO], WINDOW_SAMPLES))
    is_in_rotation: bool = True
    is_suspect: bool = False
    """Whether requests have failed since the last response or successful test connection."""
    had_mixed_results: bool = False
    """Whether the last sample had both responses and failures, whose order is unknown."""
    accepts_connections: bool | None = None
    """Result of the last test connection, or None if there is no current one."""
    probe_round: int = 0
    sample_number: int = 0
    """The number of the newest of `samples`."""

    @property
    def is_settled(self) -> bool:
        """Whether only a request or a test connection can change the origin's state."""
        has_faults = self.samples[-1].origin_faults != self.samples[0].origin_faults
        is_tested = self.is_suspect or self.accepts_connections is not None
        return self.is_in_rotation and not (has_faults or is_tested)

    def skip_to(self, number: int) -> None:
        """Repeat the last sample for the seconds in which the origin was idle."""
        self.samples.extend([self.samples[-1]] * min(number - self.sample_number, WINDOW_SAMPLES))
        self.sample_number = number

    @property
    def is_new(self) -> bool:
        """Whether the origin has neither responded nor been tested yet."""
        return not (self.probe_round or self.samples[-1].responses)

    @property
    def is_unreachable(self) -> bool:
        recent = self.samples[-1].since(self.samples[0])
        is_silent = not recent.responses and recent.origin_faults >= FAILURES_MIN
        return self.accepts_connections is False or is_silent

    def add_sample(self, stats: OriginStats, *, is_watched: bool) -> None:
        counts = _Counts.read(stats)
        added = counts.since(self.samples[-1])
        self.samples.append(counts)
        self.sample_number += 1
        self.is_in_rotation = stats["state"] == "up"
        if added.responses:
            self.is_suspect, self.accepts_connections = False, True
        elif added.origin_faults or self.had_mixed_results:
            self.is_suspect = True
        self.had_mixed_results = bool(added.responses and added.origin_faults)
        if not self.is_suspect and not is_watched:
            self.accepts_connections = None

    async def probe(self, connect: Callable[[], Awaitable[bool]], probe_round: int) -> None:
        self.probe_round = probe_round
        self.accepts_connections = await connect()
        self.is_suspect = not self.accepts_connections


class OriginHealth:
    """Health of each origin, from its recent requests and from test connections."""

    def __init__(self, dashboard_url: str = "") -> None:
        self._dashboard_url = dashboard_url
        self._origins: dict[str, _Origin] = {}
        self._sample_count = 0
        self._unsettled: set[str] = set()
        self._new: set[str] = set()
        self.watched: Collection[str] = ()
        """URLs to probe even without failures, because another member cannot reach them."""
        self.probes_new_origins = False
        """Whether to test each origin once, before any request has to fail."""
        self.down: Collection[str] = ()
        """URLs of the origins that are unreachable or out of rotation, as of the last sample."""

    @property
    def are_all_down(self) -> bool:
        """Whether this node has origins other than its own dashboard, and all are down."""
        count = len(self._origins)
        if self._dashboard_url in self._origins and self._dashboard_url not in self.down:
            count -= 1
        return 0 < count == len(self.down)

    @property
    def confirmed_up(self) -> Collection[str]:
        """The watched origins that accepted a test connection and are not down."""
        known = (url for url in self.watched if url in self._origins and url not in self.down)
        return [url for url in known if self._origins[url].accepts_connections]

    def watch(self, urls: Collection[str], *, probes_new_origins: bool) -> None:
        """Select the origins that are tested even though no request to them has failed."""
        self.watched, self.probes_new_origins = urls, probes_new_origins

    def list_unsettled(self) -> set[str]:
        """Return the URLs that the next sample must include, even if they have had no request."""
        return self._unsettled.union(self.watched)

    def sample(self, origins: Mapping[str, OriginStats], removed: Collection[str] = ()) -> None:
        """Record the counters of the active and unsettled origins, by URL. Call once per second."""
        for url in removed:
            self._origins.pop(url, None)
            self._new.discard(url)
        self._unsettled, down = set(), set()
        for url, stats in origins.items():
            if (origin := self._origins.get(url)) is None:
                origin = self._origins[url] = _Origin(is_suspect=url.startswith("file:"))
                if len(self._origins) <= NEW_ORIGINS_MAX:
                    self._new.add(url)
            origin.skip_to(self._sample_count)
            origin.add_sample(stats, is_watched=url in self.watched)
            if not origin.is_settled:
                self._unsettled.add(url)
            if origin.is_unreachable or not origin.is_in_rotation:
                down.add(url)
        self._sample_count += 1
        self.down = down

    async def probe_forever(self, connect: Callable[[str], Awaitable[bool]]) -> None:
        """Test the suspect and watched origins. `connect` returns whether a URL is reachable."""
        number = 0
        while True:
            await sleep_until_tick(PROBE_INTERVAL_S)
            number += 1
            urls = {url for url in self._unsettled if self._origins[url].is_suspect}
            urls.update(url for url in self.watched if url in self._origins)
            if self.probes_new_origins:
                self._new = {url for url in self._new if self._origins[url].is_new}
                urls |= self._new
            due = [(url, self._origins[url]) for url in urls]
            due = sorted(due, key=lambda item: item[1].probe_round)[:PROBES_MAX]
            await asyncio.gather(*(each.probe(partial(connect, url), number) for url, each in due))
            self._unsettled.update(url for url, _ in due if url in self._origins)

    def mark_unreachable(self, origins: dict[str, OriginStats]) -> dict[str, OriginStats]:
        """Change the `state` of origins that are in rotation but unreachable; return `origins`."""
        for url in self.down:
            if (
                url in origins
                and origins[url]["state"] == "up"
                and self._origins[url].is_unreachable
            ):
                origins[url]["state"] = "unreachable"
        return origins

    def classify(self, url: str, stats: OriginStats) -> RecentHealth:
        """Return an origin's health over the last 30 s, given its current counters in `stats`.

        The result is `ok` (only successes), `failing` (only errors), `degraded` (both) or `idle`
        (no requests). A 5xx response counts as an error.
        """
        recent = self._count_recent(url, stats)
        has_successes = recent.responses > recent.server_errors
        if recent.failures or recent.server_errors:
            return "degraded" if has_successes else "failing"
        return "ok" if has_successes else "idle"

    def measure_load(self, url: str, stats: OriginStats) -> RecentLoad:
        """Return an origin's recent load, given its current counters in `stats`."""
        recent = self._count_recent(url, stats)
        waited_s = recent.first_byte_sum_us / _US_PER_S
        # By Little's law, the waiting time per second is the mean number of waiting requests.
        return RecentLoad(waited_s / WINDOW_SAMPLES, waited_s / max(1, recent.responses))

    def _count_recent(self, url: str, stats: OriginStats) -> _Counts:
        if (known := self._origins.get(url)) is not None:
            known.skip_to(self._sample_count)
        return _Counts.read(stats).since(known.samples[0] if known else _ZERO)
