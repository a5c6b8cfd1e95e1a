"""Fan-out of the engine's binary access records to subscribers in Python.

`AccessFeed` is the only reader of the engine's ring buffer. It polls the ring on a timer and copies
the records, unparsed, into a bounded queue per subscriber. It never waits: a slow subscriber loses
its oldest records and can see how many. Without traffic, it sleeps until the engine wakes it.

Clients choose what the records refer to. `isolate_failure` confines an exception to one subscriber,
and subscribers use it to confine one to a single record.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from typing import TYPE_CHECKING, Final

from neuro.abi.constants import ACCESS
from neuro.engine.cpu_budget import CpuBudget
from neuro.util.service import Service
from neuro.util.tasks import IDLE_S, Changes, find_tick_delay_s

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.engine.work_budget import WorkBudget
    from neuro.telemetry.schemas.counters import SamplingStats

RECORD_BYTES: Final = ACCESS.size

DRAIN_INTERVAL_S: Final = 0.1
SAMPLING_INTERVAL_S: Final = 0.5
SAMPLING_RECORDS_MAX: Final = 4_096
"""Subscribers that sample cost more per block than per record. Polls are then less frequent, while
they return at most this many records, so that the ring does not overflow.
"""
DRAIN_RECORDS_MAX: Final = 16_384
"""Maximum records per poll. They are only copied, which takes well under a millisecond."""

QUEUE_RECORDS_MAX: Final = 262_144
"""Maximum unread records per subscriber: 16 MiB."""

RECORD: Final = ACCESS.select(*ACCESS.fields, as_bytes=["hash"])
RECORD_HASH_OFFSET: Final = ACCESS.fields["hash"].offset
RECORD_FLAGS_OFFSET: Final = ACCESS.fields["flags"].offset
_log = logging.getLogger("neuro.edge")


class _FailureIsolation:
    """A context that logs and suppresses any exception. It is cheap enough for each record."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        if not isinstance(error, Exception):
            return False
        _log.error("access record processing failed", exc_info=error)
        return True


isolate_failure: Final = _FailureIsolation()


class AccessSubscription:
    """One subscriber's bounded queue of binary access records."""

    def __init__(self, records_max: int, pick: Callable[[bytes], bytes] | None = None) -> None:
        self._pick = pick
        self._blocks: deque[memoryview] = deque()
        self._bytes_max = records_max * RECORD_BYTES
        self._bytes = 0
        self.dropped = 0  # Records lost because they were not read in time.

    @property
    def count(self) -> int:
        """The number of unread records."""
        return self._bytes // RECORD_BYTES

    def push(self, block: bytes) -> None:
        """Append a block of complete access records, dropping the oldest blocks if the queue is
        full.
        """
        if self._pick is not None and not (block := self._pick(block)):
            return
        self._blocks.append(memoryview(block))
        self._bytes += len(block)
        while self._bytes > self._bytes_max:
            lost = len(self._blocks.popleft())
            self._bytes -= lost
            self.dropped += lost // RECORD_BYTES

    def poll(self, count: int) -> bytes:
        """Remove and return up to `count` access records, oldest first; empty if there are none."""
        taken: list[memoryview] = []
        left = count * RECORD_BYTES
        while left > 0 and self._blocks:
            block = self._blocks.popleft()
            if len(block) > left:
                self._blocks.appendleft(block[left:])
                block = block[:left]
            taken.append(block)
            left -= len(block)
        data = b"".join(taken)
        self._bytes -= len(data)
        return data


class AccessFeed(Service):
    """Poller that copies access records from the engine's ring buffer to all subscribers.

    Without subscribers it does not poll, so the ring fills up and the engine drops records.
    """

    def __init__(
        self, poll: Callable[[int], bytes], read_saturation_ms: Callable[[], int] = lambda: 0
    ) -> None:
        """`read_saturation_ms` returns for how long the engine still counts as saturated."""
        self.cpu = CpuBudget()
        """The budget of all subscribers that learn."""
        self.activity = Changes()
        """Notified of access records, of all other events of the engine, and of purges."""
        self._poll = poll
        self._read_saturation_ms = read_saturation_ms
        self._was_quiet = self._is_sleeping = False
        self._subscriptions: list[AccessSubscription] = []
        self._timer: asyncio.TimerHandle | None = None
        self.budgets: dict[str, WorkBudget] = {}

    @property
    def is_sampling(self) -> bool:
        """Whether a subscriber has exceeded its budget."""
        return any(budget.share < 1 for budget in self.budgets.values())

    def stats(self) -> SamplingStats:
        """Return the sampled share and the charged events of each work budget."""
        return {
            "shares": {name: budget.share for name, budget in self.budgets.items()},
            "events": {name: budget.event_count for name, budget in self.budgets.items()},
        }

    def add_budget(self, budget: WorkBudget) -> WorkBudget:
        """Include a subscriber's budget in the metrics, and return it."""
        self.budgets[budget.consumer] = budget
        return budget

    def subscribe(
        self,
        records_max: int = QUEUE_RECORDS_MAX,
        pick: Callable[[bytes], bytes] | None = None,
    ) -> AccessSubscription:
        """Subscribe to future access records, and start polling if necessary.

        Args:
            records_max: Capacity of the subscriber's queue.
            pick: Optional filter that returns the wanted records of each block.
        """
        subscription = AccessSubscription(records_max, pick)
        self._subscriptions.append(subscription)
        if self._timer is None:
            self._arm()
        return subscription

    def unsubscribe(self, subscription: AccessSubscription) -> None:
        """Stop delivering access records to `subscription`. Idempotent."""
        if subscription in self._subscriptions:
            self._subscriptions.remove(subscription)

    def drain(self) -> None:
        """Poll the engine's ring buffer once and deliver its records to all subscribers."""
        block = self._poll(DRAIN_RECORDS_MAX)
        if block:
            self.cpu.record_saturation(self._read_saturation_ms() / 1_000)
            self.wake()
            for subscription in tuple(self._subscriptions):
                with isolate_failure:
                    subscription.push(block)
        if (
            self._timer is not None
            and 0 < len(block) <= SAMPLING_RECORDS_MAX * RECORD_BYTES
            and self.is_sampling
        ):
            self._arm(SAMPLING_INTERVAL_S)

    def wake(self) -> None:
        """Report activity, and resume polling. Call it whenever the engine signals an event."""
        self.activity.notify()
        self._was_quiet = False
        if self._is_sleeping and self._timer is not None:
            self._arm()

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _arm(self, interval_s: float = DRAIN_INTERVAL_S) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._is_sleeping = interval_s == IDLE_S
        delay_s = find_tick_delay_s(interval_s)
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._tick)

    def _tick(self) -> None:
        self._timer = None
        if self._subscriptions:
            # An empty poll requests a wake-up. The second one finds a record that has missed that.
            self._arm(IDLE_S if self._was_quiet else DRAIN_INTERVAL_S)
            self._was_quiet = True
            self.drain()
