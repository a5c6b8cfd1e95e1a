"""The node's side of a sandboxed worker that runs `neuro.util.worker_jobs`.

The process starts on first use, and again after any failure. Its replies are untrusted input.
"""

from __future__ import annotations

import asyncio
import math
import socket
import subprocess
from typing import Final

from neuro.util.sandbox import spawn_worker
from neuro.util.worker_jobs import JOB, REPLY

_MESSAGE_BYTES_MAX: Final = 200


class WorkerUnavailable(OSError):
    """The worker cannot start, regardless of the job."""


class WorkerProcess:
    """A worker that runs one job at a time. The caller must not overlap calls."""

    def __init__(
        self, command: str, module: str, result_bytes_max: int, jobs_max: float = math.inf
    ) -> None:
        """Describe the worker without starting it.

        Args:
            command: The argument that selects `module` in packaging/launcher.py.
            jobs_max: The number of jobs after which the process is replaced.
        """
        self.start_count = 0
        self._command, self._module = command, module
        self._result_bytes_max = result_bytes_max
        self._jobs_max = self._jobs_left = jobs_max
        self._process: subprocess.Popen[bytes] | None = None
        self._socket: socket.socket

    async def run(self, header: bytes, body: bytes, timeout_s: float) -> bytes | str:
        """Return the result of a job, or the message with which the worker has rejected it.

        Raises:
            WorkerUnavailable: The process could not start.
            OSError: The process exited, timed out or sent too much. It has been stopped.
        """
        try:
            async with asyncio.timeout(timeout_s):
                if self._process is None or self._process.poll() is not None or not self._jobs_left:
                    await self._start()
                self._jobs_left -= 1
                for part in (JOB.pack(len(header), len(body)) + header, body):
                    await asyncio.get_running_loop().sock_sendall(self._socket, part)
                return await self._read_reply()
        except OSError:
            await self.kill()
            raise

    async def kill(self) -> None:
        """End the process. No job may be in progress. Idempotent."""
        process, self._process = self._process, None
        if process is not None:
            self._socket.close()
            process.kill()
            await asyncio.to_thread(process.wait)

    async def _start(self) -> None:
        await self.kill()
        try:
            self._spawn()
            reply = await self._read_reply()
        except OSError as error:
            reply = str(error)
        if isinstance(reply, str):
            raise WorkerUnavailable(f"cannot start: {reply}")

    def _spawn(self) -> None:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            self._process = spawn_worker(self._command, self._module, theirs, theirs)
            self._socket = socket.socket(fileno=ours.detach())
        self._socket.setblocking(False)
        self._jobs_left = self._jobs_max
        self.start_count += 1

    async def _read_reply(self) -> bytes | str:
        is_ok, length = REPLY.unpack(await self._read(REPLY.size))
        if length > self._result_bytes_max:
            raise OSError(f"the result has {length} bytes, the limit is {self._result_bytes_max}")
        data = await self._read(length)
        return data if is_ok else " ".join(data[:_MESSAGE_BYTES_MAX].decode("latin-1").split())

    async def _read(self, length: int) -> bytes:
        rest = buffer = memoryview(bytearray(length))
        while rest:
            if not (count := await asyncio.get_running_loop().sock_recv_into(self._socket, rest)):
                raise OSError("the process exited")
            rest = rest[count:]
        return bytes(buffer)
