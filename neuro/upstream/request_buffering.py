"""Request buffering: receive an upload before the origin is contacted.

A slow client would otherwise occupy an origin connection, and often an application worker, for as
long as it sends. This corresponds to nginx's `proxy_request_buffering`. Small bodies stay in
memory, and others go to an unlinked temporary file under the quotas of
zig/src/shared/spill_space.zig.

Buffering is best effort. If it reaches a limit, or the disk fails or hangs, the origin gets what
has been buffered and then the rest as it arrives.
"""

from __future__ import annotations

import asyncio
import errno
import os
import tempfile
from concurrent.futures import ThreadPoolExecutor
from typing import IO, TYPE_CHECKING, Final

from neuro.engine.abi_constants import Control, SpillResource
from neuro.errors import IncompleteBody
from neuro.upstream.client_networks import networks_of

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.engine.settings import ListenSettings
    from neuro.native import Engine
    from neuro.upstream.request import UpstreamRequest

MEMORY_BYTES_MAX: Final = 128 << 10
"""Buffered bytes at which they are written to disk. Nearly every form and API call is smaller."""

BLOCK_BYTES: Final = 1 << 20
"""The unit of the disk quota. Mirrors `block_bytes` in spill_space.zig."""

PAUSE_S_MAX = 1.0
"""A client that pauses for longer may be waiting for the response before it sends more."""

WRITE_S_MAX = 2.0
"""A write that takes longer ends buffering, because the file system may be frozen."""

_HALF_DUPLEX_TYPES: Final = frozenset(
    (b"multipart/form-data", b"application/x-www-form-urlencoded", b"application/json")
)
"""Media types of bodies that clients send completely before they read the response."""

# A single writer closes a file after its writes. Reads continue on a frozen file system.
_WRITER: Final = ThreadPoolExecutor(1, thread_name_prefix="upload-writer")
_READERS: Final = ThreadPoolExecutor(2, thread_name_prefix="upload-reader")


def quota_key_of(address: str) -> bytes:
    """Return the key under which a client address is charged for disk space."""
    return networks_of(address)[0][0].encode() if address else b""


class RequestBuffering:
    """The request buffering of one node."""

    def __init__(self, engine: Engine, settings: ListenSettings) -> None:
        self._engine = engine
        self._settings = settings
        self.error_count = 0

    async def buffer(self, request: UpstreamRequest) -> None:
        """Receive the request's body as far as the settings allow, and replace it with a replay.

        The file is deleted when it has been replayed, or at the latest when the calling task ends.

        Raises:
            NeuroCacheError: The client disconnected.
        """
        body, mode = request.body, self._settings.request_buffering
        if body is None or mode == "off" or (request.expects_continue and mode == "auto"):
            return
        request.expects_continue = False
        is_stream = mode == "auto" and request.body_length is None
        is_half_duplex = mode == "always" or (not is_stream and _has_half_duplex_type(request))
        file = _SpillFile(self._engine, self._settings, quota_key_of(request.client))
        tail = bytearray()
        while True:
            pending = await _start_read(body, None if is_half_duplex else PAUSE_S_MAX)
            if not pending.done() or (data := pending.result()) is None or is_stream:
                break
            if len(tail) >= MEMORY_BYTES_MAX:
                if not await self._try_append(file, bytes(tail)):
                    break
                tail.clear()
            tail += data
        request.body = _replay(file, tail, pending, body)

    async def _try_append(self, file: _SpillFile, data: bytes) -> bool:
        if not file.try_reserve(len(data)):
            return False
        try:
            await file.append(data)
        except OSError:
            self.error_count += 1
            return False
        return True


def _has_half_duplex_type(request: UpstreamRequest) -> bool:
    return any(
        name.lower() == b"content-type"
        and value.partition(b";")[0].strip().lower() in _HALF_DUPLEX_TYPES
        for name, value in request.fields
    )


async def _start_read(
    body: AsyncIterator[bytes], timeout_s: float | None
) -> asyncio.Future[bytes | None]:
    """Start to read the next piece, None at the end, and wait up to `timeout_s` for it."""

    async def read() -> bytes | None:
        return await anext(body, None)

    pending = asyncio.ensure_future(read())
    # An error is raised by the replay, which may never run.
    pending.add_done_callback(lambda done: done.cancelled() or done.exception())
    try:
        await asyncio.wait((pending,), timeout=timeout_s)
    except asyncio.CancelledError:
        pending.cancel()
        raise
    return pending


async def _replay(
    file: _SpillFile,
    tail: bytearray,
    pending: asyncio.Future[bytes | None],
    rest: AsyncIterator[bytes],
) -> AsyncIterator[bytes]:
    for offset in range(0, file.size_bytes, MEMORY_BYTES_MAX):
        yield await file.read(offset, min(MEMORY_BYTES_MAX, file.size_bytes - offset))
    file.close()
    if tail:
        yield bytes(tail)
        tail.clear()
    if (data := await pending) is not None:
        yield data
        async for data in rest:
            yield data


class _SpillFile:
    """A temporary file that is created by the first write, and its share of the quotas."""

    def __init__(self, engine: Engine, settings: ListenSettings, client: bytes) -> None:
        self._engine = engine
        self._settings = settings
        self._client = client
        self._reserved: list[SpillResource] = []  # The file, then its blocks.
        self._file: IO[bytes] | None = None
        self.size_bytes = 0

    def try_reserve(self, count: int) -> bool:
        """Reserve space for `count` more bytes, and return whether the limits allow it."""
        end = self.size_bytes + count
        if end > self._settings.spill_body_bytes_max:
            return False
        while (len(self._reserved) - 1) * BLOCK_BYTES < end:
            resource = SpillResource.BLOCK if self._reserved else SpillResource.FILE
            if self._engine.control(Control.RESERVE_SPILL, self._client, resource) != 1:
                return False
            if not self._reserved and (task := asyncio.current_task()) is not None:
                task.add_done_callback(lambda _: self.close())
            self._reserved.append(resource)
        return True

    async def append(self, data: bytes) -> None:
        """Write reserved bytes. After an OSError, earlier bytes can still be read."""
        async with asyncio.timeout(WRITE_S_MAX):
            await asyncio.wrap_future(_WRITER.submit(self._write, data))
        self.size_bytes += len(data)

    async def read(self, offset: int, count: int) -> bytes:
        """Return exactly `count` bytes, or raise IncompleteBody."""
        data = await asyncio.wrap_future(_READERS.submit(self._read, offset, count))
        # After `close`, the descriptor may have been that of another file.
        if len(data) != count or not self._reserved:
            raise IncompleteBody("cannot read the buffered request body")
        return data

    def close(self) -> None:
        """Delete the file, and then release its quota. Idempotent."""
        reserved, self._reserved = self._reserved, []

        def release(_: object) -> None:
            for resource in reserved:
                self._engine.control(Control.RELEASE_SPILL, self._client, resource)

        if reserved:
            asyncio.wrap_future(_WRITER.submit(self._close)).add_done_callback(release)

    # These run on worker threads.

    def _write(self, data: bytes) -> None:
        settings = self._settings
        if self._file is None:
            self._file = tempfile.TemporaryFile(buffering=0, dir=settings.spill_directory)  # noqa: SIM115
        status = os.fstatvfs(self._file.fileno())
        is_full = status.f_bavail * status.f_frsize < settings.spill_free_bytes_min
        if is_full or self._file.write(data) != len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _read(self, offset: int, count: int) -> bytes:
        try:
            return b"" if self._file is None else os.pread(self._file.fileno(), count, offset)
        except (OSError, ValueError):
            return b""

    def _close(self) -> None:
        if self._file is not None:
            self._file.close()
