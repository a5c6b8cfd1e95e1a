"""Seeded chance.

Owns the few ways of `random.Random` that the simulator takes, with the same results: `random` draws
a number below another in two calls of Python, and a simulated second takes hundreds.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any, TypeVar

ItemT = TypeVar("ItemT")


class Chance:
    """A stream of chance of its own, so that one consumer does not disturb another."""

    def __init__(self, seed: str | int) -> None:
        self.source = Random(seed)
        """The same stream, for who needs all its ways."""
        self.getrandbits = self.source.getrandbits

    def randrange(self, stop: int) -> int:
        """A whole number from 0 on, below `stop`."""
        bit_count = stop.bit_length()
        drawn: int = self.getrandbits(bit_count)
        while drawn >= stop:
            drawn = self.getrandbits(bit_count)
        return drawn

    def choice(self, items: Sequence[ItemT]) -> ItemT:
        """One of them."""
        return items[self.randrange(len(items))]

    def shuffle(self, items: list[Any]) -> None:
        """Puts them in any order."""
        self.source.shuffle(items)
