"""The node's side of the image worker: its queue and its lifecycle.

The worker starts on first use, and again after any failure. Its replies are untrusted input.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import socket
import subprocess
from typing import Final

from neuro.images import worker
from neuro.util.sandbox import spawn_worker

_log = logging.getLogger("neuro.edge")

IMAGE_BYTES_MAX: Final = 32 << 20
JOBS_PER_WORKER: Final = 200
"""The worker is replaced after this many images, because its heap fragments."""
_MESSAGE_BYTES_MAX: Final = 200


class Result(enum.StrEnum):
    """The outcome of a conversion. Unless it is `CONVERTED`, the original is served."""

    CONVERTED = "converted"
    NOT_SMALLER = "not-smaller"
    REJECTED = "rejected"
    BUSY = "busy"
    FAILED = "failed"
    PENDING = "pending"


class ImageConverter:
    """The queue of a node's image worker."""

    def __init__(self) -> None:
        self.worker_starts = 0
        self._lock = asyncio.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._socket: socket.socket
        self._jobs_left = 0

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

    async def stop(self) -> None:
        """End the worker. No conversion may be in progress. Idempotent."""
        await self._stop_worker()

    async def _run(self, data: bytes, name: str, width: int, timeout_s: float) -> bytes | Result:
        try:
            async with asyncio.timeout(timeout_s):
                if self._process is None or self._process.poll() is not None or not self._jobs_left:
                    await self._start_worker()
                self._jobs_left -= 1
                for part in (worker.JOB.pack(name.encode(), width, len(data)), data):
                    await asyncio.get_running_loop().sock_sendall(self._socket, part)
                reply = await self._read_reply()
            if isinstance(reply, bytes) and worker.detect_format(reply) not in (name, "png"):
                raise OSError(f"the result is not a {name} image")
        except OSError as error:
            _log.warning("image worker failed", extra={"reason": str(error) or "timeout"})
            await self._stop_worker()
            return Result.FAILED
        if isinstance(reply, str):
            _log.debug("image rejected", extra={"reason": reply})
            return Result.REJECTED
        return reply if len(reply) < len(data) else Result.NOT_SMALLER

    async def _start_worker(self) -> None:
        await self._stop_worker()
        self._process, self._socket = _spawn_worker()
        self._jobs_left = JOBS_PER_WORKER
        self.worker_starts += 1
        if isinstance(reply := await self._read_reply(), str):
            raise OSError(f"cannot start: {reply}")

    async def _stop_worker(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            self._socket.close()
            process.kill()
            await asyncio.to_thread(process.wait)

    async def _read_reply(self) -> bytes | str:
        """Return an image, or the worker's error message."""
        is_image, length = worker.REPLY.unpack(await self._read(worker.REPLY.size))
        if length > IMAGE_BYTES_MAX:
            raise OSError(f"the result has {length} bytes, the limit is {IMAGE_BYTES_MAX}")
        data = await self._read(length)
        return data if is_image else " ".join(data[:_MESSAGE_BYTES_MAX].decode("latin-1").split())

    async def _read(self, length: int) -> bytes:
        rest = buffer = memoryview(bytearray(length))
        while rest:
            if not (count := await asyncio.get_running_loop().sock_recv_into(self._socket, rest)):
                raise OSError("the process exited")
            rest = rest[count:]
        return bytes(buffer)


def _spawn_worker() -> tuple[subprocess.Popen[bytes], socket.socket]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        process = spawn_worker("image-worker", worker.__name__, theirs, theirs)
        connection = socket.socket(fileno=ours.detach())
    connection.setblocking(False)
    return process, connection
