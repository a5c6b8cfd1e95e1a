"""Object store: a wrapper around one slab that stores and finds cached objects by key.

It lets higher layers work with heads and bodies instead of offsets into header blocks. It never
keeps an object pinned longer than the caller does.
"""

from __future__ import annotations

import asyncio
import errno
import functools
import secrets
import time
from pathlib import Path
from typing import TYPE_CHECKING

from neuro.engine.http.headers import Headers
from neuro.engine.storage.async_slab_io import Begin, Transfers
from neuro.engine.storage.object_head import ObjectHead
from neuro.engine.storage.restore_status import RestoreStatus
from neuro.errors import SlabBusy
from neuro.util.atomic_files import check_free_space

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import TracebackType
    from typing import Self

    from neuro.native import Fill, Object, Slab
    from neuro.telemetry.schemas.counters import SlabStats

DETACH_WAIT_S = 10.0
_DETACH_POLL_S = 0.002


class StoredObject:
    """A cached object that is pinned against eviction until `release` or the end of `with`."""

    __slots__ = ("_headers", "pinned")

    def __init__(self, pinned: Object) -> None:
        self.pinned = pinned
        self._headers: Headers | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.release()

    @property
    def key(self) -> bytes:
        """The full cache key."""
        return self.pinned.key

    @property
    def headers(self) -> Headers:
        """The stored response headers, parsed on first use.

        Raises:
            InvalidHeaderError: They are corrupt or were not written by `ObjectHead`.
        """
        if self._headers is None:
            self._headers = Headers.from_bytes(self.pinned.headers)
        return self._headers

    @property
    def head(self) -> ObjectHead:
        """The object's status, headers and freshness metadata, in a form that can be stored."""
        pinned = self.pinned
        return ObjectHead(
            status=pinned.status,
            headers=self.headers,
            born=pinned.born,
            expires=pinned.expires,
            stale_while_revalidate_s=pinned.stale_while_revalidate_s,
            stale_if_error_s=pinned.stale_if_error_s,
            last_modified=pinned.last_modified,
            flags=pinned.flags,
            meta=pinned.meta,
        )

    @property
    def body_length(self) -> int | None:
        """Body size in bytes, or None while a body of unknown length is being filled."""
        return self.pinned.body_length

    def release(self) -> None:
        """Unpin the object, so that it can be evicted. Idempotent."""
        self.pinned.release()


class ObjectStore:
    """Key-based store of cached objects that owns and closes one slab."""

    def __init__(self, slab: Slab, *, is_file: bool = False) -> None:
        self.slab = slab
        self.transfers = Transfers()
        self._is_file = is_file
        self._next_flush: asyncio.Task[None] | None = None
        self.is_detached = False

    @classmethod
    def open(
        cls,
        arena_bytes: int,
        *,
        path: str | None = None,
        memory_bytes: int = 0,
        object_bytes_max: int = 0,
        scrub_bytes_per_s: int = 0,
    ) -> Self:
        """Open an object store on the arena file at `path`, or in memory if there is none.

        Objects of an earlier process are restored in the background; see `restore_status`. On a
        read-only file system, the store is empty and rejects all fills. A file of another size is
        resized, which blocks while uploads are moved.

        Args:
            memory_bytes: How much of the file may be resident in memory; 0 for all of it.

        Raises:
            InvalidArgument: The arena has fewer than 8 slab pages or more than 32 TiB.
            SlabFull: The file cannot shrink, because its uploads would not fit.
            SlabBusy: Another process is using the file.
            OSError: The file cannot be created or does not fit on its disk. With EPROTO, it has
                another format, and with EUCLEAN, it is damaged. It is then unchanged.
            MemoryError: There is no memory for the arena or its tables.
        """
        from neuro.native import Slab  # noqa: PLC0415  (the layer above may run without a slab)

        key = (secrets.randbits(64), secrets.randbits(64))
        try:
            if path is not None:
                check_free_space(Path(path), arena_bytes)
        except OSError as error:
            if error.errno != errno.EROFS:
                raise
        slab = Slab(
            arena_bytes,
            path=path,
            memory_bytes=memory_bytes,
            object_bytes_max=object_bytes_max,
            hash_key=key,
            scrub_bytes_per_s=scrub_bytes_per_s,
        )
        return cls(slab, is_file=path is not None)

    @property
    def arena_bytes(self) -> int:
        """Total size of the cache's arena in bytes."""
        return self.slab.stats()["arena_bytes"]

    def find(self, key: bytes, *, touch: bool = True) -> StoredObject | None:
        """Return the pinned object for a key, or None. `touch` counts an access for eviction."""
        pinned = self.slab.acquire(key, touch)
        return None if pinned is None else StoredObject(pinned)

    def find_key(self, handle: int) -> bytes | None:
        """Return the cache key for an object handle, or None if the object is gone."""
        pinned = self.slab.pin(handle)
        if pinned is None:
            return None
        try:
            return pinned.key
        finally:
            pinned.release()

    def begin(self, key: bytes, head: ObjectHead, body_length: int | None) -> Fill:
        """Start storing an object, and return the fill that takes its body. May block.

        `body_length` is None if unknown. On the event loop, use `begin_async`.

        Raises:
            InvalidHeaderError, InvalidArgument: The head is invalid (see `ObjectHead.render`).
            ObjectTooLarge: The body, headers or metadata exceed their limits.
            SlabFull: Nothing could be evicted.
        """
        return self._prepare(key, head, body_length)(may_wait=True)

    async def begin_async(self, key: bytes, head: ObjectHead, body_length: int | None) -> Fill:
        """Start storing an object without blocking the event loop; otherwise like `begin`."""
        return await self.transfers.begin(self._prepare(key, head, body_length))

    def _prepare(self, key: bytes, head: ObjectHead, body_length: int | None) -> Begin:
        rendered = head.render()
        return functools.partial(
            self.slab.begin_fill,
            key,
            status=head.status,
            headers=rendered.headers,
            headers_304=rendered.headers_304,
            meta=head.meta,
            body_length=body_length,
            etag_offset=rendered.etag_offset,
            etag_length=rendered.etag_length,
            last_modified=head.last_modified,
            born=head.born,
            expires=head.expires,
            stale_while_revalidate_s=head.stale_while_revalidate_s,
            stale_if_error_s=head.stale_if_error_s,
            flags=head.flags,
        )

    def delete(self, key: bytes) -> bool:
        """Remove an object, and return whether it existed. Responses in progress still finish.

        The removal survives a host crash once `make_durable` has returned.
        """
        return self.slab.delete(key)

    async def make_durable(self) -> None:
        """Flush earlier removals and confirmed replacements to disk.

        Await this before acknowledging a removal. Concurrent calls share one write, and those of
        one event loop iteration also share the switch to a worker thread.

        Raises:
            OSError: The write failed, and the removal must not be acknowledged.
        """
        if not self._is_file:
            return
        if self._next_flush is None:
            self._next_flush = asyncio.create_task(self._flush())
        await asyncio.shield(self._next_flush)

    async def _flush(self) -> None:
        self._next_flush = None  # A flush that has begun may miss later changes.
        await asyncio.to_thread(self.slab.flush)

    def restore_status(self) -> RestoreStatus:
        """Return the progress and results of restoring objects from the previous process."""
        return RestoreStatus(**self.slab.recovery())

    def scan(self) -> Iterator[StoredObject]:
        """Iterate over all live objects. Each is unpinned when the next is requested."""
        cursor = 0
        while True:
            pinned, cursor = self.slab.scan(cursor)
            if pinned is None:
                return
            with StoredObject(pinned) as stored:
                yield stored

    def stats(self) -> SlabStats:
        """Return the current slab counters. They are not read as one atomic snapshot."""
        return self.slab.stats()

    def detach(self, bytes_max: int) -> dict[str, int]:
        """Release the cache file to another process; see `Slab.detach`. The engine must be paused.

        This blocks the event loop on purpose, so that the worker threads run out of work.

        Raises:
            SlabBusy: A worker thread is still waiting for the disk after `DETACH_WAIT_S`.
            MemoryError: There is no memory for the copies.
        """
        if self._next_flush is not None:  # It would run too late to reach the file.
            try:
                self.slab.flush()
            except OSError:
                self._next_flush.cancel()  # Its callers must not acknowledge their changes.
                self._next_flush = None
        deadline_s = time.monotonic() + DETACH_WAIT_S
        while True:
            try:
                report = self.slab.detach(bytes_max)
            except SlabBusy:
                if time.monotonic() > deadline_s:
                    raise
                time.sleep(_DETACH_POLL_S)
            else:
                self.is_detached = True
                return report

    def close(self) -> None:
        """Close the slab and its I/O threads. Idempotent.

        Raises:
            SlabBusy: An object is pinned, a fill is open, or an engine is running.
        """
        self.transfers.close()
        self.slab.close()
