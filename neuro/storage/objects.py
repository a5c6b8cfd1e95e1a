"""The store: objects by key, with heads in and heads out.

Owns one slab. Never holds a pin longer than its caller does. Exists so that the layers above speak
of heads and bodies, not of offsets into field blocks.
"""

from __future__ import annotations

import asyncio
import functools
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from neuro.http.headers import Fields
from neuro.storage.async_io import Begin, Transfers
from neuro.storage.atomic_files import check_room
from neuro.storage.head import ObjectHead
from neuro.storage.restore_status import Attachment, claim_arena

if TYPE_CHECKING:
    from types import TracebackType
    from typing import Self

    from neuro.native import Fill, Object, Slab


class StoredObject:
    """A pinned object and its head. `release` (or leaving a `with`) gives the pin back."""

    __slots__ = ("_fields", "pinned")

    def __init__(self, pinned: Object) -> None:
        self.pinned = pinned
        self._fields: Fields | None = None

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
    def fields(self) -> Fields:
        """The stored field lines, parsed on first use.

        Raises:
            InvalidFieldError: they were not written by an ObjectHead, or are damaged.
        """
        if self._fields is None:
            self._fields = Fields.from_bytes(self.pinned.fields)
        return self._fields

    @property
    def head(self) -> ObjectHead:
        """The head as it would be stored again."""
        pinned = self.pinned
        return ObjectHead(
            status=pinned.status,
            fields=self.fields,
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
        """Bytes; None while a fill without a promise goes on."""
        return self.pinned.body_length

    def release(self) -> None:
        """Gives the pin back. Idempotent."""
        self.pinned.release()


class ObjectStore:
    """Objects by key in one slab, which it closes."""

    def __init__(self, slab: Slab, *, is_file: bool = False, is_claimed: bool = True) -> None:
        self.slab = slab
        self.transfers = Transfers()
        self._is_file = is_file
        self.is_claimed = is_claimed  # False: objects of another identity were dropped

    @classmethod
    def open(
        cls,
        arena_bytes: int,
        *,
        path: str | None = None,
        memory_bytes: int = 0,
        object_bytes_max: int = 0,
        scrub_bytes_per_s: int = 0,
        identity: bytes | None = None,
    ) -> Self:
        """A store over the arena file at `path`, or over memory of its own.

        So many bytes of a file as `memory_bytes` says may be in memory; 0: all.
        Objects of an earlier process appear while the store is used already; see `attachment`.
        `identity` says whose responses these are: a file of another identity is emptied.

        Raises:
            InvalidArgument: fewer than 8 pages, or more than 256 GiB.
            SlabBusy: another process holds the file at `path`.
            OSError: the file cannot be made or is too large for its disk.
            MemoryError: no memory for the arena or its tables.
        """
        from neuro.native import Slab  # noqa: PLC0415  (the layer above may run without a slab)

        key = (secrets.randbits(64), secrets.randbits(64))
        if path is not None:
            check_room(Path(path), arena_bytes)
        is_claimed = path is None or identity is None or claim_arena(Path(path), identity)
        slab = Slab(
            arena_bytes,
            path=path,
            memory_bytes=memory_bytes,
            object_bytes_max=object_bytes_max,
            hash_key=key,
            scrub_bytes_per_s=scrub_bytes_per_s,
        )
        return cls(slab, is_file=path is not None, is_claimed=is_claimed)

    @property
    def arena_bytes(self) -> int:
        """Size of the slab."""
        return cast("int", self.slab.stats()["arena_bytes"])

    def set_eviction(self, policy: str, goal_percent: int) -> None:
        """Another eviction policy from here on; what is stored stays.

        Raises:
            InvalidArgument: no such policy, or a goal outside 0 to 100.
        """
        self.slab.set_policy({"policy": policy, "goal_permille": 10 * goal_percent})

    def find(self, key: bytes, *, touch: bool = True) -> StoredObject | None:
        """The live object of a key, pinned; `touch` counts it as an access."""
        pinned = self.slab.acquire(key, touch)
        return None if pinned is None else StoredObject(pinned)

    def find_key(self, handle: int) -> bytes | None:
        """The key of an object by its handle; None when it is gone."""
        pinned = self.slab.pin(handle)
        if pinned is None:
            return None
        try:
            return pinned.key
        finally:
            pinned.release()

    def begin(self, key: bytes, head: ObjectHead, body_length: int | None) -> Fill:
        """Starts to store an object; None as length: as it comes. It may wait: see `make_room`.

        Raises:
            InvalidFieldError, InvalidArgument: the head may not go to the wire (ObjectHead.render).
            ObjectTooLarge: the body, the fields or the meta exceed their bounds.
            SlabFull: nothing could be evicted.
        """
        return self._prepare(key, head, body_length)(may_wait=True)

    async def make_room(self, key: bytes, head: ObjectHead, body_length: int | None) -> Fill:
        """As `begin`, for the event loop; `transfers` takes the body."""
        return await self.transfers.begin(self._prepare(key, head, body_length))

    def _prepare(self, key: bytes, head: ObjectHead, body_length: int | None) -> Begin:
        rendered = head.render()
        return functools.partial(
            self.slab.begin_fill,
            key,
            status=head.status,
            fields=rendered.fields,
            fields_304=rendered.fields_304,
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
        """Removes a key; bytes in flight are finished. False when there was none.

        Not even a machine crash brings it back once `make_durable` has returned.
        """
        return self.slab.delete(key)

    async def make_durable(self) -> None:
        """Returns when removals and confirmed replacements so far are on the disk.

        Calls at the same time share one write. To be awaited before a removal is acknowledged.

        Raises:
            OSError: the disk refused; the removal must not be acknowledged.
        """
        if self._is_file:
            await asyncio.to_thread(self.slab.flush)

    def attachment(self) -> Attachment:
        """What was found at the start, and how far the scan is."""
        return Attachment.from_mapping(self.slab.attachment())

    def scan(self) -> Iterator[StoredObject]:
        """Every live object, each released when the next is taken."""
        cursor = 0
        while True:
            pinned, cursor = self.slab.scan(cursor)
            if pinned is None:
                return
            with StoredObject(pinned) as stored:
                yield stored

    def stats(self) -> dict[str, Any]:
        """Return the current slab counters. They are not read as one atomic snapshot."""
        return self.slab.stats()

    def close(self) -> None:
        """Closes the slab. Idempotent.

        Raises:
            SlabBusy: an object is pinned, a fill open, or an engine runs.
        """
        self.transfers.close()
        self.slab.close()
