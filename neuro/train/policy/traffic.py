"""Requests as arrays, with what the product's own predictor would have said after each.

Owns the way from a log to `Traffic`. What clients ask for does not depend on what a cache holds, so
the predictor runs once over a log, and a million simulated windows read its answers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple
from zlib import crc32

import numpy as np

from neuro.predict.predictor import Predictor, PredictorOptions

if TYPE_CHECKING:
    from collections.abc import Sequence

CHANCE_MIN = 0.05
"""What is less likely is bought at no price."""
HORIZONS_S = (60, 300)
"""For sites whose objects live so long, and longer; a node moves its horizon by itself."""


class Visit(NamedTuple):
    """One request of a client, as an access log has it."""

    at_s: float
    client: str
    url: str
    size_bytes: int
    is_page: bool
    is_learned: bool = True
    """Else the cache answers it, and the predictor never hears of it."""


class Traffic(NamedTuple):
    """N requests for M objects, with K offers of what may be asked for next."""

    times: np.ndarray  # float64 [N], seconds; grows
    asked: np.ndarray  # int32 [N], objects from 0 to M - 1
    sizes: np.ndarray  # float64 [M], bytes
    offer_ends: np.ndarray  # int32 [N]: the offers after request n end here, and the next begin
    offered: np.ndarray  # int32 [K], objects
    chances: np.ndarray  # float64 [K]: that anybody asks for it soon

    def cut(self, first: int, count: int) -> Traffic:
        """Some requests of it, with only the objects that occur there."""
        last = first + count
        start = int(self.offer_ends[first - 1]) if first else 0
        end = int(self.offer_ends[last - 1])
        used, numbers = np.unique(
            np.concatenate([self.asked[first:last], self.offered[start:end]]), return_inverse=True
        )
        numbers = numbers.astype(np.int32)
        return Traffic(
            self.times[first:last] - self.times[first],
            numbers[:count],
            self.sizes[used],
            self.offer_ends[first:last] - np.int32(start),
            numbers[count:],
            self.chances[start:end],
        )


def foresee(visits: Sequence[Visit]) -> dict[int, Traffic]:
    """Runs the predictor over a log, in the order of time, with each of `HORIZONS_S`; some 0.2 ms
    for each request and horizon."""
    return {horizon_s: _foresee(visits, horizon_s) for horizon_s in HORIZONS_S}


def _foresee(visits: Sequence[Visit], horizon_s: int) -> Traffic:
    predictor = Predictor(PredictorOptions(horizon_s=horizon_s))
    numbers: dict[str, int] = {}
    sizes: dict[int, int] = {}
    asked, offer_ends, offered, chances = [], [], [], []
    for visit in visits:
        number = numbers.setdefault(visit.url, len(numbers))
        asked.append(number)
        sizes[number] = max(1, visit.size_bytes)
        client = crc32(visit.client.encode()) + 1
        if visit.is_learned:
            predictor.observe(client, visit.url, visit.at_s, visit.size_bytes, visit.is_page)
            for each in predictor.candidates(client, visit.at_s, CHANCE_MIN):
                offered.append(numbers[each.url])
                chances.append(each.p)
        offer_ends.append(len(offered))
        predictor.learn()
    return Traffic(
        np.array([visit.at_s for visit in visits], np.float64),
        np.array(asked, np.int32),
        np.array([sizes[number] for number in range(len(numbers))], np.float64),
        np.array(offer_ends, np.int32),
        np.array(offered, np.int32),
        np.array(chances, np.float64),
    )
