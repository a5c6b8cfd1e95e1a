"""Fast seeded random numbers for the simulator.

Reimplements a few methods of `random.Random` with identical results. `random` needs two Python
calls to draw a bounded integer, and a simulated second draws hundreds.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any, TypeVar

ItemT = TypeVar("ItemT")


class Rng:
    """An independent random stream, so that one consumer does not disturb another."""

    def __init__(self, seed: str | int) -> None:
        self.source = Random(seed)
        """The same stream, for callers that need other methods."""
        self.getrandbits = self.source.getrandbits

    def randrange(self, stop: int) -> int:
        """Return an integer from 0 up to but excluding `stop`."""
        bit_count = stop.bit_length()
        drawn: int = self.getrandbits(bit_count)
        while drawn >= stop:
            drawn = self.getrandbits(bit_count)
        return drawn

    def choice(self, items: Sequence[ItemT]) -> ItemT:
        """Return a random item."""
        return items[self.randrange(len(items))]

    def shuffle(self, items: list[Any]) -> None:
        """Puts them in any order."""
        self.source.shuffle(items)
