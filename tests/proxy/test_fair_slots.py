"""Fair allocation of slots when there are more clients than slots."""

from __future__ import annotations

import itertools
import random
from collections import Counter

from neuro.proxy.fair_concurrency_limit import FairSlots

ONE, OTHER = "a.test", "b.test"


class TrackedPool:
    """A slot pool that tracks the holder of each slot."""

    def __init__(self, count_max: int) -> None:
        self.slots = FairSlots(count_max, self.drop)
        self.clients: dict[int, tuple[str, str]] = {}
        self._numbers = itertools.count(1)

    def drop(self, number: int) -> None:
        del self.clients[number]
        self.slots.release(number)  # An evicted holder eventually releases its slot too.

    def acquire(self, client: str, site: str = ONE) -> bool:
        number = next(self._numbers)
        is_told = self.slots.can_acquire(client, site)
        if self.slots.try_acquire(number, client, site):
            self.clients[number] = client, site
        assert is_told == (number in self.clients)
        assert len(self.slots) == len(self.clients)
        return is_told

    def count(self, part: int) -> Counter[str]:
        return Counter(entry[part] for entry in self.clients.values())


def test_one_client_may_have_all_until_others_come() -> None:
    pool = TrackedPool(100)
    assert sum(pool.acquire("192.0.2.1") for _ in range(150)) == 100
    assert all(pool.acquire(f"198.51.100.{index}") for index in range(60))
    assert pool.count(0)["192.0.2.1"] == 40
    assert not pool.acquire("192.0.2.1")
    assert pool.slots.dropped_count == 60


def test_clients_only_slot_is_never_evicted() -> None:
    pool = TrackedPool(100)
    assert all(pool.acquire(f"192.0.2.{index}") for index in range(100))
    assert not pool.acquire("198.51.100.1")
    pool.slots.release(7)
    del pool.clients[7]
    assert pool.acquire("198.51.100.1")


def test_a_network_of_many_addresses_has_as_much_as_a_few_clients() -> None:
    pool = TrackedPool(100)
    assert all(pool.acquire(f"2001:db8:0:{index << 8:x}::1") for index in range(100))
    assert sum(pool.acquire(f"192.0.2.{index}") for index in range(200)) == 84


def test_site_yields_up_to_half_to_another_site() -> None:
    pool = TrackedPool(100)
    assert all(pool.acquire(f"192.0.2.{index}") for index in range(100))
    assert sum(pool.acquire(f"198.51.100.{index}", OTHER) for index in range(100)) == 50
    assert pool.count(1) == {ONE: 50, OTHER: 50}


def test_a_client_does_not_empty_a_site_by_way_of_another() -> None:
    pool = TrackedPool(100)
    assert all(pool.acquire(f"192.0.2.{index}") for index in range(100))
    assert sum(pool.acquire("198.51.100.1", OTHER) for _ in range(100)) == 1


def test_empty_pool_grants_no_slot() -> None:
    assert not TrackedPool(0).acquire("192.0.2.1")


def test_largest_holder_is_tracked_through_any_changes() -> None:
    """Compare with a reference that recounts each time."""
    chance = random.Random(7)
    pool = TrackedPool(40)
    for _ in range(5_000):
        if chance.random() < 0.3 and pool.clients:
            number = chance.choice(list(pool.clients))
            del pool.clients[number]
            pool.slots.release(number)
            continue
        client, site = f"192.0.2.{chance.randrange(12) ** 2 // 12}", chance.choice((ONE, OTHER))
        before, sites = pool.count(0), pool.count(1)
        most, own = max(before.values(), default=0), before[client] + 1
        is_free = before.total() < 40
        site_gives = own == most and sites[site] + 1 < max(sites.values(), default=0)
        assert pool.acquire(client, site) == (is_free or own < most or site_gives)
