"""Places of which there are few: when all are taken, who has most gives one up.

Owns who holds which, and who gives way. Never: what a place is good for, or who is one client
(rules/client_identity.py).

A client alone may have all. Once they are taken, a client that has fewer than the one with most
gets one of that one's, so that keeping others out takes as many clients as there are places. Where
no client has more than another, the same holds for sites. Source: max-min fairness, Bertsekas and
Gallager, Data Networks, section 6.5.2.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.rules.client_identity import networks_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.rules.client_identity import Networks


class Places:
    """`count_max` places; `drop` is told the number of whoever has lost one."""

    def __init__(self, count_max: int, drop: Callable[[int], object]) -> None:
        self._count_max = count_max
        self._drop = drop
        self._taken: dict[int, tuple[Networks, Networks]] = {}  # client and site
        self._clients = _Ranking()
        self._sites = _Ranking()
        self.taken_count = 0  # since the start
        self.dropped_count = 0

    def __len__(self) -> int:
        return len(self._taken)

    def has_one(self, address: str, site: str) -> bool:
        """Whether a client of a site would get one now."""
        return self._has_free or self._find_loser(networks_of(address), ((site, 1),)) is not None

    def try_take(self, number: int, address: str, site: str) -> bool:
        """Takes one, to be given back under this number; False: there is none."""
        client, of_site = networks_of(address), ((site, 1),)
        if not self._has_free:
            loser = self._find_loser(client, of_site)
            if loser is None:
                return False
            self.give_back(loser)
            self.dropped_count += 1
            self._drop(loser)
        self._taken[number] = client, of_site
        self._clients.add(number, client)
        self._sites.add(number, of_site)
        self.taken_count += 1
        return True

    def give_back(self, number: int) -> None:
        """It is free again, unless it was lost before."""
        taken = self._taken.pop(number, None)
        if taken is not None:
            self._clients.remove(number, taken[0])
            self._sites.remove(number, taken[1])

    @property
    def _has_free(self) -> bool:
        return len(self._taken) < self._count_max

    def _find_loser(self, client: Networks, site: Networks) -> int | None:
        """Whose place a newcomer gets: the newest of whoever has more than he would have then."""
        rank = self._clients.rank_with_one_more(client)
        if rank < self._clients.top:
            return self._clients.find_newest()
        if rank == self._clients.top and self._sites.rank_with_one_more(site) < self._sites.top:
            return self._sites.find_newest()
        return None


class _Ranking:
    """Who holds how many for its size; who holds most is found at once."""

    def __init__(self) -> None:
        self._held: dict[str, dict[int, None]] = {}  # the oldest first
        self._ranks: dict[int, dict[str, None]] = {}
        self.top = 0

    def rank_with_one_more(self, networks: Networks) -> int:
        return max(
            (_rank(len(self._held.get(name, ())) + 1, size) for name, size in networks), default=0
        )

    def add(self, number: int, networks: Networks) -> None:
        for name, size in networks:
            held = self._held.setdefault(name, {})
            held[number] = None
            self._move(name, _rank(len(held) - 1, size), _rank(len(held), size))

    def remove(self, number: int, networks: Networks) -> None:
        for name, size in networks:
            held = self._held[name]
            del held[number]
            self._move(name, _rank(len(held) + 1, size), _rank(len(held), size))
            if not held:
                del self._held[name]

    def find_newest(self) -> int:
        """Of whoever holds most."""
        name = next(iter(self._ranks[self.top]))
        return next(reversed(self._held[name]))

    def _move(self, name: str, before: int, after: int) -> None:
        """Ranks change by one at most, and so does the highest."""
        if before == after:
            return
        if before:
            del self._ranks[before][name]
            if not self._ranks[before]:
                del self._ranks[before]
        if after:
            self._ranks.setdefault(after, {})[name] = None
        self.top = max(self.top, after)
        if self.top not in self._ranks:
            self.top -= 1


def _rank(count: int, size: int) -> int:
    return -(-count // size)
