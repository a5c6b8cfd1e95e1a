"""Exponential backoff with jitter.

The pauses grow, so that retries do not sustain an overload. They are random, so that nodes that
have failed together do not retry together.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

_SHARE_MIN: Final = 0.5
"""A pause is between this share of its limit and the limit."""
_RANDOM: Final = Random()


class Backoff:
    """The pauses between the attempts of one operation.

    The limit of a pause is `first_s` after the first failure, and doubles up to `max_s`.
    """

    def __init__(self, first_s: float, max_s: float, random: Random = _RANDOM) -> None:
        self._first_s = first_s
        self._max_s = max_s
        self._random = random
        self._limit_s = 0.0

    def record_failure(self) -> float:
        """Return the pause before the next attempt, in seconds."""
        self._limit_s = min(max(2 * self._limit_s, self._first_s), self._max_s)
        return self._limit_s * self._random.uniform(_SHARE_MIN, 1.0)

    async def wait(self) -> None:
        """Record a failure, and sleep until the next attempt."""
        await asyncio.sleep(self.record_failure())

    def reset(self) -> None:
        """Record a success, so that the next pause is short again."""
        self._limit_s = 0.0
