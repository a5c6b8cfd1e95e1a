"""Which of several origins a request goes to: weights, least connections, consistent hash.

Owns the arithmetic of the choice. Never: sockets, time, or whether an origin works, which the
caller says by leaving it out.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.cache.rendezvous_hash import score

if TYPE_CHECKING:
    from collections.abc import Sequence

ROUND_ROBIN: Final = "round-robin"
LEAST_CONNECTIONS: Final = "least-connections"
CONSISTENT_HASH: Final = "consistent-hash"


class Balancer:
    """Chooses among origins by their index; each has a name and a positive weight."""

    def __init__(self, method: str, names: Sequence[str], weights: Sequence[int]) -> None:
        self._method = method
        self._names = [name.encode("utf-8") for name in names]
        self._weights = list(weights)
        self._credit = [0] * len(weights)

    def choose(self, usable: Sequence[int], busy: Sequence[int], key: bytes) -> int:
        """One of `usable`, which is not empty.

        Args:
            busy: exchanges in flight by origin, of all origins.
            key: what consistent hashing keeps on one origin.
        """
        if self._method == CONSISTENT_HASH:
            return max(usable, key=lambda i: score(self._names[i], key, self._weights[i]))
        if self._method == LEAST_CONNECTIONS:
            loads = {index: (busy[index] + 1) / self._weights[index] for index in usable}
            least = min(loads.values())
            usable = [index for index in usable if loads[index] == least]
        return self._next_in_turn(usable)

    def _next_in_turn(self, usable: Sequence[int]) -> int:
        """Smooth weighted round robin: heavy origins are spread out, not asked in bursts."""
        for index in usable:
            self._credit[index] += self._weights[index]
        chosen = max(usable, key=lambda index: self._credit[index])
        self._credit[chosen] -= sum(self._weights[index] for index in usable)
        return chosen
