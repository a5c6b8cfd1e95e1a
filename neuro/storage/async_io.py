"""Bodies on their way into the slab and out of it, for an event loop that must not wait.

Owns: threads that do the waiting, for the disk or for readers to leave what was evicted. Each step
is first tried where it is called, and nearly always done there; only what would wait goes to a
thread. Never: what is stored, or when.
"""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import islice
from typing import TYPE_CHECKING, Final, Protocol

from neuro.errors import ObjectCorrupt

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.native import Fill, Object

THREADS_MAX: Final = 8
"""Of each kind; begun as they are needed."""

EARLY_BYTES: Final = 256 << 10
"""So much of a body does not stand in line behind downloads. The twin is in slab/fill.zig."""

BEHIND_S: Final = 2.0
"""A write that has waited so long says that the disk does not keep up with the origins."""

PIECE_BYTES: Final = 1 << 20
"""Stored bytes that are copied in one turn of the event loop: about 0.1 ms."""


class Begin(Protocol):
    """Begins a fill, as `Slab.begin_fill` does."""

    def __call__(self, *, may_wait: bool) -> Fill: ...


class Transfers:
    """Those of one store. Each raises what the slab's own call raises."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="transfer")
        self._writers = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="writer")
        self._writes: dict[object, float] = {}  # when each began, the oldest first

    @property
    def is_behind(self) -> bool:
        """Whether who follows a fill that begins now would get its bytes at the disk's pace."""
        return any(
            time.monotonic() - began_s > BEHIND_S for began_s in islice(self._writes.values(), 1)
        )

    async def begin(self, begin: Begin) -> Fill:
        """Room for an object."""
        try:
            return begin(may_wait=False)
        except BlockingIOError:
            begun = self._threads.submit(begin, may_wait=True)
        try:
            return await asyncio.wrap_future(begun)
        except asyncio.CancelledError:
            begun.add_done_callback(_abort)
            raise

    async def write(self, fill: Fill, data: bytes | bytearray | memoryview) -> None:
        """Adds bytes to a body, which do not change meanwhile. The fill may be aborted meanwhile:
        then this returns, or raises WrongState."""
        if rest := write_nowait(fill, data):
            await self._write(fill.filled + len(rest), lambda: fill.write(rest))

    async def compact(self, fill: Fill) -> None:
        """After the last byte of a body of unknown length; then `publish` waits for nothing."""
        try:
            fill.compact(may_wait=False)
        except BlockingIOError:
            await self._run(fill.compact)

    async def load(self, stored: Object, offset: int, length: int) -> None:
        """Afterwards these bytes can be read at once."""
        if not is_at_hand(stored, offset, length):
            await self._run(lambda: stored.load(offset, length))

    async def is_sound(self, stored: Object) -> bool:
        """Checks a body that is in doubt since a restart; one that is damaged has left the slab."""
        try:
            await self.load(stored, 0, 0)
        except ObjectCorrupt:
            return False
        return True

    async def copy(
        self,
        source: Object,
        offset: int,
        length: int,
        fill: Fill,
        on_piece: Callable[[], None] = lambda: None,
    ) -> None:
        """Adds stored bytes to a body; others have their turn between its pieces."""
        end = offset + length
        for start in range(offset, end, PIECE_BYTES):
            if start != offset:
                await asyncio.sleep(0)
            at, stop = start, min(start + PIECE_BYTES, end)
            await self.load(source, at, stop - at)
            while at < stop:
                at += await self._copy_run(source, at, stop, fill)
            on_piece()

    async def _copy_run(self, source: Object, at: int, stop: int, fill: Fill) -> int:
        before = fill.filled
        try:
            fill.write(source.chunk(at)[: stop - at], may_wait=False)
        except BlockingIOError:
            # No view lives here while it waits: a task that is cancelled would keep its pin.
            rest = at + fill.filled - before
            await self._write(
                before + stop - at, lambda: fill.write(source.chunk(rest)[: stop - rest])
            )
        return fill.filled - before

    async def _write(self, end: int, write: Callable[[], None]) -> None:
        threads = self._threads if end <= EARLY_BYTES else self._writers
        self._writes[write] = time.monotonic()
        try:
            await asyncio.wrap_future(threads.submit(write))
        finally:
            del self._writes[write]

    async def _run(self, call: Callable[[], None]) -> None:
        await asyncio.wrap_future(self._threads.submit(call))

    def close(self) -> None:
        """Waits for what is under way. Idempotent."""
        self._threads.shutdown(cancel_futures=True)
        self._writers.shutdown(cancel_futures=True)


def write_nowait(fill: Fill, data: bytes | bytearray | memoryview) -> memoryview | None:
    """Adds as much to a body as waits for nothing; what is left, if anything is."""
    before = fill.filled
    try:
        fill.write(data, may_wait=False)
    except BlockingIOError:
        return memoryview(data)[fill.filled - before :]
    return None


def is_at_hand(stored: Object, offset: int, length: int) -> bool:
    """Whether these bytes of a body can be read at once, and are known to be right."""
    try:
        stored.load(offset, length, may_wait=False)
    except (BlockingIOError, ObjectCorrupt):
        return False
    return True


def _abort(begun: Future[Fill]) -> None:
    if not begun.cancelled() and begun.exception() is None:
        begun.result().abort()
