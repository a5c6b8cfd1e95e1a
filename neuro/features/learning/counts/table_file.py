"""Saves the predictor's counts of which URLs follow each other, so that they survive a restart.

The file has a format tag, a CRC-32 and one MessagePack array per URL. It contains no sessions, no
client IDs, and no URL that only one client has requested. Request times are rounded to 10 minutes.
The table is read and written in small steps, so that the event loop stays responsive. A save holds
only one step in memory, because the process would not return the memory of a complete copy to the
system.
"""

from __future__ import annotations

import asyncio
import io
import logging
import zlib
from collections import defaultdict
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final

import msgpack

from neuro.config.data_files import COUNTS
from neuro.util.atomic_files import replacing_file
from neuro.util.service import Service
from neuro.util.stored_format import set_aside
from neuro.util.tasks import finish_in_thread, run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Iterator
    from pathlib import Path

    from neuro.features.learning.sessions.object_reader import ObjectReader
    from neuro.native import Url, UrlTable

_log = logging.getLogger("neuro.learning")

FILE_NAME: Final = "counts"
URLS_MAX: Final = 65_536
"""The number of URLs whose click counts are saved to disk. If the predictor knows more, only the
most visited ones are saved.
"""
SAVE_S_MIN: Final = 2.0
SAVE_S_MAX: Final = 600.0
SAVED_BYTES_PER_S: Final = 2_000
"""The average disk write rate for saving the predictor's click counts. For example, a file of 200
kB is saved every 100 s, so a crash loses at most the counts of that time.
"""
URLS_AT_ONCE: Final = 128
_TAG: Final = f"{COUNTS.tag}\n".encode()
_TIME_STEP_S: Final = 600
_NUMBER_MAX: Final = 1e15
_ITEMS_MAX: Final = 128


class TableFile(Service):
    """Loads and saves the predictor's counts of which URLs follow each other. Without a directory,
    it does nothing.
    """

    def __init__(self, directory: Path | None, urls: UrlTable, reader: ObjectReader) -> None:
        self.is_loaded = directory is None
        self.is_unsaved = False
        self.wait_s = SAVE_S_MIN
        """How long to wait before the click counts are saved again. It grows with the size of the
        file.
        """
        self._file = directory / FILE_NAME if directory else None
        self._urls = urls
        self._reader = reader
        self._lock = asyncio.Lock()

    async def load(self) -> None:
        """Load the predictor's click counts from disk, unless that has been done. An unusable file
        is set aside.
        """
        async with self._lock:
            if self._file is None or self.is_loaded:
                return
            body = await asyncio.to_thread(COUNTS.load, self._file, _decode_body)
            try:
                await self._restore(body or b"")
            except ValueError as error:
                self.is_unsaved = True
                set_aside(self._file, str(error))
            self.is_loaded = True

    async def save(self) -> bool:
        """Write the predictor's click counts to disk if they have changed. Returns False after a
        failure, which is logged.
        """
        async with self._lock:
            if self._file is None or not self.is_loaded or not self.is_unsaved:
                return True
            self.is_unsaved = False  # A change during the write sets it again.
            size_bytes = None
            try:
                size_bytes = await self._write(self._file)
            except OSError as error:
                _log.warning("counts not saved", extra={"reason": str(error)})
            finally:
                if size_bytes is None:  # The write has failed or was canceled.
                    self.is_unsaved = True
                    self.wait_s = SAVE_S_MAX
                else:
                    self.wait_s = min(SAVE_S_MAX, max(SAVE_S_MIN, size_bytes / SAVED_BYTES_PER_S))
            return size_bytes is not None

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        await self.save()
        self._file = None  # It may now belong to the node's next process.

    async def erase(self, prefixes: tuple[bytes, ...]) -> int:
        """Remove the URLs with these prefixes from the predictor's click counts, in memory and on
        disk, and return their number.

        Raises:
            OSError: The file can be neither replaced nor deleted.
        """
        found = [url for url in self._urls.list_urls() if url.key and url.key.startswith(prefixes)]
        for url in found:
            self._urls.remove(url)
        if found:
            self.is_unsaved = True
        is_saved = await self.save()
        if self._file is not None:
            # Files that were set aside may also have these URLs.
            for file in self._file.parent.glob(FILE_NAME + "*"):
                if file != self._file or not is_saved:
                    file.unlink()
        return len(found)

    async def _write(self, file: Path) -> int:
        """Write the predictor's click counts to `file`, and return their size in bytes.

        A thread writes the file. It has the event loop encode each batch of URLs, because only the
        event loop may read the counts.
        """
        urls = self._urls.list_shared()
        if len(urls) > URLS_MAX:
            urls = await _select_most_visited(urls)
        if not urls and not await asyncio.to_thread(file.exists):
            return 0
        loop = asyncio.get_running_loop()

        def encode_parts() -> Iterator[bytes]:
            for start in range(0, len(urls), URLS_AT_ONCE):
                step = self._encode(urls[start : start + URLS_AT_ONCE])
                yield asyncio.run_coroutine_threadsafe(step, loop).result()

        return await finish_in_thread(partial(_write_body, file, encode_parts()))

    async def _encode(self, urls: list[Url]) -> bytes:
        packer = msgpack.Packer()
        return b"".join(packer.pack(self._make_row(url)) for url in urls)

    def _make_row(self, url: Url) -> tuple[object, ...]:
        url_id, exact_numbers, relations = self._urls.export_url(url)
        visits, requested_s, *other_numbers = exact_numbers
        rounded_s = requested_s // _TIME_STEP_S * _TIME_STEP_S
        numbers = [visits, rounded_s, *other_numbers]
        ttl_s = max(0.0, url.ttl_s)
        return url.key, url.is_document, url.size_bytes, ttl_s, url_id, numbers, relations

    async def _restore(self, body: bytes) -> None:
        """Fill the predictor's URL table from the content of the saved file.

        The rows are read twice, first for the URLs and then for the click counts, because counts
        refer to URLs in later rows.
        """
        by_saved_id: dict[int, Url] = {}
        for restore in (self._restore_url, self._restore_counts):
            rows = msgpack.Unpacker(
                io.BytesIO(body), max_array_len=_ITEMS_MAX, max_buffer_size=COUNTS.bytes_max
            )
            try:
                await run_in_slices(restore(row, by_saved_id) for row in rows)
            except (TypeError, LookupError, OverflowError, msgpack.UnpackException) as error:
                raise ValueError("malformed row") from error

    def _restore_url(self, row: Any, by_saved_id: dict[int, Url]) -> None:
        key, is_document, size_bytes, ttl_s, url_id, numbers, _ = row
        if type(key) is not bytes or not all(0 <= each < _NUMBER_MAX for each in (ttl_s, *numbers)):
            raise ValueError("malformed row")
        url = self._reader.add(key, is_document=bool(is_document))
        if not url.key:
            self.is_unsaved = True  # `patterns.exclude` has changed.
        elif not url.is_shared:
            url.size_bytes = size_bytes
            url.ttl_s = ttl_s
            self._urls.restore_url(url, numbers)
            by_saved_id[url_id] = url

    def _restore_counts(self, row: Any, by_saved_id: dict[int, Url]) -> None:
        *_, url_id, _, relations = row
        if url_id in by_saved_id:
            self._urls.restore_counts(by_saved_id[url_id], relations, by_saved_id)


async def _select_most_visited(urls: list[Url]) -> list[Url]:
    """Return the `URLS_MAX` most visited URLs. They are grouped by visits in small steps, because
    one sort of a large table would block the event loop.
    """
    by_visits = defaultdict[int, list["Url"]](list)

    def group() -> Iterator[None]:
        for url in urls:
            by_visits[url.visits].append(url)
            yield

    await run_in_slices(group())
    groups = (by_visits[visits] for visits in sorted(by_visits, reverse=True))
    return list(islice(chain.from_iterable(groups), URLS_MAX))


def _make_header(checksum: int) -> bytes:
    return _TAG + checksum.to_bytes(4)


def _decode_body(content: bytes) -> bytes:
    header_bytes = len(_make_header(0))
    body = content[header_bytes:]
    if content[:header_bytes] != _make_header(zlib.crc32(body)):
        raise ValueError("wrong format tag or checksum")
    return body


def _write_body(file: Path, parts: Iterable[bytes]) -> int:
    file.parent.mkdir(exist_ok=True)
    checksum = 0
    size_bytes = 0
    with replacing_file(file) as stream:
        stream.write(_make_header(checksum))
        for part in parts:
            checksum = zlib.crc32(part, checksum)
            size_bytes += stream.write(part)
        stream.seek(0)
        stream.write(_make_header(checksum))
    return size_bytes
