"""The demo's race: the waits of the same visitors with NeuroCache and with a plain cache.

The visitors measure these waits, so no node knows them. The proxy at the demo's dashboard port
serves them at `REPORT_PATH`, and web/src/components/demo_race.tsx draws them.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import deque
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Final

from neuro.testbed.demo.browser import LINK_BITS_PER_S, ROUND_TRIP_S
from neuro.testbed.demo.visitors import VISITOR_COUNT, Cache, Totals, simulate_visitors

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

REPORT_PATH: Final = "/api/v1/demo/race"
SHIFT_PATH: Final = "/api/v1/demo/shift"
PERIOD_S: Final = 5
PERIODS_MAX: Final = 120
"""10 minutes, in which a viewer can see both the first fine-tuning and a shift."""
SHIFTS_MAX: Final = 32
"""More marks would not fit on the chart."""


@dataclass(frozen=True, slots=True)
class Period:
    """One point of the chart: the clicks that have ended within `PERIOD_S`."""

    ended_s: float
    """Unix time."""
    neurocache: Totals
    plain: Totals


class Race:
    """Sends the visitors through both caches, and keeps their latest measurements.

    Args:
        ports: The edges of NeuroCache's nodes.
        plain_ports: The edges of the plain cache's nodes.
        cache_bytes: The total size of each of the two caches.
    """

    def __init__(
        self, ports: Sequence[int], plain_ports: Sequence[int], host: str, cache_bytes: int
    ) -> None:
        self._neurocache = Cache(ports)
        self._plain = Cache(plain_ports)
        self._host = host
        self._cache_bytes = cache_bytes
        self._periods: deque[Period] = deque(maxlen=PERIODS_MAX)
        self._shifts_s: deque[float] = deque(maxlen=SHIFTS_MAX)
        self._shift_count = 0

    @property
    def routes(self) -> dict[tuple[str, str], Callable[[], bytes]]:
        """The handlers that return a JSON document, by method and path."""
        return {("GET", REPORT_PATH): self._encode_report, ("POST", SHIFT_PATH): self._shift}

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._end_periods())
            caches = (self._neurocache, self._plain)
            await simulate_visitors(caches, self._host, count_shifts=lambda: self._shift_count)

    async def _end_periods(self) -> None:
        while True:
            await asyncio.sleep(PERIOD_S)
            period = Period(time.time(), self._neurocache.pop_totals(), self._plain.pop_totals())
            self._periods.append(period)

    def _shift(self) -> bytes:
        """Shift the traffic, unless the chart could not tell this shift from the last one."""
        if not self._shifts_s or abs(time.time() - self._shifts_s[-1]) >= PERIOD_S:
            self._shift_count += 1
            self._shifts_s.append(time.time())
        return self._encode_report()

    def _encode_report(self) -> bytes:
        report = {
            "visitors": VISITOR_COUNT,
            "cache_bytes": self._cache_bytes,
            "link_bits_per_s": LINK_BITS_PER_S,
            "round_trip_s": ROUND_TRIP_S,
            "period_s": PERIOD_S,
            "periods": [asdict(period) for period in self._periods],
            "shifts_s": list(self._shifts_s),
        }
        return json.dumps(report).encode()
