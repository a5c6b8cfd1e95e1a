"""Simulated network that loses, duplicates, delays, reorders and partitions messages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from neuro.raft import Message
from tests.kvstore.sim.simulated_storage import SnapshotFileData
from tests.kvstore.sim.world import World


@dataclass
class Conditions:
    """How bad the network is; probabilities in percent."""

    drop: int = 0
    duplicate: int = 0
    delay: int = 0
    corrupt: int = 0
    delay_ms_max: int = 400
    latency_ms_max: int = 4


class Network:
    """Links between every pair of processes, each direction on its own."""

    def __init__(
        self,
        world: World,
        deliver: Callable[[Message, SnapshotFileData | None], None],
        report_unreachable: Callable[[int, int], None],
    ) -> None:
        self.world = world
        self.deliver = deliver
        self.report_unreachable = report_unreachable
        self._connections: dict[tuple[int, int], int] = {}
        self._last_due: dict[tuple[int, int], int] = {}
        self.weather = Conditions()
        self.cut: set[tuple[int, int]] = set()
        self.clogged: dict[tuple[int, int], int] = {}
        self._drops_next_snapshot = False
        self._random = world.random("network")

    def send(self, message: Message, parcel: SnapshotFileData | None = None) -> None:
        """Puts a message on its link."""
        link = (message.sender, message.to)
        world, weather, chance = self.world, self.weather, self._random
        if link in self.cut:
            world.counters["message_cut"] += 1
            return
        if parcel is not None and self._drops_next_snapshot:
            self._drops_next_snapshot = False
            return
        if weather.drop and chance.randrange(100) < weather.drop:
            world.counters["message_drop"] += 1
            return
        if weather.corrupt and chance.randrange(100) < weather.corrupt:
            self._reset(link)
            return
        copies = 1
        if weather.duplicate and chance.randrange(100) < weather.duplicate:
            world.counters["message_duplicate"] += 1
            copies = 2
        connection = self._connections.get(link, 0) if self._connections else 0
        for _ in range(copies):
            latency_ms = self._latency_ms(link)
            due = world.now + latency_ms
            if due < self._last_due.get(link, 0):
                world.counters["message_reorder"] += 1
            else:
                self._last_due[link] = due
            world.after(latency_ms, self._arrive, link, connection, message, parcel)

    def _reset(self, link: tuple[int, int]) -> None:
        """Reset a connection after a flipped bit failed the integrity check of a record.

        Messages in flight on it are lost, and the sender is notified.
        """
        self.world.counters["message_corrupt"] += 1
        self._connections[link] = self._connections.get(link, 0) + 1
        self.world.after(1, self.report_unreachable, *link)

    def _arrive(
        self,
        link: tuple[int, int],
        connection: int,
        message: Message,
        parcel: SnapshotFileData | None,
    ) -> None:
        if not self._connections or connection == self._connections.get(link, 0):
            self.deliver(message, parcel)
        else:
            self.world.counters["message_reset"] += 1

    def drop_next_snapshot(self) -> None:
        """Lose one snapshot without a report, so that only the sender's timeout repeats it."""
        self._drops_next_snapshot = True

    def heal(self) -> None:
        """End all network faults."""
        self.cut.clear()
        self.clogged.clear()
        self.weather = Conditions()

    def _latency_ms(self, link: tuple[int, int]) -> int:
        weather, chance = self.weather, self._random
        latency_ms = 1 + chance.randrange(weather.latency_ms_max)
        if weather.delay and chance.randrange(100) < weather.delay:
            self.world.counters["message_delay"] += 1
            latency_ms += chance.randrange(weather.delay_ms_max)
        clogged_ms = self.clogged.get(link, 0) - self.world.now if self.clogged else 0
        if clogged_ms > 0:
            self.world.counters["message_clog"] += 1
            latency_ms = max(latency_ms, clogged_ms + chance.randrange(20))
        return latency_ms
