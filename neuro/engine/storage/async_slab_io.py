"""Slab reads and writes that do not block the event loop.

Each operation is first tried inline, which nearly always succeeds. It moves to a worker thread only
if it would wait for the disk or for readers of evicted objects.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Final, Protocol

from neuro.abi import constants
from neuro.errors import ObjectCorrupt

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.native import Fill, Object

THREADS_MAX: Final = 8
"""Maximum threads in each of the two pools, started on demand."""

EARLY_BYTES: Final = constants.EARLY_BYTES
"""Writes within this start of a body do not queue behind downloads."""

CHUNK_BYTES: Final = 1 << 20
"""Bytes copied per event loop iteration, which takes about 0.1 ms."""


class Begin(Protocol):
    """Callable that starts a cache fill, like `Slab.begin_fill` with its arguments bound."""

    def __call__(self, *, may_wait: bool) -> Fill: ...


class Transfers:
    """Asynchronous wrappers for slab operations that can block. Slab errors propagate."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="transfer")
        self._writers = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="writer")

    async def begin(self, begin: Begin) -> Fill:
        """Allocate space and start a cache fill, on a worker thread if that would block."""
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
        """Append bytes to a fill. `data` must not change until this returns.

        If the fill is aborted meanwhile, this returns or raises WrongState.
        """
        if rest := write_nowait(fill, data):
            await self._write(fill.filled + len(rest), lambda: fill.write(rest))

    async def load(self, stored: Object, offset: int, length: int) -> None:
        """Load a byte range of a stored body into memory, so that reading it does not block."""
        if not is_resident(stored, offset, length):
            await self._run(lambda: stored.load(offset, length))

    async def verify(self, stored: Object) -> bool:
        """Verify a body restored after a restart. If it is corrupt, remove it and return False."""
        try:
            await self.load(stored, 0, 0)
        except ObjectCorrupt:
            return False
        return True

    async def copy(self, source: Object, offset: int, length: int, fill: Fill) -> None:
        """Append a range of a stored body to a fill, yielding to the event loop between chunks."""
        end = offset + length
        for start in range(offset, end, CHUNK_BYTES):
            if start != offset:
                await asyncio.sleep(0)
            at, stop = start, min(start + CHUNK_BYTES, end)
            await self.load(source, at, stop - at)
            while at < stop:
                at += await self._copy_run(source, at, stop, fill)

    async def _copy_run(self, source: Object, at: int, stop: int, fill: Fill) -> int:
        before = fill.filled
        try:
            fill.write(source.chunk(at)[: stop - at], may_wait=False)
        except BlockingIOError:
            # Hold no view while waiting, or a cancelled task would keep the object pinned.
            rest = at + fill.filled - before
            await self._write(
                before + stop - at, lambda: fill.write(source.chunk(rest)[: stop - rest])
            )
        return fill.filled - before

    async def _write(self, end: int, write: Callable[[], None]) -> None:
        threads = self._threads if end <= EARLY_BYTES else self._writers
        await asyncio.wrap_future(threads.submit(write))

    async def _run(self, call: Callable[[], None]) -> None:
        await asyncio.wrap_future(self._threads.submit(call))

    def close(self) -> None:
        """Shut down the worker threads, waiting for running operations. Idempotent."""
        self._threads.shutdown(cancel_futures=True)
        self._writers.shutdown(cancel_futures=True)


def write_nowait(fill: Fill, data: bytes | bytearray | memoryview) -> memoryview | None:
    """Append as much of `data` to an object being stored as is possible without blocking.

    Returns the unwritten remainder, or None if everything was written.
    """
    before = fill.filled
    try:
        fill.write(data, may_wait=False)
    except BlockingIOError:
        return memoryview(data)[fill.filled - before :]
    return None


def is_resident(stored: Object, offset: int, length: int) -> bool:
    """Whether a range of a stored body is verified and readable without blocking."""
    try:
        stored.load(offset, length, may_wait=False)
    except BlockingIOError, ObjectCorrupt:
        return False
    return True


def _abort(begun: Future[Fill]) -> None:
    if not begun.cancelled() and begun.exception() is None:
        begun.result().abort()
