"""A cache fill: the copy of one response body into the slab, from the first byte to publication.

A fill runs in its own task at the origin's speed, and continues if the client that caused it
disconnects. The engine serves clients from the filling object, each at its own speed.

A body of unknown length may turn out too large to cache. The first client, the leader, therefore
gets a stream of ranges of the object, which can continue with bytes from the origin after the fill
has been aborted. Other readers are then aborted, and the key is marked hit-for-miss.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.errors import (
    IncompleteBody,
    ObjectCorrupt,
    ObjectTooLarge,
    SlabFull,
    UpstreamError,
    WrongState,
)
from neuro.http.content.digest import stated_digest
from neuro.invariants import check
from neuro.proxy.client_exchange import ClientGone
from neuro.storage.async_slab_io import write_nowait
from neuro.telemetry.spans import CURRENT

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cache import StoredResponse, StorePlan
    from neuro.cache.slices.partial_content import JoinPlan
    from neuro.http.content.ranges import Span
    from neuro.native import Fill, Object
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.proxy.lookup_result import LookupResult
    from neuro.rules.response_transform import BodySource
    from neuro.storage.async_slab_io import Transfers

_log = logging.getLogger("neuro.edge")

UNREAD_S_MAX: Final = 30.0
"""A fill that nobody reads is worth this much of an origin's connection."""

UNREAD_IDLE_S_MAX: Final = 2.0
"""Where hardly anything comes, less: a stream that never ends would hold it for ever. Less than a
request waits for a connection, so that whoever comes next gets this one."""

UNREAD_BYTES_PER_S_MIN: Final = 65_536
WATCH_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Join:
    """A stored part whose bytes go around those that arrive; `release` gives its pin back."""

    plan: JoinPlan
    source: Object
    release: Callable[[], None]


def make_join(plan: StorePlan, found: LookupResult | None) -> Join | None:
    """The stored part to copy from, pinned until the fill is over."""
    if plan.join is None or plan.join.before.length + plan.join.after.length == 0:
        return None
    check(
        found is not None and found.pinned is not None,
        "a partial response must be pinned while it is merged",
    )
    assert found is not None
    assert found.pinned is not None
    return Join(plan.join, found.pinned, found.hold().release)


class FillRun:
    """One fill: a task of `run` with `end` as its callback.

    `on_end(self, is_stored)` is called once, when it is over.
    """

    def __init__(
        self,
        response: BodySource,
        fill: Fill,
        stored: StoredResponse,
        *,
        transfers: Transfers,
        marker: StoredResponse | None,
        is_shared: bool,
        notify: Callable[[int], None],
        charge: Callable[[int, int], None],
        on_end: Callable[[FillRun, bool], None],
        on_overflow: Callable[[], None],
        join: Join | None = None,
        unread_idle_s_max: float = UNREAD_IDLE_S_MAX,
    ) -> None:
        self._response = response
        self._fill = fill
        self._transfers = transfers
        self._rest: memoryview | None = None  # of a body that came whole: what has to wait
        self._notify = notify
        self._charge = charge
        self._size = stored.body_length or 0  # as charged
        self._on_end = on_end
        self._on_overflow = on_overflow
        self._join = join
        # A part has its own. Else of the fields as stored: what was compressed on its way has none.
        is_part = response.head.status == 206
        told = response.head.fields if is_part else stored.fields
        self._digest = stated_digest(response.head.status, told)
        self._is_open = True
        self._is_invalidated = False
        self._is_stored = False
        self._is_concluded = False
        self._leader: ClientExchange | None = None
        self._written_bytes = 0  # Excludes a write that is in progress or has failed.
        self._leader_offset = 0  # End of the ranges that are queued for the leader.
        self._leader_done: asyncio.Future[None] | None = None
        self._set_joinable: Callable[[int, bool], None] | None = None
        self._complete: Object | None = None  # pinned until its first client has its answer
        self._on_whole: Callable[[Object], None] | None = None
        self._watch: asyncio.TimerHandle | None = None
        self._unread_idle_s_max = unread_idle_s_max
        self._unread_s = self._idle_s = 0.0
        self._watched_bytes = 0
        work = CURRENT.get()
        self._span = None if work is None else work.begin("store")
        self.stored = stored
        self.marker = marker
        self.is_shared = is_shared  # whether other requests may join
        self.handle = fill.handle

    @property
    def is_open(self) -> bool:
        """Whether its handle is good now: it fills, and nothing has ended it."""
        return self._is_open

    def lead(self, exchange: ClientExchange) -> asyncio.Future[None]:
        """Send the body to a client whose headers are sent. The future ends with the fill."""
        self._leader = exchange
        exchange.on_drain = self._queue_range
        self._leader_done = asyncio.get_running_loop().create_future()
        return self._leader_done

    def when_whole(self, listener: Callable[[Object], None]) -> None:
        """Before the run is started: who sees the object, if all of it arrives."""
        if self._complete is not None:
            listener(self._complete)
        else:
            self._on_whole = listener

    def invalidate(self) -> None:
        """The key was invalidated: who reads along gets the whole, the slab keeps nothing."""
        self._is_invalidated = True
        self._disallow_readers()

    def allow_readers(self, set_joinable: Callable[[int, bool], None]) -> None:
        """From now on the engine lets requests for its key join by itself."""
        if self._is_open and not self._is_invalidated:
            self._set_joinable = set_joinable
            set_joinable(self.handle, True)

    def _disallow_readers(self) -> None:
        set_joinable, self._set_joinable = self._set_joinable, None
        if set_joinable is not None:
            set_joinable(self.handle, False)

    def try_finish(self) -> bool:
        """Fills in this very step where all of the body is here already, which nearly every small
        one is: then nobody need follow it, and `let_go` ends the run instead of `run`."""
        if self.stored.body_length is None or self._join is not None:
            return False
        data = self._response.take_whole()
        if data is None:
            return False
        try:
            if self._digest is not None:
                self._digest.update(data)
            self._rest = write_nowait(self._fill, data)
            if self._rest is None:
                self._complete = self._seal()
                self.handle = self._complete.handle
        finally:
            if self._rest is None:
                self._conclude()
        return self._rest is None

    def let_go(self) -> bool:
        """Drops the pin of a fill that `try_finish` has ended; False: it has not."""
        complete, self._complete = self._complete, None
        if complete is not None:
            complete.release()
        return complete is not None

    async def run(self) -> None:
        """Fills to the end, unless nobody reads it and it would take too long."""
        self._watch = asyncio.get_running_loop().call_later(WATCH_S, self._abort_if_unread)
        try:
            await self._fill_body()
        except (UpstreamError, IncompleteBody, ObjectCorrupt, SlabFull) as error:
            _log.info("cache fill failed", extra={"reason": str(error)})
        except WrongState:
            if self._is_open:  # else it was given up while it waited for the disk
                raise
        finally:
            self._conclude()

    def end(self, _task: asyncio.Task[None]) -> None:
        """For the task's callback: a task cancelled before its first step has no `finally`."""
        self._conclude()

    def _conclude(self) -> None:
        """Gives everything back, in the step of the last byte: nobody joins a fill that is over."""
        if self._is_concluded:
            return
        self._is_concluded = True
        if self._span is not None:
            self._span.end({"neurocache.is_stored": self._is_stored})
        if self._watch is not None:
            self._watch.cancel()
        self._disallow_readers()
        if not self._is_stored:
            self._give_up_fill()
        self._resize(0)
        leader, self._leader = self._leader, None
        if leader is not None:
            leader.abort()
        self._response.close()
        if self._join is not None:
            self._join.release()
        self._on_end(self, self._is_stored)
        if self._leader_done is not None and not self._leader_done.done():
            self._leader_done.set_result(None)

    def _abort_if_unread(self) -> None:
        """Gives a fill up that has had no reader for too long; those who come later ask anew."""
        if not self._is_open:
            return
        filled = self._fill.filled
        is_idle = filled - self._watched_bytes < WATCH_S * UNREAD_BYTES_PER_S_MIN
        self._watched_bytes = filled
        is_led = self._leader is not None and not self._leader.is_gone
        if is_led or self._fill.reader_count:
            self._unread_s = self._idle_s = 0.0
        else:
            self._unread_s += WATCH_S
            self._idle_s = self._idle_s + WATCH_S if is_idle else 0.0
        if self._unread_s >= UNREAD_S_MAX or self._idle_s >= self._unread_idle_s_max:
            _log.info("cache fill without readers aborted", extra={"filled_bytes": filled})
            self._give_up_fill()
            self._response.close()  # which ends the wait for its next bytes
            return
        self._watch = asyncio.get_running_loop().call_later(WATCH_S, self._abort_if_unread)

    async def _fill_body(self) -> None:
        if self._rest is not None:
            await self._transfers.write(self._fill, self._rest)
        else:
            await self._take_body()
        self._queue_range()
        if self.stored.body_length is None and self._is_open:
            await self._transfers.compact(self._fill)
        if not self._is_open:  # given up meanwhile
            return
        self._seal().release()
        self._notify(self.handle)
        self._finish_leader()

    async def _take_body(self) -> None:
        if self._join is not None:
            await self._copy(self._join.source, self._join.plan.before)
        while data := await self._response.read():
            if self._digest is not None:
                self._digest.update(data)
            try:
                if self.stored.body_length is None:
                    self._resize(self._size + len(data))
                await self._transfers.write(self._fill, data)
            except (ObjectTooLarge, SlabFull) as error:
                _log.info("response not cached", extra={"reason": str(error)})
                self._queue_range()
                self._give_up_fill()
                self._on_overflow()
                await self._stream_rest(data)
                return
            self._notify(self.handle)
            if self._leader is None or not self._leader.accepts_objects:
                await self._feed_leader(data)
                continue
            self._written_bytes += len(data)
            if not self._leader.is_congested:
                self._queue_range()
        if self._join is not None:
            await self._copy(self._join.source, self._join.plan.after)

    def _seal(self) -> Object:
        """The complete object, in the index only if it may be."""
        # More bytes than the response announced: right for those who read along, nothing to keep.
        self._is_stored = (
            self._response.is_clean and not self._is_invalidated and self._is_as_stated()
        )
        sealed = self._fill.publish() if self._is_stored else self._fill.complete_unindexed()
        self._is_open = False
        if self._on_whole is not None:
            self._on_whole(sealed)
        return sealed

    async def _copy(self, source: Object, span: Span) -> None:
        """Bytes of the part that is stored already, around those that arrive."""
        await self._transfers.copy(
            source, span.offset, span.length, self._fill, lambda: self._notify(self.handle)
        )

    def _is_as_stated(self) -> bool:
        """Whether the content has the digest that its sender stated, if any."""
        if self._digest is None or self._digest.holds:
            return True
        _log.warning(
            "response not cached because of a digest mismatch",
            extra={"algorithm": self._digest.algorithm},
        )
        return False

    async def _stream_rest(self, data: bytes) -> None:
        await self._feed_leader(data)
        while self._leader is not None:
            data = await self._response.read()
            if not data:
                self._finish_leader()
                return
            await self._feed_leader(data)

    def _queue_range(self) -> None:
        """Queue the bytes that the leader lacks. The engine pins the object until they are sent."""
        offset, self._leader_offset = self._leader_offset, self._written_bytes
        if self._leader is not None and self._is_open and offset < self._written_bytes:
            try:
                self._leader.put_object(self.handle, offset, self._written_bytes - offset)
            except ClientGone:
                self._leader = None

    async def _feed_leader(self, data: bytes) -> None:
        leader = self._leader
        if leader is None:
            return
        try:
            await leader.write(data)
        except ClientGone:
            self._leader = None

    def _finish_leader(self) -> None:
        leader, self._leader = self._leader, None
        if leader is not None:
            try:
                leader.finish()
            except ClientGone:
                return

    def _give_up_fill(self) -> None:
        if self._is_open:
            self._is_open = False
            self._disallow_readers()
            self.is_shared = False  # its first client may still be served for long
            self._fill.abort()
            self._resize(0)
            self._notify(self.handle)

    def _resize(self, size: int) -> None:
        """What it takes of the slab while it fills."""
        self._charge(self._size, size)
        self._size = size
