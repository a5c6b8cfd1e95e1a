"""The node's side of the image worker, whose replies are untrusted input."""

from __future__ import annotations

import asyncio
import enum
import logging
from collections.abc import AsyncIterator
from typing import Final

from neuro.features.images import worker
from neuro.util.service import Service
from neuro.util.worker_process import WorkerProcess

_log = logging.getLogger("neuro.edge")

IMAGE_BYTES_MAX: Final = 32 << 20
JOBS_PER_WORKER: Final = 200
"""The worker is replaced after this many images, because its heap fragments."""


class Result(enum.StrEnum):
    """The outcome of a conversion. Unless it is `CONVERTED`, the original is served."""

    CONVERTED = "converted"
    NOT_SMALLER = "not-smaller"
    REJECTED = "rejected"
    BUSY = "busy"
    FAILED = "failed"
    PENDING = "pending"


class ImageConverter(Service):
    """The queue of a node's image worker."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._worker = WorkerProcess(
            "image-worker", worker.__name__, IMAGE_BYTES_MAX, JOBS_PER_WORKER
        )

    @property
    def worker_starts(self) -> int:
        """The number of processes that were started."""
        return self._worker.start_count

    async def convert(
        self, data: bytes, output_format: str | None, width: int, timeout_s: float
    ) -> bytes | Result:
        """Return a smaller version of an image, or the reason why there is none.

        Args:
            output_format: None keeps the format. So does a PNG with unusual colors.
            width: The maximum width in pixels; 0 keeps the size.
            timeout_s: Starts when the worker is free.
        """
        input_format = worker.detect_format(data) or ""
        if input_format not in worker.INPUT_FORMATS:
            return Result.REJECTED
        async with self._lock:
            return await self._run(data, output_format or input_format, width, timeout_s)

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        await self._worker.kill()

    async def _run(self, data: bytes, name: str, width: int, timeout_s: float) -> bytes | Result:
        try:
            reply = await self._worker.run(
                worker.HEADER.pack(name.encode(), width), data, timeout_s
            )
            if isinstance(reply, bytes) and worker.detect_format(reply) not in (name, "png"):
                raise OSError(f"the result is not a {name} image")
        except OSError as error:
            _log.warning("image worker failed", extra={"reason": str(error) or "timeout"})
            await self._worker.kill()
            return Result.FAILED
        if isinstance(reply, str):
            _log.debug("image rejected", extra={"reason": reply})
            return Result.REJECTED
        return reply if len(reply) < len(data) else Result.NOT_SMALLER
