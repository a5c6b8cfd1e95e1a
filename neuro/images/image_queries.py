"""Serves the engine's requests to convert an image (zig/src/fetch/storing/image.zig)."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from neuro.engine.abi_constants import Control, encode
from neuro.images.converter import ImageConverter, Result
from neuro.images.worker import detect_format

if TYPE_CHECKING:
    from neuro.engine.queries import Queries, Query
    from neuro.native import Engine
    from neuro.telemetry.schemas.counters import ImageStats

RESULT_HEADER: Final = b"NeuroCache-Image"


def parse_variant(accept: bytes) -> tuple[str | None, int]:
    """Return format and width from the engine's normal form of Accept. None and 0 keep them."""
    name, _, width = accept.decode("ascii").removeprefix("image/").partition(";width=")
    return None if name == "*" else name, int(width)


class ImageQueries:
    """The conversions of one engine, and their counters."""

    def __init__(self, engine: Engine, queries: Queries) -> None:
        self._engine = engine
        self._converter = ImageConverter()
        self._tasks: set[asyncio.Task[None]] = set()
        self._results = dict.fromkeys(Result, 0)
        self._saved_bytes = 0
        queries.register("image", self._start)
        queries.register("image-skipped", self._record_skipped)

    def stats(self) -> ImageStats:
        """Return the values that `neuro.telemetry.metrics` exports."""
        return {
            "image_results": dict(self._results.items()),
            "image_saved_bytes": self._saved_bytes,
            "image_queue_bytes": max(0, self._engine.control(Control.RELEASE_IMAGE_BYTES)),
            "image_worker_starts": self._converter.worker_starts,
        }

    async def stop(self) -> None:
        """Cancel all conversions and end the worker. Call this after the engine's last message."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._converter.stop()

    def _start(self, query: Query) -> None:
        task = asyncio.create_task(self._convert(query))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _record_skipped(self, query: Query) -> None:
        self._results[Result(query.payload.decode("ascii"))] += 1

    async def _convert(self, query: Query) -> None:
        accept, timeout_ms, original = query.payload.split(b" ", 2)
        del query.payload, query.request  # Each has another copy of the image.
        try:
            variant, timeout_s = parse_variant(accept), int(timeout_ms) / 1_000
            result = await self._converter.convert(original, *variant, timeout_s)
        finally:
            self._engine.control(Control.RELEASE_IMAGE_BYTES, number=len(original))
        if isinstance(result, bytes):
            self._results[Result.CONVERTED] += 1
            self._saved_bytes += len(original) - len(result)
            query.reply(encode((Result.CONVERTED, f"image/{detect_format(result)}", result)))
        else:
            self._results[result] += 1
            query.reply(encode(result))
