"""Serves the engine's requests to convert an image (zig/src/fetch/storing/image.zig).

A conversion continues after its client has stopped waiting. Recent results are kept for the next
miss. Their key includes a hash of the original, which that miss has just fetched, so they need
neither purging nor access control.
"""

from __future__ import annotations

import asyncio
import functools
import hashlib
from typing import TYPE_CHECKING, Final

from neuro.abi import calls, topics
from neuro.abi.records import ImageQuery, ImageResult, ImageResultConverted
from neuro.engine.cache.image_variant import parse_variant
from neuro.features.images.conversion_queue import (
    JOBS_MAX,
    QUEUE_TIMEOUT_S,
    ClientQueue,
    ConversionQueue,
)
from neuro.features.images.converter import IMAGE_BYTES_MAX, ImageConverter, Result
from neuro.features.images.worker import detect_format
from neuro.util.client_networks import identify_client
from neuro.util.service import Service, cancel_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.engine.queries import Queries, Query
    from neuro.features.images.status import ImageStats
    from neuro.native import Engine

RECENT_COUNT_MAX: Final = 1024
RECENT_BYTES_MAX: Final = IMAGE_BYTES_MAX
"""Any single result fits, or several hundred resized photos."""
_REPLIES: Final[dict[Result, ImageResult]] = {
    Result.NOT_SMALLER: ("not-smaller", None),
    Result.REJECTED: ("rejected", None),
    Result.BUSY: ("busy", None),
    Result.FAILED: ("failed", None),
    Result.PENDING: ("pending", None),
}
"""The engine's reply for each result that has no converted image."""


class RecentResults:
    """The results of the latest conversions. The oldest are dropped first."""

    def __init__(self) -> None:
        self._results: dict[bytes, bytes | Result] = {}
        self._size_bytes = 0

    def get(self, key: bytes) -> bytes | Result | None:
        """Return the result for a key, or None if there is none."""
        return self._results.get(key)

    def add(self, key: bytes, result: bytes | Result) -> None:
        """Store the result for a key that has none."""
        self._results[key] = result
        self._size_bytes += len(result)
        while self._size_bytes > RECENT_BYTES_MAX or len(self._results) > RECENT_COUNT_MAX:
            self.discard(next(iter(self._results)))

    def discard(self, key: bytes) -> None:
        """Remove the result for a key, if there is one."""
        self._size_bytes -= len(self._results.pop(key, b""))


class ImageQueries(Service):
    """The conversions of one engine, and their counters."""

    def __init__(self, engine: Engine, queries: Queries) -> None:
        self._engine = engine
        self._converter = ImageConverter()
        self._queue = ConversionQueue()
        self._tasks: set[asyncio.Task[None]] = set()
        self._jobs: dict[bytes, asyncio.Task[bytes | Result]] = {}
        self._recent = RecentResults()
        self._results = dict.fromkeys(Result, 0)
        self._saved_bytes = 0
        queries.register(topics.IMAGE, self._start)
        queries.register(topics.IMAGE_SKIPPED, self._record_skipped)

    def stats(self) -> ImageStats:
        """Return the values that `neuro.telemetry.metrics` exports."""
        return {
            "image_results": dict(self._results.items()),
            "image_saved_bytes": self._saved_bytes,
            "image_queue_bytes": calls.release_image_bytes(self._engine, 0) or 0,
            "image_worker_starts": self._converter.worker_starts,
        }

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self._converter:
            yield
            await cancel_tasks(*self._tasks, *self._jobs.values())

    def _start(self, query: Query[ImageQuery, ImageResult]) -> None:
        task = asyncio.create_task(self._respond(query))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _record_skipped(self, query: Query[ImageResult]) -> None:
        self._results[Result(query.payload[0])] += 1

    async def _respond(self, query: Query[ImageQuery, ImageResult]) -> None:
        accept, original = query.payload.variant, query.payload.original
        wait_s, timeout_s = query.payload.wait_ms / 1_000, query.payload.timeout_ms / 1_000
        site, capacity_bytes = b"%d" % query.payload.site, query.payload.queue_bytes_max
        queue = self._queue.select(site, identify_client(query.request.client_address).encode())
        # The query is left out, because clients can vary it freely.
        digest = hashlib.sha256(b"%b %b\n" % (accept, query.request.key.partition(b"?")[0]))
        del query.payload, query.request  # Both would keep the image in memory.
        await asyncio.to_thread(digest.update, original)
        key, original_bytes = digest.digest(), len(original)
        result = self._recent.get(key)
        if result is None and key not in self._jobs and len(self._jobs) < JOBS_MAX:
            self._jobs[key] = asyncio.create_task(
                self._convert(key, original, accept, queue, capacity_bytes, wait_s, timeout_s)
            )
        else:
            calls.release_image_bytes(self._engine, original_bytes)
        del original
        if job := self._jobs.get(key):
            await asyncio.wait([job], timeout=wait_s)
            result = job.result() if job.done() else Result.PENDING
        if result is Result.FAILED:
            self._recent.discard(key)  # The engine decides when to try again.
        self._reply(query, result or Result.BUSY, original_bytes)

    async def _convert(
        self,
        key: bytes,
        original: bytes,
        accept: bytes,
        queue: ClientQueue,
        capacity_bytes: int,
        wait_s: float,
        timeout_s: float,
    ) -> bytes | Result:
        convert = functools.partial(
            self._converter.convert, original, *parse_variant(accept), timeout_s
        )
        try:
            result = await queue.run(
                convert, len(original), capacity_bytes, max(wait_s, QUEUE_TIMEOUT_S)
            )
        finally:
            del self._jobs[key]
            calls.release_image_bytes(self._engine, len(original))
        if result is not Result.BUSY:
            self._recent.add(key, result)
        return result

    def _reply(
        self, query: Query[ImageQuery, ImageResult], result: bytes | Result, original_bytes: int
    ) -> None:
        if isinstance(result, bytes):
            self._results[Result.CONVERTED] += 1
            self._saved_bytes += original_bytes - len(result)
            query.reply(
                (
                    "converted",
                    ImageResultConverted(f"image/{detect_format(result)}".encode(), result),
                )
            )
        else:
            self._results[result] += 1
            query.reply(_REPLIES[result])
