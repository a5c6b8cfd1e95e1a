"""A site's own access logs as traffic to learn from, and later traffic to judge by.

Owns which requests count, and where the two parts divide. Clients become numbers that mean nothing
outside this process.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.train.log_reader import STATUSES, is_page
from neuro.train.policy.prediction_annotated_trace import Access, Traffic

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from neuro.prefetch.predictors.access_log_parser import AccessRecord

REQUESTS_MAX: Final = 20_000
"""The latest ones of longer logs: what the predictor foresees in some 10 seconds."""
REQUESTS_MIN: Final = 4_000
"""With fewer, the part that judges has not even five windows."""
KEPT_SHARE: Final = 0.3
"""The last part, which is not learned from."""


class VisitReader:
    """Collects requests until `finish`; logs may come in any order."""

    def __init__(self) -> None:
        self._visits: list[Access] = []
        self._clients: dict[tuple[str, str], str] = {}

    def take(self, records: Iterable[AccessRecord]) -> None:
        """Adds those that a cache could have answered."""
        for record in records:
            if record.method == "GET" and record.status in STATUSES:
                name = record.client, record.agent
                client = self._clients.setdefault(name, str(len(self._clients)))
                url = record.host + record.url
                size_bytes = record.size_bytes
                self._visits.append(
                    Access(record.time_s, client, url, size_bytes, is_page(record.url))
                )
        if len(self._visits) >= 2 * REQUESTS_MAX:
            self._forget_old()

    def _forget_old(self) -> None:
        self._visits.sort(key=lambda visit: visit.at_s)
        del self._visits[:-REQUESTS_MAX]

    def finish(self) -> list[Access]:
        """The latest requests by time, each URL with its largest size: a 304 has none."""
        self._forget_old()
        sizes: dict[str, int] = {}
        for visit in self._visits:
            sizes[visit.url] = max(sizes.get(visit.url, 0), visit.size_bytes)
        return [visit._replace(size_bytes=sizes[visit.url]) for visit in self._visits]


def divide(whole: Mapping[int, Traffic]) -> tuple[dict[int, Traffic], dict[int, Traffic]]:
    """The part to learn from and the later one to judge by, each by horizon."""
    count = len(next(iter(whole.values())).requests)
    first = round(count * (1 - KEPT_SHARE))
    return (
        {horizon_s: each.cut(0, first) for horizon_s, each in whole.items()},
        {horizon_s: each.cut(first, count - first) for horizon_s, each in whole.items()},
    )
