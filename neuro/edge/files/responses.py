"""The ASGI application that maps requests to the files of one directory.

Starlette sends the files and their ranges. Its `StaticFiles` is not used, because it checks a path
and opens it later. Here, a path is resolved once, to an `O_PATH` descriptor, which does not open a
FIFO or a device. All checks and reads use that descriptor, so replacing a link cannot bypass them.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import stat
from email.utils import formatdate, parsedate
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote_to_bytes

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import FileResponse, PlainTextResponse, RedirectResponse, Response

from neuro.edge.files.media_types import get_media_type
from neuro.edge.files.versions import File, Version, Versions, VersionSender
from neuro.util.served_directory import is_hidden

if TYPE_CHECKING:
    from collections.abc import Mapping

    from starlette.types import Receive, Scope, Send

TTL_S: Final = 5
_INDEX: Final = "index.html"
_TAG_PREFIX: Final = "nc-file-"
_CHUNK_BYTES: Final = 64 << 10
_FILE_NAME: Final = re.compile(
    r"\.(7z|apk|avif|css|csv|deb|dmg|docx?|epub|exe|gif|t?gz|html?|ico|iso|jpe?g|m?js|json|mp[34]"
    r"|msi|pdf|png|pptx|rpm|rss|svg|tar|txt|webm|webp|xlsx?|xml|xz|zip)$",
    re.IGNORECASE,
)
"""Files that crawlers and people request like a page. The table of media types cannot identify
them, because it also lists `.com`, `.org` and many other endings of names.
"""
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


class DirectoryApp:
    """ASGI application for an open directory.

    Args:
        root: Descriptor of the directory.
        fallback: URL path of the file for missing pages; empty for none.
    """

    def __init__(self, root: int, fallback: str) -> None:
        self._root, self._fallback = root, fallback
        self._versions = Versions()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond to one HTTP request."""
        request = MutableHeaders(scope=scope)
        if not request.get("range", "").lower().startswith("bytes="):
            del request["range"]  # RFC 9110 section 14.2: ignore other units.
        with contextlib.ExitStack() as descriptors:
            found = self._select(scope, descriptors)
            headers, is_fallback = dict(_HEADERS), found is None
            if found is None:
                found = self._select_fallback(scope, headers, descriptors)
            if isinstance(found, File):
                try:
                    wanted = request.get("if-range", "").strip('"').removeprefix(_TAG_PREFIX)
                    found = await self._versions.resume(found, wanted)
                    # The date must have been reliable before the file is read.
                    has_date = found.has_reliable_date()
                    version = await self._versions.get(found)
                except PermissionError:
                    found = PlainTextResponse("The file is not readable\n", 403, headers)
                else:
                    send = VersionSender(found, version, send)
                    headers["etag"] = _format_etag(version, is_fallback=is_fallback)
                    if has_date:
                        headers["last-modified"] = formatdate(found.status.st_mtime, usegmt=True)
                    found = _make_response(found, version, request, headers)
            await found(scope, receive, send)

    def _select(self, scope: Scope, descriptors: contextlib.ExitStack) -> File | Response | None:
        """Return what to send, or None if the fallback may replace the missing file."""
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
        is_file = ".well-known" in names or _FILE_NAME.search(path)
        return None if self._fallback and not is_file else _not_found()

    def _select_fallback(
        self, scope: Scope, headers: dict[str, str], descriptors: contextlib.ExitStack
    ) -> File | Response:
        """Return the fallback or a 404, and add to `headers` what that choice depends on."""
        # Only the request tells a page such as `/users/jane.doe` from a file of an unknown type.
        if "." in scope["path"].rpartition("/")[2]:
            headers["vary"] = "Accept"
            if "text/html" not in Headers(scope=scope).get("accept", ""):
                return _not_found(headers)
        return self._open(self._fallback, descriptors) or _not_found(headers)

    def _open(self, path: str, descriptors: contextlib.ExitStack) -> File | None:
        """Return a regular file whose real path is in the directory and is not hidden, or None."""
        try:
            descriptor = os.open(f"./{path}", os.O_PATH, dir_fd=self._root)
        except OSError as error:
            if error.errno in _NOT_FOUND:
                return None
            raise
        descriptors.callback(os.close, descriptor)
        file = File(path, path_of(descriptor), os.fstat(descriptor))
        real, root = file.link.readlink().parts, path_of(self._root).readlink().parts
        is_public = real[: len(root)] == root and not is_hidden(real[len(root) :])
        return file if is_public and stat.S_ISREG(file.status.st_mode) else None


def _not_found(headers: Mapping[str, str] = _HEADERS) -> Response:
    return PlainTextResponse("Not found\n", 404, headers)


def _format_etag(version: Version, *, is_fallback: bool) -> str:
    """Return a tag whose prefix the cache recognizes (zig/src/http/caching/directory_tags.zig)."""
    return f'"{_TAG_PREFIX}{"fallback-" if is_fallback else ""}{version.digest}"'


def _make_response(
    file: File, version: Version, request: MutableHeaders, headers: dict[str, str]
) -> Response:
    if request.get("if-match", "*") != "*" and headers["etag"] not in request["if-match"]:
        return Response(status_code=412)
    if _may_be_modified(request, headers.get("last-modified")):
        return Response(status_code=412)
    # The cache evaluates If-Modified-Since, and always revalidates with the tag.
    if (known := request.get("if-none-match", "")) == "*" or headers["etag"] in known:
        return Response(status_code=304, headers=headers)
    media_type = get_media_type(file.name)
    has_charset = media_type.startswith("text/") and version.is_utf8
    headers["content-type"] = f"{media_type}; charset=utf-8" if has_charset else media_type
    response = FileResponse(file.link, 200, headers, media_type, stat_result=file.status)
    response.chunk_size = _CHUNK_BYTES
    if "last-modified" not in headers:
        del response.headers["last-modified"]  # Starlette has added it.
    if request.get("if-range") not in (None, headers["etag"], headers.get("last-modified")):
        del request["range"]
    del request["if-range"]
    return response


def _may_be_modified(request: Headers, date: str | None) -> bool:
    """Whether If-Unmodified-Since fails. The dates must be equal, because of rollbacks."""
    since = parsedate(request.get("if-unmodified-since"))
    if since is None or "if-match" in request:  # RFC 9110 section 13.1.4.
        return False
    return since != parsedate(date)
