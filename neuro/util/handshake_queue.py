"""Scheduler for the work that a port does for clients before they are authenticated.

A client chooses the cost of that work, so a limit on the number of handshakes is not enough. The
work is divided into steps, and hosts take turns in one of two lanes. A lane has one thread for TLS,
and a share of the event loop's time for other steps. Hosts that have authenticated before have
their own lane, so other hosts cannot delay them. The other addresses are grouped into hosts as
`client_networks` describes.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from time import thread_time
from typing import TYPE_CHECKING, Final, TypeVar

from neuro.util.bounded_table import BoundedTable
from neuro.util.client_networks import identify_client
from neuro.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterator

_T = TypeVar("_T")

LOOP_SHARE: Final = 0.2
BURST_S: Final = 0.025
"""The share of the event loop, and the CPU time without a pause, that each lane may use."""
KNOWN_HOSTS_MAX: Final = 4_096
"""As many as the KV port has connections."""
KNOWN_HOST_WEIGHT: Final = 16
"""A host that has authenticated before may have this many times the handshakes of another one."""
HANDSHAKE_GRACE_S: Final = 0.5
"""A host loses its oldest handshake only after this time, and otherwise its newest. During a burst,
as after a restart, some handshakes can then finish.
"""


class HandshakeQueue:
    """The waiting steps of one port's unauthenticated clients."""

    def __init__(self) -> None:
        self._known_hosts: BoundedTable[str, None] = BoundedTable(KNOWN_HOSTS_MAX)
        self._known_lane = _Lane()
        self._other_lane = _Lane()

    def is_known(self, host: str) -> bool:
        """Whether a client at this IP address has authenticated before."""
        return host in self._known_hosts

    def add_known(self, host: str) -> None:
        """Record that a client at this IP address has authenticated."""
        self._known_hosts[host] = None

    def identify(self, host: str) -> str:
        """Return the name under which an IP address takes its turns. It can replace the address."""
        return host if self.is_known(host) else identify_client(host)

    async def wait_for_turn(self, host: str) -> None:
        """Wait until a host may run a step, which is the caller's code until it is suspended."""
        await self._get_lane(host).wait_for_turn(self.identify(host))

    async def run_in_thread(self, host: str, step: Callable[[], _T], *, is_reply: bool) -> _T:
        """Run a step whose cost has no bound in a thread, when it is the host's turn.

        The step must release the GIL. It continues if the caller is canceled.

        Args:
            is_reply: Whether the step handles the reply to an earlier step's output. Replies have
                their own turns, so that new handshakes cannot keep a started one from finishing.
        """
        lane = self._get_lane(host)
        await lane.wait_for_turn((self.identify(host), is_reply))
        return await asyncio.shield(lane.start_in_thread(step))

    def close(self) -> None:
        """Let the threads exit. The caller must have canceled the tasks that use the queue."""
        self._known_lane.close()
        self._other_lane.close()

    def _get_lane(self, host: str) -> _Lane:
        return self._known_lane if self.is_known(host) else self._other_lane


class OpenHandshakes[T]:
    """The unfinished handshakes of a port. Beyond a limit, the host that has the most loses one."""

    def __init__(self, queue: HandshakeQueue) -> None:
        self._queue = queue
        self._hosts: dict[T, str] = {}
        self._started_s: dict[str, dict[T, float]] = {}

    def __iter__(self) -> Iterator[T]:
        return iter(self._hosts)

    def __len__(self) -> int:
        return len(self._hosts)

    def add(self, handshake: T, host: str) -> None:
        """Register a new handshake of the client at an IP address."""
        host = self._queue.identify(host)
        self._hosts[handshake] = host
        self._started_s.setdefault(host, {})[handshake] = asyncio.get_running_loop().time()

    def discard(self, handshake: T) -> None:
        """Unregister a handshake, if it is registered."""
        if (host := self._hosts.pop(handshake, None)) is not None:
            del self._started_s[host][handshake]
            if not self._started_s[host]:
                del self._started_s[host]

    def pop_excess(self, count_max: int) -> T | None:
        """Unregister and return the handshake to abort, if there are more than `count_max`."""
        if len(self) <= count_max:
            return None
        started_s = self._started_s[max(self._started_s, key=self._weigh)]
        handshake = next(iter(started_s))
        if asyncio.get_running_loop().time() - started_s[handshake] < HANDSHAKE_GRACE_S:
            handshake = next(reversed(started_s))
        self.discard(handshake)
        return handshake

    def _weigh(self, host: str) -> float:
        count = len(self._started_s[host])
        return count / KNOWN_HOST_WEIGHT if self._queue.is_known(host) else count


class _Lane:
    """Runs one step at a time, round-robin among sources.

    A source's newest step runs first. In a flood, the oldest would have timed out before its turn.
    """

    def __init__(self) -> None:
        self._waiting: dict[Hashable, dict[asyncio.Future[None], None]] = {}
        self._executor = ThreadPoolExecutor(1, "nc-handshake")
        self._is_busy = False
        self._thread_step: asyncio.Future[object] | None = None
        self._started_cpu_s = 0.0
        self._cpu_bucket = TokenBucket(LOOP_SHARE)

    async def wait_for_turn(self, source: Hashable) -> None:
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[None] = loop.create_future()
        self._waiting.setdefault(source, {})[turn] = None
        if not self._is_busy:
            self._is_busy = True
            loop.call_soon(self._start_turn)
        try:
            await turn
        finally:
            if turns := self._waiting.get(source):
                turns.pop(turn, None)
                if not turns:
                    del self._waiting[source]

    def start_in_thread(self, step: Callable[[], _T]) -> asyncio.Future[_T]:
        """Start a step in the lane's thread, and extend the current turn until it ends."""
        running = asyncio.get_running_loop().run_in_executor(self._executor, step)
        self._thread_step = running  # type: ignore[assignment]
        return running

    def close(self) -> None:
        self._executor.shutdown(wait=False)

    def _start_turn(self) -> None:
        if not self._waiting:
            self._is_busy = False
            return
        source = next(iter(self._waiting))
        turns = self._waiting.pop(source)
        turn, _ = turns.popitem()
        if turns:
            self._waiting[source] = turns
        # Callbacks run in order, so only the waiting task runs between these two.
        loop = asyncio.get_running_loop()
        loop.call_soon(self._start_clock)
        if not turn.cancelled():
            turn.set_result(None)
        loop.call_soon(self._end_turn)

    def _start_clock(self) -> None:
        self._started_cpu_s = thread_time()

    def _end_turn(self) -> None:
        loop = asyncio.get_running_loop()
        cpu_s = thread_time() - self._started_cpu_s
        self._cpu_bucket.charge(cpu_s, loop.time())
        running, self._thread_step = self._thread_step, None
        if running is None:
            self._schedule_turn()
        else:
            running.add_done_callback(lambda _: self._schedule_turn())

    def _schedule_turn(self) -> None:
        loop = asyncio.get_running_loop()
        pause_s = self._cpu_bucket.compute_debt_s(loop.time()) - BURST_S / LOOP_SHARE
        loop.call_later(max(0.0, pause_s), self._start_turn)
