"""The file server: a sandboxed process that serves one directory to its parent over HTTP.

Standard output is the listening socket. Standard input is a control socket: the server reads a
`ServedDirectory` as a line of JSON, and replies with an error message or, if ready, an empty line.
It then echoes each byte, to show that it does not hang.

Landlock ties the process to one inode. If a deployment puts another directory at the path, the
server retires: it stops accepting, writes another line, finishes its responses and exits. Each
connection carries one request, so new requests wait in the backlog for the next server. The end of
standard input also retires it.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import socket
import struct
import sys
from pathlib import Path
from typing import Final

import anyio
import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from neuro.edge.files.responses import DirectoryApp, path_of
from neuro.util.sandbox import enter_file_sandbox
from neuro.util.served_directory import ServedDirectory

_CONTROL, _LISTENER = 0, 1
_CREDENTIALS: Final = struct.Struct("iII")  # `struct ucred`: process, user and group.
_DRAIN_POLL_S: Final = 0.2
_THREADS_MAX: Final = 4
"""Threads that read files. Their stacks count toward the sandbox's memory limit."""


class _Server:
    def __init__(self, directory: ServedDirectory) -> None:
        self._path, self._parent = Path(directory.path), os.getppid()
        self.root = os.open(self._path, os.O_PATH | os.O_DIRECTORY)
        if error := directory.find_error(path_of(self.root).readlink()):
            raise OSError(error)
        self._listener = socket.socket(fileno=_LISTENER)
        self._config = uvicorn.Config(
            DirectoryApp(self.root, directory.fallback),
            http=HttpToolsProtocol,
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,
        )
        self._config.load()
        self._state = ServerState()
        self._state.default_headers = [(b"connection", b"close")]
        self._opening: set[asyncio.Task[object]] = set()
        self._retired = asyncio.Event()

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        loop.add_reader(_LISTENER, self._accept)
        loop.add_reader(_CONTROL, self._read_control)
        _report("")
        await self._retired.wait()
        loop.remove_reader(_LISTENER)
        loop.remove_reader(_CONTROL)
        self._listener.close()
        _report("")
        while self._opening or self._state.connections:
            await asyncio.sleep(_DRAIN_POLL_S)

    def _read_control(self) -> None:
        if ping := os.read(_CONTROL, 1):
            os.write(_CONTROL, ping)
        else:
            self._retired.set()

    def _is_current(self) -> bool:
        with contextlib.suppress(OSError):
            return os.path.samestat(self._path.stat(), os.fstat(self.root))
        return False

    def _accept(self) -> None:
        if not self._is_current():
            self._retired.set()
            return
        try:
            connection, _ = self._listener.accept()
        except BlockingIOError:
            return
        peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        if _CREDENTIALS.unpack(peer)[0] != self._parent:
            connection.close()
            return
        task = asyncio.create_task(
            asyncio.get_running_loop().connect_accepted_socket(
                lambda: HttpToolsProtocol(self._config, self._state, {}), connection
            )
        )
        self._opening.add(task)
        task.add_done_callback(self._opening.discard)


def _report(text: str) -> None:
    os.write(_CONTROL, os.fsencode(text) + b"\n")


async def _import_lazy_modules() -> None:
    """Make AnyIO import what Starlette will use, because the sandbox prevents imports."""
    _ = anyio.open_file, anyio.CancelScope, anyio.to_thread
    async with anyio.create_task_group():
        pass


async def _serve(directory: ServedDirectory) -> None:
    await _import_lazy_modules()
    anyio.to_thread.current_default_thread_limiter().total_tokens = _THREADS_MAX
    try:
        server = _Server(directory)
        enter_file_sandbox(server.root)
        os.stat(f"{directory.path}/.")  # noqa: PTH116 (tests access without root's capabilities)
    except OSError as error:
        _report(str(error))
    else:
        await server.run()


def main() -> int:
    """Serve until the server is retired, and return the exit code."""
    # Terminals and systemd signal all processes, but a stopping node still needs its files.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    directory = ServedDirectory(*json.loads(sys.stdin.buffer.readline()))
    asyncio.run(_serve(directory))
    return 0


if __name__ == "__main__":
    sys.exit(main())
