"""The node's side of the file servers: their sockets and their lifecycle.

The node owns each listening socket, so connections wait while a process is replaced. The socket has
an abstract address, which no origin URL can spell, and the server accepts only its parent process.
`neuro.edge.files.worker` describes the control protocol.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import secrets
import signal
import socket
import struct
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.util.deadlines import scale_deadline
from neuro.util.sandbox import spawn_worker
from neuro.util.served_directory import DIRECTORIES_MAX, ServedDirectory
from neuro.util.service import Service, cancel_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

_log = logging.getLogger("neuro.edge")

PROCESSES_MAX: Final = 3 * DIRECTORIES_MAX
"""Enough for two configurations, and for replaced processes that are finishing downloads."""
HUNG_S: Final = scale_deadline(10)
"""A process that does not respond on its control socket for this long is killed."""
_PING: Final = b"?"
_PING_INTERVAL_S: Final = 1
_START_TIMEOUT_S: Final = scale_deadline(30)
_RETRY_INTERVAL_S: Final = 1
_BACKLOG: Final = 4_096
_SUN_PATH_BYTES: Final = 108


class FileServers(Service):
    """The file servers of a node. Origins with the same directory settings share one."""

    def __init__(self) -> None:
        self._servers: dict[ServedDirectory, FileServer] = {}
        self._processes: set[asyncio.Task[None]] = set()

    def acquire(self, directory: ServedDirectory, on_down: Callable[[], None]) -> FileServer:
        """Return the server of a directory, and start it in the background if it is new.

        Args:
            on_down: Called when the address must not be used until the next `get_address`.
        """
        if directory not in self._servers:
            self._servers[directory] = FileServer(directory, self._processes)
        self._servers[directory].users.add(on_down)
        return self._servers[directory]

    def release(self, server: FileServer, on_down: Callable[[], None]) -> None:
        """Undo `acquire`. A server without users finishes its responses and exits. Idempotent."""
        if on_down in server.users:
            server.users.remove(on_down)
            on_down()
            if not server.users:
                self._servers.pop(server.directory).close()

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        for server in list(self._servers.values()):
            for user in list(server.users):
                self.release(server, user)
        await cancel_tasks(*self._processes)


class FileServer:
    """The socket of one directory, and the process that currently accepts its connections."""

    def __init__(self, directory: ServedDirectory, processes: set[asyncio.Task[None]]) -> None:
        self.directory = directory
        self.users: set[Callable[[], None]] = set()
        self._processes, self._loop = processes, asyncio.get_running_loop()
        self._name = b""
        self._listener: socket.socket | None = None
        self._control: asyncio.StreamWriter | None = None  # Set while a process is accepting.
        self._deadline: asyncio.Timeout | None = None  # For the reply of that process.
        self._starting: asyncio.Event | None = None
        self._error, self._retry_at_s = "", 0.0
        self._start()

    async def get_address(self) -> bytes:
        """Return the server's `sockaddr_un`, after starting a process if none is running.

        Raises:
            OSError: The directory is missing or not permitted, or the process cannot be confined.
        """
        if self.users and self._loop.time() >= self._retry_at_s:
            self._start()
        if self._starting is not None:
            await self._starting.wait()
        if self._listener is None:
            raise OSError(self._error or "the directory is no longer configured")
        return struct.pack("=H", socket.AF_UNIX) + self._name

    def close(self) -> None:
        """Close the socket, and let the process finish its responses."""
        for on_down in self.users:
            on_down()
        if self._listener is not None:
            self._loop.remove_reader(self._listener.fileno())
            self._listener.close()
            self._listener = None
        if self._control is not None and not self._control.is_closing():
            self._control.write_eof()
            self._expect_reply()

    def _start(self) -> None:
        if self._control is None and self._starting is None:
            if self._listener is not None:
                self._loop.remove_reader(self._listener.fileno())
            self._starting = asyncio.Event()
            task = self._loop.create_task(self._run(self._starting), name="file server")
            self._processes.add(task)
            task.add_done_callback(self._processes.discard)

    async def _run(self, started: asyncio.Event) -> None:
        """Run one process from its start to its exit."""
        async with contextlib.AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(_START_TIMEOUT_S):
                    reader, self._control = await self._spawn(stack)
            except (OSError, ValueError) as error:
                self._fail(str(error) or "the file server did not start in time")
                return
            finally:
                self._starting = None
                started.set()
            self._error = ""
            if not self.users:
                self.close()
            is_retiring = await self._supervise(reader)
            self._control = None
            self._on_connection(self._start)
            if is_retiring:
                await _read_byte(reader)

    async def _supervise(self, reader: asyncio.StreamReader) -> bool:
        """Wait until the process stops accepting. Return False if it has exited or hangs.

        Only a waiting connection causes a ping, so an idle server costs nothing.
        """
        fields = {"directory": self.directory.path}
        timer = self._loop.call_soon(self._on_connection, self._ping)
        try:
            async with asyncio.timeout(None) as self._deadline:
                while (reply := await _read_byte(reader)) == _PING:
                    self._deadline.reschedule(None)
                    timer.cancel()
                    timer = self._loop.call_later(_PING_INTERVAL_S, self._on_connection, self._ping)
        except TimeoutError:
            _log.warning("file server hung", extra=fields)
            return False
        finally:
            timer.cancel()
            self._deadline = None
        if not reply:
            _log.warning("file server exited", extra=fields)
        return bool(reply)

    def _on_connection(self, callback: Callable[[], None]) -> None:
        if self._listener is not None:
            self._loop.add_reader(self._listener.fileno(), callback)

    def _ping(self) -> None:
        if self._listener is not None:
            self._loop.remove_reader(self._listener.fileno())
            if self._control is not None and not self._control.is_closing():
                self._control.write(_PING)
                self._expect_reply()

    def _expect_reply(self) -> None:
        if self._deadline is not None and self._deadline.when() is None:
            self._deadline.reschedule(self._loop.time() + HUNG_S)

    async def _spawn(
        self, stack: contextlib.AsyncExitStack
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if len(self._processes) > PROCESSES_MAX:
            raise OSError(f"the limit of {PROCESSES_MAX} file server processes is reached")
        if self._error:  # Avoid the cost of a process that would fail again.
            await asyncio.to_thread(self._check_directory)
        listener = self._listener or self._listen()
        ours, theirs = socket.socketpair()
        with theirs:
            reader, writer = await asyncio.open_unix_connection(sock=ours)
            stack.callback(writer.close)
            process = spawn_worker("file-server", "neuro.edge.files.worker", theirs, listener)
        stack.push_async_callback(asyncio.to_thread, process.wait)
        stack.callback(process.kill)
        writer.write(json.dumps(self.directory).encode() + b"\n")
        if (reply := await reader.readline()) == b"\n":
            return reader, writer
        if reply:
            raise OSError(reply.decode(errors="replace").strip())
        if await asyncio.to_thread(process.wait) == -signal.SIGSYS:
            raise OSError("a system call filter killed the file server; allow `landlock_*` in it")
        raise OSError("the file server exited during its start")

    def _listen(self) -> socket.socket:
        # Another process could have taken the name of a closed socket, so it is never reused.
        self._name = f"\0neurocache-{secrets.token_hex(16)}".encode().ljust(_SUN_PATH_BYTES, b"\0")
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._listener.bind(self._name)
        self._listener.listen(_BACKLOG)
        return self._listener

    def _check_directory(self) -> None:
        Path(self.directory.path).stat()
        if error := self.directory.find_error():
            raise OSError(error)

    def _fail(self, reason: str) -> None:
        if reason != self._error and self.users:
            fields = {"directory": self.directory.path, "reason": reason}
            _log.error("cannot serve directory", extra=fields)
        self._error, self._retry_at_s = reason, self._loop.time() + _RETRY_INTERVAL_S
        self.close()


async def _read_byte(reader: asyncio.StreamReader) -> bytes:
    with contextlib.suppress(OSError):
        return await reader.read(1)
    return b""


async def probe_directory(directory: ServedDirectory) -> None:
    """Start and stop a server for a directory, or raise the `OSError` of `get_address`."""
    async with FileServers() as servers:
        await servers.acquire(directory, lambda: None).get_address()
