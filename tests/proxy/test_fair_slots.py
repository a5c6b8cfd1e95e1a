"""Fair allocation of slots when there are more clients than slots."""

from __future__ import annotations

import itertools
import random
from collections import Counter

from neuro.proxy.fair_slots import Places

ONE, OTHER = "a.test", "b.test"


class Room:
    """A slot pool that tracks the holder of each slot."""

    def __init__(self, count_max: int) -> None:
        self.places = Places(count_max, self.drop)
        self.clients: dict[int, tuple[str, str]] = {}
        self._numbers = itertools.count(1)

    def drop(self, number: int) -> None:
        del self.clients[number]
        self.places.give_back(number)  # An evicted holder eventually releases its slot too.

    def ask(self, client: str, site: str = ONE) -> bool:
        number = next(self._numbers)
        is_told = self.places.has_one(client, site)
        if self.places.try_take(number, client, site):
            self.clients[number] = client, site
        assert is_told == (number in self.clients)
        assert len(self.places) == len(self.clients)
        return is_told

    def count(self, part: int) -> Counter[str]:
        return Counter(entry[part] for entry in self.clients.values())


def test_one_client_may_have_all_until_others_come() -> None:
    room = Room(100)
    assert sum(room.ask("192.0.2.1") for _ in range(150)) == 100
    assert all(room.ask(f"198.51.100.{index}") for index in range(60))
    assert room.count(0)["192.0.2.1"] == 40
    assert not room.ask("192.0.2.1")
    assert room.places.dropped_count == 60


def test_nobody_loses_the_only_one_to_another_client() -> None:
    room = Room(100)
    assert all(room.ask(f"192.0.2.{index}") for index in range(100))
    assert not room.ask("198.51.100.1")
    room.places.give_back(7)
    del room.clients[7]
    assert room.ask("198.51.100.1")


def test_a_network_of_many_addresses_has_as_much_as_a_few_clients() -> None:
    room = Room(100)
    assert all(room.ask(f"2001:db8:0:{index << 8:x}::1") for index in range(100))
    assert sum(room.ask(f"192.0.2.{index}") for index in range(200)) == 84


def test_a_site_gives_way_to_another_one_down_to_half() -> None:
    room = Room(100)
    assert all(room.ask(f"192.0.2.{index}") for index in range(100))
    assert sum(room.ask(f"198.51.100.{index}", OTHER) for index in range(100)) == 50
    assert room.count(1) == {ONE: 50, OTHER: 50}


def test_a_client_does_not_empty_a_site_by_way_of_another() -> None:
    room = Room(100)
    assert all(room.ask(f"192.0.2.{index}") for index in range(100))
    assert sum(room.ask("198.51.100.1", OTHER) for _ in range(100)) == 1


def test_without_places_nobody_gets_one() -> None:
    assert not Room(0).ask("192.0.2.1")


def test_who_has_most_is_known_after_any_number_of_changes() -> None:
    """Compare with a reference that recounts each time."""
    chance = random.Random(7)
    room = Room(40)
    for _ in range(5_000):
        if chance.random() < 0.3 and room.clients:
            number = chance.choice(list(room.clients))
            del room.clients[number]
            room.places.give_back(number)
            continue
        client, site = f"192.0.2.{chance.randrange(12) ** 2 // 12}", chance.choice((ONE, OTHER))
        before, sites = room.count(0), room.count(1)
        most, own = max(before.values(), default=0), before[client] + 1
        is_free = before.total() < 40
        site_gives = own == most and sites[site] + 1 < max(sites.values(), default=0)
        assert room.ask(client, site) == (is_free or own < most or site_gives)
