"""The ASGI application that maps requests to the files of one directory.

Starlette sends the files and their ranges. Its `StaticFiles` is not used, because it checks a path
and opens it later. Here, a path is resolved once, to an `O_PATH` descriptor, which does not open a
FIFO or a device. All checks and reads use that descriptor, so replacing a link cannot bypass them.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import hashlib
import os
import stat
import time
from collections import OrderedDict
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from anyio import to_thread
from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import FileResponse, PlainTextResponse, RedirectResponse, Response

from neuro.files.media_types import find_media_type
from neuro.util.served_directory import is_hidden

if TYPE_CHECKING:
    from starlette.types import Message, Receive, Scope, Send

TTL_S: Final = 5
HASHED_BYTES_MAX: Final = 32 << 20
"""Hashing a larger file would delay its first response by more than about 100 ms."""
_INDEX: Final = "index.html"
_CHUNK_BYTES: Final = 64 << 10
_SAMPLE_BYTES: Final = 256 << 10
_ETAGS_MAX: Final = 32_768
"""Number of remembered hashes, which need about 12 MiB."""
_TIMESTAMP_RESOLUTION_S: Final = 2
"""For this long after a write, another write may leave a file's timestamps unchanged."""
_NOT_FOUND: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.EACCES)
_HEADERS: Final = {
    # The explicit TTL also applies to requests with cookies, and precedes heuristic and default
    # TTLs. `must-revalidate` excludes stale windows and the staleness budget.
    "cache-control": f"max-age=0, s-maxage={TTL_S}, must-revalidate",
    "x-content-type-options": "nosniff",
}


def path_of(descriptor: int) -> Path:
    """Return the link through which an open file can be reopened, or its real path be read."""
    return Path(f"/proc/self/fd/{descriptor}")


class _File(NamedTuple):
    name: str
    link: Path
    status: os.stat_result


class DirectoryApp:
    """ASGI application for an open directory.

    Args:
        root: Descriptor of the directory.
        fallback: URL path of the file for missing pages; empty for none.
    """

    def __init__(self, root: int, fallback: str) -> None:
        self._root, self._fallback = root, fallback
        self._etags: OrderedDict[tuple[int, ...], str] = OrderedDict()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond to one HTTP request."""
        request = MutableHeaders(scope=scope)
        if not request.get("range", "").lower().startswith("bytes="):
            del request["range"]  # RFC 9110 section 14.2: ignore other units.
        with contextlib.ExitStack() as descriptors:
            found = self._select(scope, descriptors)
            if isinstance(found, _File):
                send = functools.partial(_send_if_unchanged, found, send)
                found = await self._make_response(found, request)
            await found(scope, receive, send)

    def _select(self, scope: Scope, descriptors: contextlib.ExitStack) -> _File | Response:
        if scope["method"] not in ("GET", "HEAD"):
            return PlainTextResponse("Method not allowed\n", 405, {"allow": "GET, HEAD"})
        segments = [unquote_to_bytes(each) for each in scope["raw_path"].split(b"/")]
        names = list(map(os.fsdecode, segments))
        if is_hidden(names) or any("/" in name or "\0" in name for name in names):
            return _not_found()
        path = "/".join(names)
        if file := self._open(path if names[-1] else path + _INDEX, descriptors):
            return file
        if names[-1] and self._open(f"{path}/{_INDEX}", descriptors):
            # A relative reference cannot name another host, and keeps a prefix that was rewritten.
            query = f"?{scope['query_string'].decode('latin-1')}" if scope["query_string"] else ""
            return RedirectResponse(f"./{quote(segments[-1])}/{query}", 301, _HEADERS)
        if self._fallback and find_media_type(path) is None and ".well-known" not in names:
            return self._open(self._fallback, descriptors) or _not_found()
        return _not_found()

    def _open(self, path: str, descriptors: contextlib.ExitStack) -> _File | None:
        """Return a regular file whose real path is in the directory and is not hidden, or None."""
        try:
            descriptor = os.open(f"./{path}", os.O_PATH, dir_fd=self._root)
        except OSError as error:
            if error.errno in _NOT_FOUND:
                return None
            raise
        descriptors.callback(os.close, descriptor)
        file = _File(path, path_of(descriptor), os.fstat(descriptor))
        real, root = file.link.readlink().parts, path_of(self._root).readlink().parts
        is_public = real[: len(root)] == root and not is_hidden(real[len(root) :])
        return file if is_public and stat.S_ISREG(file.status.st_mode) else None

    async def _make_response(self, file: _File, request: Headers) -> Response:
        try:
            etag = await self._get_etag(file)
        except PermissionError:
            return PlainTextResponse("The file is not readable\n", 403, _HEADERS)
        headers = {**_HEADERS, "etag": etag}
        if request.get("if-match", "*") != "*" and etag not in request["if-match"]:
            return Response(status_code=412)
        # If-Modified-Since is left to the cache: a date misses rollbacks and rapid changes.
        if (known := request.get("if-none-match", "")) == "*" or etag in known:
            return Response(status_code=304, headers=headers)
        media_type = find_media_type(file.name) or "application/octet-stream"
        response = FileResponse(file.link, 200, headers, media_type, stat_result=file.status)
        response.chunk_size = _CHUNK_BYTES
        return response

    async def _get_etag(self, file: _File) -> str:
        status = file.status
        key = (status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        is_settled = abs(time.time() - status.st_ctime) > _TIMESTAMP_RESOLUTION_S
        etag = self._etags.pop(key, "") or await to_thread.run_sync(_compute_etag, file)
        if is_settled:
            self._etags[key] = etag
            if len(self._etags) > _ETAGS_MAX:
                self._etags.popitem(last=False)
        return etag


def _not_found() -> Response:
    return PlainTextResponse("Not found\n", 404, _HEADERS)


def _compute_etag(file: _File) -> str:
    """Hash the content, so that nodes and releases agree. Sample it if the file is large."""
    size_bytes = file.status.st_size
    with file.link.open("rb") as stream:
        if size_bytes <= HASHED_BYTES_MAX:
            digest = hashlib.file_digest(stream, "sha256")
        else:
            digest = hashlib.sha256(b"%d %d " % (size_bytes, file.status.st_mtime_ns))
            for offset in (0, size_bytes - _SAMPLE_BYTES):
                stream.seek(offset)
                digest.update(stream.read(_SAMPLE_BYTES))
    return f'"{digest.hexdigest()[:32]}"'


async def _send_if_unchanged(file: _File, send: Send, message: Message) -> None:
    """Abort the response if the file is overwritten, so that no mix of versions is cached."""
    if message.get("body") and file.link.stat().st_mtime_ns != file.status.st_mtime_ns:
        raise OSError(f"`{file.name}` changed while it was being sent")
    await send(message)
