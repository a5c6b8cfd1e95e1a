"""Streaming operations of the KV API: watches and snapshot downloads.

An idle watch costs one waiting task and buffers nothing. When woken, it reads the changes from the
state machine's revision history.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from neuro.kvstore.client_protocol.errors import Compacted
from neuro.kvstore.server.extensions import Message
from neuro.kvstore.server.handlers import describe_record, parse_flag, parse_key, parse_number
from neuro.kvstore.state_machine.limits import RECORD_OVERHEAD_BYTES

if TYPE_CHECKING:
    from neuro.kvstore.replica.interfaces import Replica
    from neuro.kvstore.server.extensions import StreamHandler
    from neuro.kvstore.state_machine import Change, CommandResult, KvStateMachine, Watch, WatchBatch

EVENT_CHANGE_COUNT: Final = 256
"""Approximate number of changes per watch event."""
EVENT_BYTES_MAX: Final = 2 << 20
"""Key and value bytes per event, unless a single change is larger. A byte takes up to 6 in JSON,
and a frame is limited to 16 MiB.
"""
PROGRESS_S: Final = 5.0
"""Seconds between progress events on an idle watch. They prove liveness and give a resume point."""
_END: Final = b""


class Streams:
    """Handlers for the KV operations that respond with a stream of events."""

    def __init__(self, replica: Replica[CommandResult], machine: KvStateMachine) -> None:
        self._replica = replica
        self._machine = machine
        self._changed: asyncio.Event | None = None
        """Event shared by all waiting watches, created on demand."""
        self._unsubscribe: Callable[[], None] | None = None
        self.handlers: dict[str, StreamHandler] = {
            "watch": self._watch,
            "snapshot_save": self._save_snapshot,
        }
        """The function that starts each streaming operation and returns its events."""

    def close(self) -> None:
        """Unsubscribe from the replica."""
        if self._unsubscribe is not None:
            self._unsubscribe()
            self._unsubscribe = None

    def on_applied(self, _index: int) -> None:
        """Wake all waiting watches; each then reads the revision history itself."""
        if self._changed is not None:
            self._changed.set()
            self._changed = None
        self.close()

    def _next_change(self) -> asyncio.Event:
        """Return an event set by the next change. Subscribes lazily to keep writes cheap."""
        if self._unsubscribe is None:
            self._unsubscribe = self._replica.subscribe(self)
        self._changed = self._changed or asyncio.Event()
        return self._changed

    def on_restored(self, index: int) -> None:
        """Wake all watches after a snapshot restore, which preserves revision numbers."""
        self.on_applied(index)

    def on_leadership(self, _term: int, _leader: int, _is_leader: bool) -> None:
        """Do nothing: watches read local state and do not depend on the leader."""

    async def _watch(self, message: Message) -> AsyncIterator[Message]:
        is_prefix = parse_flag(message, "prefix")
        key = parse_key(message, may_be_empty=is_prefix)
        with_previous = parse_flag(message, "previous")
        first = parse_number(message, "from_revision")
        if first == 0:
            # A watch "from now" must start after every write acknowledged by any member.
            await self._replica.read_barrier()
            first = self._machine.revision + 1
        watch = self._machine.watch(key, is_prefix=is_prefix, next_revision=first)
        self._check(watch)
        yield {"ok": True, "event": "start", "next_revision": first}
        loop = asyncio.get_running_loop()
        sent_s = loop.time()
        while True:
            changed = self._next_change()
            batch = watch.read_batch(EVENT_CHANGE_COUNT)
            if batch is None:
                self._check(watch)
                continue
            if batch.changes:
                for event in make_events(batch, with_previous=with_previous):
                    yield event
                sent_s = loop.time()
            if batch.has_more:
                await asyncio.sleep(0)
            elif not await _wait(changed, sent_s + PROGRESS_S - loop.time()):
                yield {"event": "progress", "revision": batch.revision}
                sent_s = loop.time()

    def _check(self, watch: Watch) -> None:
        compacted = watch.find_compacted()
        if compacted is not None:
            raise Compacted(
                f"revisions up to {compacted} have been compacted",
                details={"compacted": compacted},
                remote_code="compacted",
            )

    async def _save_snapshot(self, _message: Message) -> AsyncIterator[Message]:
        info = await self._replica.take_snapshot()
        chunks = self._replica.open_snapshot()
        yield {"ok": True, "event": "start", "index": info.index, "size_bytes": info.size_bytes}
        async for event in stream_chunks(chunks):
            yield event


async def stream_chunks(chunks: Iterator[bytes]) -> AsyncIterator[Message]:
    """Yield a `chunk` event for each piece of a file, which a thread produces, and then `end`."""
    loop = asyncio.get_running_loop()
    while data := await loop.run_in_executor(None, _read_chunk, chunks):
        yield {"event": "chunk", "data": data}
    yield {"event": "end"}


def _read_chunk(chunks: Iterator[bytes]) -> bytes:
    return next(chunks, _END)


async def _wait(changed: asyncio.Event, timeout_s: float) -> bool:
    try:
        async with asyncio.timeout(timeout_s):
            await changed.wait()
    except TimeoutError:
        return False
    return True


def make_events(batch: WatchBatch, *, with_previous: bool) -> Iterator[Message]:
    """Split a batch of key changes into watch events that each fit in one frame.

    An event's `revision` is the last revision whose changes have all been sent. `with_previous`
    includes each key's previous value.
    """
    changes: list[Message] = []
    size_bytes = 0
    for revision, change in batch.changes:
        _, record, previous = change
        added_bytes = RECORD_OVERHEAD_BYTES + len(change.key)
        added_bytes += len(record.value) if record is not None else 0
        added_bytes += len(previous.value) if with_previous and previous is not None else 0
        if changes and size_bytes + added_bytes > EVENT_BYTES_MAX:
            yield {"event": "changes", "revision": revision - 1, "changes": changes}
            changes, size_bytes = [], 0
        changes.append(describe_change(revision, change, with_previous=with_previous))
        size_bytes += added_bytes
    yield {"event": "changes", "revision": batch.revision, "changes": changes}


def describe_change(revision: int, change: Change, *, with_previous: bool) -> dict[str, Any]:
    """Format one key change for a watch event."""
    key, record, previous = change
    shown: dict[str, Any] = {"kind": "delete" if record is None else "put", "revision": revision}
    shown.update({"key": key} if record is None else describe_record(key, record))
    if with_previous:
        shown["previous"] = None if previous is None else describe_record(key, previous)
    return shown
