"""Identifies the version of a file, and ensures that a response has only bytes of that version.

A version consists of the bytes that the file had when it was opened. Appending to the file leaves
them intact. The modification time identifies nothing, because builds and copies set it freely.
"""

from __future__ import annotations

import asyncio
import codecs
import hashlib
import os
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from anyio import to_thread
from starlette.datastructures import Headers

from neuro.util.bounded_table import BoundedTable

if TYPE_CHECKING:
    from pathlib import Path

    from starlette.types import Message, Send

HASHED_BYTES_MAX: Final = 32 << 20
"""Hashing a larger file would delay its first response by more than about 100 ms."""
_BLOCK_BYTES: Final = 256 << 10
_VERSIONS_MAX: Final = 32_768
"""Number of remembered versions, which need about 14 MiB."""
_LARGE_VERSIONS_MAX: Final = 2_048
_TIMESTAMP_RESOLUTION_S: Final = 2
"""For this long after a write, another write may leave a file's timestamps unchanged."""
_APPEND_WAIT_S: Final = 0.5
"""An append changes a file's time before its size. The size has this long to follow."""


class File(NamedTuple):
    """An open file: its URL path, the link that reopens it, and its status when it was opened."""

    name: str
    link: Path
    status: os.stat_result

    @property
    def identity(self) -> tuple[int, ...]:
        """Values of which one changes with each write or replacement. They differ between hosts."""
        status = self.status
        return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns

    @property
    def is_large(self) -> bool:
        """Whether its version is derived from `identity` and its two ends, not from all bytes."""
        return self.status.st_size > HASHED_BYTES_MAX

    def is_settled(self) -> bool:
        """Whether the next write is certain to change `identity`."""
        return abs(time.time() - self.status.st_ctime) > _TIMESTAMP_RESOLUTION_S

    def has_reliable_date(self) -> bool:
        """Whether the modification time is that of the last write, and the next write changes it.

        A reproducible build gives all versions one date. No program can set the change time.
        """
        is_from_write = abs(self.status.st_ctime - self.status.st_mtime) <= _TIMESTAMP_RESOLUTION_S
        return is_from_write and self.is_settled()


class Version(NamedTuple):
    """What reading a file has revealed."""

    digest: str
    is_utf8: bool
    """Whether the first block is valid UTF-8."""


class Versions:
    """The versions of the most recently used files."""

    def __init__(self) -> None:
        self._known: BoundedTable[tuple[int, ...], Version] = BoundedTable(_VERSIONS_MAX)
        self._large: BoundedTable[str, os.stat_result] = BoundedTable(_LARGE_VERSIONS_MAX)

    async def get(self, file: File) -> Version:
        """Return the version of a file, or raise `OSError` if it cannot be read."""
        is_settled = file.is_settled()
        known = self._known.pop(file.identity, None)
        version = await to_thread.run_sync(_read, file) if known is None else known
        if is_settled:
            self._known[file.identity] = version
        if file.is_large:
            self._large[version.digest] = file.status
        return version

    async def resume(self, file: File, digest: str) -> File:
        """Return a large file with the status of an earlier version, if it still has those bytes.

        The cache fetches slices in several requests. Meanwhile, the file may grow or get a link.
        """
        old, new = self._large.get(digest), file.status
        if old is None or not os.path.samestat(old, new):
            return file
        is_linked = new.st_nlink != old.st_nlink and new.st_mtime_ns == old.st_mtime_ns
        if not (is_linked or new.st_size > old.st_size):
            return file
        earlier = file._replace(status=old)
        return earlier if (await to_thread.run_sync(_read, earlier)).digest == digest else file


class VersionSender:
    """An ASGI `send` that ends the body at its announced length.

    It raises `OSError` before the last byte if the file has been overwritten, so that no client or
    cache accepts a mix of versions.
    """

    def __init__(self, file: File, version: Version, send: Send) -> None:
        self._file, self._version, self._send = file, version, send
        self._left_bytes, self._is_complete = 0, False

    async def __call__(self, message: Message) -> None:
        """Send a part of the response, or drop it if the body is complete."""
        if self._is_complete:
            return
        if message["type"] == "http.response.start":
            self._left_bytes = int(Headers(raw=message["headers"]).get("content-length", 0))
        elif message["body"] or message.get("more_body"):
            body = message["body"][: self._left_bytes]
            self._left_bytes -= len(body)
            self._is_complete = self._left_bytes == 0
            if await self._is_overwritten():
                raise OSError(f"`{self._file.name}` changed while it was being sent")
            message = {**message, "body": body, "more_body": not self._is_complete}
        await self._send(message)

    async def _is_overwritten(self) -> bool:
        old, new = self._file.status, self._file.link.stat()
        if new.st_size < old.st_size:
            return True
        if self._file.is_large and new.st_size == old.st_size and new.st_mtime != old.st_mtime:
            await asyncio.sleep(_APPEND_WAIT_S)
            if self._file.link.stat().st_size <= old.st_size:
                return True
        if not self._is_complete or self._file._replace(status=new).identity == self._file.identity:
            return False
        return await to_thread.run_sync(_read, self._file) != self._version


def _read(file: File) -> Version:
    size_bytes = file.status.st_size
    digest = hashlib.sha256(repr(file.identity).encode() if file.is_large else b"")
    start = size_bytes - _BLOCK_BYTES if file.is_large else _BLOCK_BYTES
    with file.link.open("rb") as stream:
        digest.update(first := stream.read(min(size_bytes, _BLOCK_BYTES)))
        for offset in range(stream.seek(start), size_bytes, _BLOCK_BYTES):
            digest.update(stream.read(min(size_bytes - offset, _BLOCK_BYTES)))
    return Version(digest.hexdigest()[:32], _is_utf8(first, is_complete=len(first) == size_bytes))


def _is_utf8(data: bytes, *, is_complete: bool) -> bool:
    try:
        codecs.getincrementaldecoder("utf-8")().decode(data, is_complete)
    except UnicodeDecodeError:
        return False
    return True
