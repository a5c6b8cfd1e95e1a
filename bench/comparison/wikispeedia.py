"""A workload with real links and real clicks: the articles and games of Wikispeedia.

The URLs, sizes, latencies, change rates and think times are those of the generated site.
bench/README.md describes the data file.

Source: West and Leskovec, "Human Wayfinding in Information Networks", WWW 2012.
"""

import itertools
import json
import lzma
from typing import TYPE_CHECKING, override

from bench.comparison.site import Site

if TYPE_CHECKING:
    import random
    from collections.abc import Iterator
    from pathlib import Path


class Wikispeedia(Site):
    """Each article is a page, and each game is a visit."""

    def __init__(self, file: Path) -> None:
        data = json.loads(lzma.decompress(file.read_bytes()))
        by_position = [sorted(rows, key=lambda row: row[1]) for rows in data["links"]]
        super().__init__([[target for target, *_ in rows] for rows in by_position])
        self._games: Iterator[list[int]] = itertools.cycle(data["paths"])

    @override
    def _walk(self, rng: random.Random) -> Iterator[int]:
        return iter(next(self._games))
