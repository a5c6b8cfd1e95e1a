"""Waiting for another request's answer: the event loop's side of neuro.cache.request_collapsing.

Owns: the futures of followers and the clock of their deadline; and that the engine's threads, which
lead flights too, and Python know of each other's (zig/src/shared/cache_lock.zig). Keys whose
responses turned out uncacheable are remembered there for a while (hit-for-miss), so that their
requests never queue behind each other. Never: who leads or what a follower does, which the table
says.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.cache import Role
from neuro.cache.key import primary_of
from neuro.engine.abi_constants import Control

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.cache import CollapseTable, Wake, WakeAction
    from neuro.cache.recent_purges import RecentPurges
    from neuro.clock import Clock
    from neuro.errors import UpstreamError
    from neuro.native import Engine

EXPIRE_INTERVAL_S: Final = 0.25
_ENGINE: Final = -(1 << 62)  # in place of a leader's number: no request has it


@dataclass(frozen=True, slots=True)
class CollapseResult:
    """What a follower is told; with `failure` the origin failed, and would fail again."""

    action: WakeAction
    failure: UpstreamError | None = None


class CollapsedRequests:
    """All collapsed requests of a node."""

    def __init__(
        self, table: CollapseTable, engine: Engine, purges: RecentPurges, clock: Clock
    ) -> None:
        self._table = table
        self._say = engine.control
        self._purges = purges
        self._clock = clock
        self._held: set[bytes] = set()  # the keys in the table, as the engine was told
        self._followers: dict[int, asyncio.Future[CollapseResult]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._left: set[int] = set()  # leaders whose clients have gone

    def is_uncacheable(self, key: bytes) -> bool:
        """Whether requests for this key do not wait for each other."""
        return self._say(Control.UNCACHEABLE_FOR, key) > 0

    def uncacheable_for_ms(self, key: bytes) -> int:
        """How long that lasts yet."""
        return max(0, self._say(Control.UNCACHEABLE_FOR, key))

    def waiting(self, key: bytes) -> int | None:
        """How many wait for a fetch of this key; None: nobody fetches it."""
        count = self._say(Control.COUNT_WAITERS, key)
        return self._table.waiting(key) if count < 0 else count

    def remember_uncacheable(self, key: bytes) -> None:
        """From now on they do not."""
        self._say(Control.REMEMBER_UNCACHEABLE, key)

    def forget_uncacheable(self, key: bytes) -> None:
        """From now on they do."""
        self._say(Control.FORGET_UNCACHEABLE, key)

    def hold(self, key: bytes) -> None:
        """Until `let_go` the engine leaves requests for the page of this key to Python."""
        self._say(Control.HOLD, key)

    def let_go(self, key: bytes) -> None:
        """Once for each `hold`."""
        self._say(Control.RELEASE_HOLD, key)

    def record_completion(self, key: bytes, *, is_shared: bool) -> None:
        """Such a flight is over."""
        (self.share if is_shared else self.release)(key, _ENGINE)

    def take_over(self, key: bytes, request: int, mark: int) -> bool:
        """A request has come to Python with the lead of such a flight; whether it still leads."""
        if self._table.leads(key, _ENGINE):
            self._table.pass_lead(key, request)
        elif key not in self._held and not self._purges.is_purged(mark, primary_of(key), ()):
            self._enter(key, request, is_cold=True)
        return self._table.leads(key, request)

    def join(self, key: bytes, request: int, *, is_cold: bool = False) -> Role:
        """Enters a request; a FOLLOWER calls `wait` next. `is_cold`: nothing is stored for it."""
        if self._table.leads(key, request):
            return Role.LEADER
        if self.is_uncacheable(key):
            return Role.ALONE
        self.hold(key)  # first: no thread begins between the two steps
        role = self._enter(key, request, is_cold=is_cold)
        self.let_go(key)
        return role

    async def wait(self, key: bytes, request: int) -> CollapseResult:
        """Until the leader has an answer, or for as long as the table lets a follower wait."""
        future: asyncio.Future[CollapseResult] = asyncio.get_running_loop().create_future()
        self._followers[request] = future
        self._arm()
        try:
            return await future
        finally:
            del self._followers[request]
            self._table.leave(key, request)

    def leave(self, key: bytes, request: int) -> None:
        """A follower that does not want to wait."""
        self._table.leave(key, request)

    def record_leader_left(self, leader: int) -> None:
        """The client of a leader has gone; its fetch goes on, for others may want the answer."""
        self._left.add(leader)

    def end_lead(self, key: bytes, leader: int) -> None:
        """The fetch of a leader is over; whoever still waits fetches for itself."""
        self._left.discard(leader)
        self.release(key, leader)

    def is_left(self, key: bytes, leader: int) -> bool:
        """Whether nobody waits for what it fetches."""
        return leader in self._left and not self._table.waiting(key)

    def share(self, key: bytes, leader: int) -> None:
        """The leader's response may be used by everybody."""
        self._wake(self._table.share(key, leader))
        self._record_end(key)

    def restart(self, is_meant: Callable[[bytes], bool]) -> None:
        """What is under way for these keys may not be shared: a purge came in between."""
        self._wake(self._table.restart(is_meant))
        self._record_end(*self._held)

    def strike(self, primary: bytes) -> bool:
        """The page has changed: what is under way for it may not be shared. Whether anything is."""
        wakes = self._table.strike(primary)
        if wakes is None:
            return self._say(Control.IS_FETCHING, primary) > 0
        self._wake(wakes)
        self._record_end(*self._held)
        return True

    def release(self, key: bytes, leader: int, *, is_uncacheable: bool = False) -> None:
        """Everybody fetches for itself."""
        if is_uncacheable:
            self.remember_uncacheable(key)
        self._wake(self._table.release(key, leader))
        self._record_end(key)

    def fail(self, key: bytes, leader: int, failure: UpstreamError) -> None:
        """The origin failed: nobody else tries at once, or a weak origin would get them all."""
        if self._table.try_step_down(key, leader):
            return
        self._wake(self._table.release(key, leader), failure)
        self._record_end(key)

    def hand_on(self, key: bytes, leader: int) -> None:
        """The leader's answer was for nobody: one of those who wait asks for all of them."""
        if not self._table.try_step_down(key, leader):
            self.restart(lambda other: other == key)

    def _enter(self, key: bytes, request: int, *, is_cold: bool) -> Role:
        if key not in self._held:
            self._held.add(key)
            self.hold(key)
        return self._table.join(key, request, self._clock.monotonic_ms(), is_cold=is_cold)

    def _record_end(self, *keys: bytes) -> None:
        """Of those that have left the table."""
        for key in keys:
            if key in self._held and self._table.waiting(key) is None:
                self._held.remove(key)
                self.let_go(key)

    def _wake(self, wakes: Iterable[Wake], failure: UpstreamError | None = None) -> None:
        for wake in wakes:
            future = self._followers.get(wake.waiter)
            if future is not None and not future.done():
                future.set_result(CollapseResult(wake.action, failure))

    def _arm(self) -> None:
        if self._timer is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(EXPIRE_INTERVAL_S, self._expire)

    def _expire(self) -> None:
        self._timer = None
        self._wake(self._table.expire(self._clock.monotonic_ms()))
        if self._followers:
            self._arm()
