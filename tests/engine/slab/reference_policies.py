"""Reference implementations of the eviction policies, using plain lists and linear search.

Each processes one request at a time and returns whether it was a hit. The native simulator must
agree on every request.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field

STEP_BITS = 4
STEPS = 1 << STEP_BITS
WORTH_UNIT = 1 << 40
RESOLUTION_BITS = 13
REMEMBERED_MIN = 64


class ReferencePolicy:
    """Base class with a capacity in bytes, the `sizes` of stored objects and unprocessed hits."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.sizes: dict[int, int] = {}
        self.marks: dict[int, int] = {}
        self.mark_max = 31

    def access(self, key: int, size: int) -> bool:
        if key in self.sizes:
            self.marks[key] = min(self.mark_max, self.marks[key] + 1)
            return True
        if size > self.capacity:
            return False
        while sum(self.sizes.values()) + size > self.capacity:
            self.drop(self.victim())
        self.store(key, size)
        return False

    def store(self, key: int, size: int) -> None:
        self.sizes[key] = size
        self.marks[key] = 0
        self.insert(key)

    def drop(self, key: int) -> None:
        self.evicted(key)
        del self.sizes[key], self.marks[key]

    def take_marks(self, key: int) -> int:
        count, self.marks[key] = self.marks[key], 0
        return count

    def insert(self, key: int) -> None:
        raise NotImplementedError

    def victim(self) -> int:
        raise NotImplementedError

    def evicted(self, key: int) -> None:
        raise NotImplementedError


class ReferenceLru(ReferencePolicy):
    """Second chance: the oldest goes unless it was hit; then it becomes the newest."""

    def __init__(self, capacity: int) -> None:
        super().__init__(capacity)
        self.queue: list[int] = []

    def insert(self, key: int) -> None:
        self.queue.append(key)

    def evicted(self, key: int) -> None:
        self.queue.remove(key)

    def victim(self) -> int:
        while self.take_marks(self.queue[0]):
            self.queue.append(self.queue.pop(0))
        return self.queue[0]


class ReferenceS3Fifo(ReferencePolicy):
    """Small queue, main queue, and the keys of those that left the small one."""

    def __init__(self, capacity: int) -> None:
        super().__init__(capacity)
        self.small: list[int] = []
        self.main: list[int] = []
        self.ghost: OrderedDict[int, int] = OrderedDict()
        self.small_max = max(1, capacity // 10)
        self.ghost_max = capacity * 9 // 10
        self.has_evicted = False

    def bytes_of(self, queue: list[int]) -> int:
        return sum(self.sizes[key] for key in queue)

    def insert(self, key: int) -> None:
        known = self.ghost.pop(key, None) is not None
        is_full = self.bytes_of(self.small) >= self.small_max
        (self.main if known or (is_full and not self.has_evicted) else self.small).append(key)

    def victim(self) -> int:
        self.has_evicted = True
        while True:
            if self.bytes_of(self.main) > self.capacity - self.small_max or not self.small:
                key = self.main[0]
                if not self.marks[key]:
                    return key
                self.marks[key] = min(self.marks[key], 3) - 1
                self.main.append(self.main.pop(0))
            else:
                key = self.small[0]
                if self.marks[key] < 2:
                    return key
                self.marks[key] = 0
                self.main.append(self.small.pop(0))

    def evicted(self, key: int) -> None:
        if key in self.main:
            self.main.remove(key)
            return
        self.small.remove(key)
        size = max(1, self.sizes[key])
        if size > self.ghost_max or key in self.ghost:
            return
        while sum(self.ghost.values()) + size > self.ghost_max:
            self.ghost.popitem(last=False)
        self.ghost[key] = size


@dataclass
class Position:
    """The queue position of a ranked object."""

    queue: int
    rank: int
    order: int


def queue_of(worth: int) -> int:
    """Sixteen queues to a power of two."""
    if worth < STEPS:
        return worth
    exponent = worth.bit_length() - 1
    return (exponent - STEP_BITS + 1) * STEPS + (worth >> (exponent - STEP_BITS) & (STEPS - 1))


def worth_of(queue: int) -> int:
    """Return the lowest GDSF priority in a queue."""
    if queue < 2 * STEPS:
        return queue
    return (STEPS + queue % STEPS) << (queue // STEPS - 1)


@dataclass
class ReferenceGdsf(ReferencePolicy):
    """GDSF with its knobs: the lowest rank goes; a newcomer may be the one."""

    capacity: int
    object_weight: int = 1000
    newcomer: int = 1000
    history: int = 0
    floor: int = 0
    clock: int = 0
    positions: dict[int, Position] = field(default_factory=dict)
    frequency: dict[int, int] = field(default_factory=dict)
    ghost: OrderedDict[int, int] = field(default_factory=OrderedDict)

    def __post_init__(self) -> None:
        super().__init__(self.capacity)

    def access(self, key: int, size: int) -> bool:
        if key in self.sizes or size > self.capacity:
            return super().access(key, size)
        self.store(key, size)
        while sum(self.sizes.values()) > self.capacity:
            self.drop(self.victim())
        return False

    def worth(self, key: int, sixteenths: int) -> int:
        density = WORTH_UNIT // max(1, self.sizes[key])
        if self.object_weight < 1000:
            stored = [self.sizes[other] for other in self.positions]
            mean = max(1, sum(stored) // max(1, len(stored)))
            by_bytes = WORTH_UNIT // mean // 1000 * (1000 - self.object_weight)
            density = density // 1000 * self.object_weight + by_bytes
        return max(1, (max(1, density) * sixteenths) >> 4)

    def place(self, key: int, worth: int) -> None:
        queue = queue_of(worth)
        shift = max(0, queue // STEPS + STEP_BITS - 1 - RESOLUTION_BITS)
        rank = ((self.floor >> shift) + (worth_of(queue) >> shift)) << shift
        self.clock += 1
        self.positions[key] = Position(queue, rank, self.clock)

    def insert(self, key: int) -> None:
        before = self.ghost.pop(key, None) if self.history else None
        self.frequency[key] = 1 if before is None else before + 1
        if before is None:
            self.place(key, self.worth(key, max(1, self.newcomer * 16 // 1000)))
        else:
            self.place(key, self.worth(key, self.frequency[key] * 16))

    def victim(self) -> int:
        while True:
            key = min(self.positions, key=self.order_of)
            self.floor = max(self.floor, self.positions[key].rank)
            hits = self.take_marks(key)
            if not hits:
                return key
            self.frequency[key] += hits
            del self.positions[key]
            self.place(key, self.worth(key, self.frequency[key] * 16))

    def order_of(self, key: int) -> tuple[int, int, int]:
        place = self.positions[key]
        return place.rank, place.queue, place.order

    def evicted(self, key: int) -> None:
        if self.history:
            capacity = max(REMEMBERED_MIN, len(self.positions) * self.history // 1000)
            while len(self.ghost) > capacity:
                self.ghost.popitem(last=False)
            if key not in self.ghost:
                while len(self.ghost) + 1 > capacity:
                    self.ghost.popitem(last=False)
                self.ghost[key] = self.frequency[key]
        del self.positions[key], self.frequency[key]
