"""Advances the replicated clock by proposing TICK commands on the leader.

Leases and sessions must expire through the log, not by any one member's clock.
`neuro.kvstore.state_machine.clock_tick_scheduler` decides when to tick and by how much.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Protocol

from neuro.errors import NeuroCacheError
from neuro.kvstore.state_machine import Ticker
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.kvstore.replica.interfaces import Replica
    from neuro.kvstore.state_machine import CommandResult
    from neuro.util.clock import Clock

_logger = logging.getLogger(__name__)


class TimedMachine(Protocol):
    """A state machine whose leases and sessions expire by the replicated clock."""

    @property
    def time_ms(self) -> int:
        """Current value of the replicated clock."""
        ...

    @property
    def lease_count(self) -> int:
        """Number of active leases."""
        ...

    @property
    def session_count(self) -> int:
        """Number of open client sessions."""
        ...


class TickProposer(Service):
    """Background task that proposes clock ticks while this member is the leader."""

    def __init__(
        self,
        replica: Replica[CommandResult],
        machine: TimedMachine,
        clock: Clock,
    ) -> None:
        self._planned_lease_count = -1  # The number for which the task is waiting for a tick.
        self._replica = replica
        self._machine = machine
        self._clock = clock
        self._ticker = Ticker()
        self._leads = False
        self._has_changed = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        status = self._replica.status()
        self._leads = status.leader.node == status.node
        unsubscribe = self._replica.subscribe(self)
        async with run_tasks(self._run):
            yield
            unsubscribe()

    def on_applied(self, _index: int) -> None:
        """Restart the elapsed time measurement if an applied tick advanced the replicated clock.

        Waiting for the next poll would leave the time until then uncounted.
        """
        if (self._machine.lease_count if self._is_needed else -1) != self._planned_lease_count:
            self._has_changed.set()
        if self._leads:
            self._ticker.observe(self._machine.time_ms, self._clock.monotonic_ms())

    def on_restored(self, _index: int) -> None:
        """Stop measuring time, since a member that receives a snapshot is not the leader."""
        self._ticker.stop()

    def on_leadership(self, _term: int, _leader: int, is_leader: bool) -> None:
        """Discard the time measured in the previous term."""
        self._leads = is_leader
        self._ticker.stop()
        self._has_changed.set()

    @property
    def _is_needed(self) -> bool:
        return self._leads and bool(self._machine.lease_count or self._machine.session_count)

    def _poll(self) -> bytes | None:
        machine = self._machine
        now_ms = self._clock.monotonic_ms()
        return self._ticker.poll(
            machine.time_ms, machine.lease_count, machine.session_count, now_ms
        )

    async def _wait_until_due(self) -> None:
        """Wait for the next tick, or for a change of the leader or of the number of leases."""
        now_ms, count = self._clock.monotonic_ms(), self._machine.lease_count
        self._ticker.observe(self._machine.time_ms, now_ms)
        self._planned_lease_count = count
        self._has_changed.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(1, self._ticker.find_due_ms(count) - now_ms) / 1_000):
                await self._has_changed.wait()
        self._planned_lease_count = -1

    async def _run(self) -> None:
        while True:
            while not self._is_needed:
                self._has_changed.clear()
                await self._has_changed.wait()
                # The time without leases must not count toward the first one.
                self._ticker.stop()
                self._ticker.observe(self._machine.time_ms, self._clock.monotonic_ms())
            await self._wait_until_due()
            payload = self._poll() if self._leads else None
            if payload is None:
                continue
            try:
                await self._replica.propose(payload, frees_space=True)
            except NeuroCacheError as error:
                # The next poll measures again. The replicated clock only pauses until then.
                _logger.debug("clock tick not committed", extra={"reason": error.message})
