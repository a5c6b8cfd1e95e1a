"""A fixed number of slots, shared among clients with max-min fairness.

One client may use all slots. When none is free, a client with fewer slots preempts one from the
client with the most, so locking others out takes as many clients as there are slots. If the clients
are tied, the same rule applies to sites. `neuro.upstream.client_networks` defines what counts
as one client.

Source: Bertsekas and Gallager, Data Networks, section 6.5.2.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.upstream.client_networks import networks_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.upstream.client_networks import Networks


class FairSlots:
    """A limit of `count_max` concurrent uses of a resource, such as tunnels, shared among clients.

    When all slots are taken, a client with few slots can take one from the client with the most.
    `drop` is then called with the ID of that slot, and must end its use.
    """

    def __init__(self, count_max: int, drop: Callable[[int], object]) -> None:
        self._count_max = count_max
        self._drop = drop
        self._taken: dict[int, tuple[Networks, Networks]] = {}  # Client and site.
        self._clients = _Ranking()
        self._sites = _Ranking()
        self.taken_count = 0  # Total since startup.
        self.dropped_count = 0

    def __len__(self) -> int:
        return len(self._taken)

    def can_acquire(self, address: str, site: str) -> bool:
        """Whether the client at `address` could acquire a slot for `site` now.

        It could if a slot is free, or if `try_acquire` would take one from a client that holds
        more.
        """
        return self._has_free or self._find_victim(networks_of(address), ((site, 1),)) is not None

    def try_acquire(self, slot_id: int, address: str, site: str) -> bool:
        """Acquire a slot for the client at `address`, and return whether that succeeded.

        If no slot is free, the newest slot of the client that holds the most is revoked, provided
        that it holds more than this client would afterward. If the two would be equal, the same
        rule is applied to sites.

        Args:
            slot_id: A unique ID chosen by the caller, which `release` and the `drop` callback use.
            site: Name of the site that the slot is used for.
        """
        client, of_site = networks_of(address), ((site, 1),)
        if not self._has_free:
            victim = self._find_victim(client, of_site)
            if victim is None:
                return False
            self.release(victim)
            self.dropped_count += 1
            self._drop(victim)
        self._taken[slot_id] = client, of_site
        self._clients.add(slot_id, client)
        self._sites.add(slot_id, of_site)
        self.taken_count += 1
        return True

    def release(self, slot_id: int) -> None:
        """Release the slot acquired as `slot_id`. Does nothing if it was already revoked."""
        taken = self._taken.pop(slot_id, None)
        if taken is not None:
            self._clients.remove(slot_id, taken[0])
            self._sites.remove(slot_id, taken[1])

    @property
    def _has_free(self) -> bool:
        return len(self._taken) < self._count_max

    def _find_victim(self, client: Networks, site: Networks) -> int | None:
        """Return the slot to preempt: the newest of a holder with more than the newcomer would
        have.
        """
        rank = self._clients.rank_with_one_more(client)
        if rank < self._clients.top:
            return self._clients.find_newest()
        if rank == self._clients.top and self._sites.rank_with_one_more(site) < self._sites.top:
            return self._sites.find_newest()
        return None


class _Ranking:
    """Slot counts per holder, weighted by network size, with O(1) lookup of the largest."""

    def __init__(self) -> None:
        self._held: dict[str, dict[int, None]] = {}  # Oldest first.
        self._ranks: dict[int, dict[str, None]] = {}
        self.top = 0

    def rank_with_one_more(self, networks: Networks) -> int:
        return max(
            (_rank(len(self._held.get(name, ())) + 1, size) for name, size in networks), default=0
        )

    def add(self, slot_id: int, networks: Networks) -> None:
        for name, size in networks:
            held = self._held.setdefault(name, {})
            held[slot_id] = None
            self._move(name, _rank(len(held) - 1, size), _rank(len(held), size))

    def remove(self, slot_id: int, networks: Networks) -> None:
        for name, size in networks:
            held = self._held[name]
            del held[slot_id]
            self._move(name, _rank(len(held) + 1, size), _rank(len(held), size))
            if not held:
                del self._held[name]

    def find_newest(self) -> int:
        """Return the ID of the newest slot of the largest holder."""
        name = next(iter(self._ranks[self.top]))
        return next(reversed(self._held[name]))

    def _move(self, name: str, before: int, after: int) -> None:
        """Update a holder's rank. A rank changes by at most 1, and so does the top rank."""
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
