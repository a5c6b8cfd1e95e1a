"""Sites and their visitors, made up: the only traffic that the shipped advisers learn from.

Owns how a site may be: small or large, with habits or without, busy or quiet. Real logs take no
part, so all of them remain to be tested with, and nobody's log is in the product.
"""

from __future__ import annotations

import math
from itertools import accumulate
from random import Random

from neuro.train.policy.prediction_annotated_trace import Access

_DAY_S = 86_400
_PARTS_MAX = 6


class Site:
    """Pages with parts, and links that some follow more often than others."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self.page_count = round(math.exp(random.uniform(math.log(40), math.log(3_000))))
        zipf = random.uniform(0.6, 1.2)  # the exponent of Zipf's law
        ranks = range(1, self.page_count + 1)
        self._popularity = list(accumulate(rank**-zipf for rank in ranks))
        self._link_weights = random.choice((0.0, 0.5, 0.8, 0.95))
        """Share of steps that follow a link of the page; the others go anywhere."""
        self._part_count = random.randrange(_PARTS_MAX)
        self._ways = [self._draw_pages(4) for _ in range(self.page_count)]
        self._sizes = [random.lognormvariate(9, 1.3) for _ in range(self.page_count)]

    def _draw_pages(self, count: int) -> list[int]:
        return self._random.choices(range(self.page_count), cum_weights=self._popularity, k=count)

    def draw_session(self, client: str, at_s: float) -> list[Access]:
        """One visitor: a page, its parts, a pause, the next page."""
        random, page = self._random, self._draw_pages(1)[0]
        visits: list[Access] = []
        had: set[str] = set()
        while True:
            urls = [f"/page{page}"]
            urls += [
                f"/part{page * 7 // (part + 1)}.{part}.{'png' if part % 3 else 'css'}"
                for part in range(self._part_count)
            ]
            for place, url in enumerate(url for url in urls if url not in had):
                size_bytes = int(self._sizes[page] * (1 + place) / 2) + 100
                visits.append(Access(at_s + place / 4, client, url, size_bytes, place == 0))
            had.update(urls)
            if random.random() < 0.25:
                return visits
            at_s += min(900.0, random.lognormvariate(3, 1))
            is_led = random.random() < self._link_weights
            page = (
                random.choices(self._ways[page], (8, 4, 2, 1))[0]
                if is_led
                else (self._draw_pages(1)[0])
            )


def draw_visits(seed: int, count: int) -> list[Access]:
    """About `count` requests to a site of its own, by time; the same for the same seed."""
    random = Random(seed)
    site = Site(random)
    span_s = count / math.exp(random.uniform(math.log(0.05), math.log(3)))  # by requests a second
    visits: list[Access] = []
    client = 0
    while len(visits) < count:
        at_s = random.uniform(0, span_s)
        if random.random() < 0.6 + 0.4 * math.sin(2 * math.pi * at_s / _DAY_S):
            client += 1
            visits += site.draw_session(str(client), at_s)
    return sorted(visits[:count], key=lambda visit: visit.at_s)
