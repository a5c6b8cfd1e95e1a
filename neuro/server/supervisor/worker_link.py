"""A worker's connection to its supervisor."""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import mmap
import os
import signal
import sys
import threading
from collections import defaultdict
from typing import TYPE_CHECKING

from neuro import native
from neuro.config.file_snapshot import config_files
from neuro.errors import RestartFailed
from neuro.server.supervisor.channel import Cause, Channel, Kind, Message, close_all
from neuro.util.linux_process import memfd_create

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.telemetry.schemas.status import SupervisorState


class WorkerLink:
    """The worker's end of its channel. The constructor waits until the supervisor starts it.

    Attributes:
        fds: The inherited descriptors by kind of message.
        changes: What the previous worker has reported during this restart; set at the takeover.
        must_release: Set when a new worker, `successor_pid`, is waiting for the data directory.
    """

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.fds: defaultdict[str, list[int]] = defaultdict(list)
        while (message := channel.wait_for_supervisor()).kind != Kind.START:
            self.fds[message.kind] += message.fds
        channel.exit_with_supervisor()
        _report_crashes_to(message.fds[0])
        self.cause = Cause(message.fields["cause"])
        self.state: SupervisorState = message.fields["state"]
        self.changes: dict[str, str] = {}
        self.must_release = asyncio.Event()
        self.successor_pid = 0
        self._may_take_over = asyncio.Event()
        self._restart: asyncio.Future[str] | None = None  # The reason of a failure, or empty.
        self._restart_rejection = "the node is still starting"

    def take_config_snapshot(self) -> bytes | None:
        """Return the files that the previous worker used, if it had the same template."""
        if not (fds := self.fds[Kind.CONFIG_SNAPSHOT]):
            return None
        with mmap.mmap(fds[0], 0, access=mmap.ACCESS_READ) as content:
            close_all(fds)
            return content.read()

    async def wait_for_takeover(self) -> None:
        """Report that only the data directory is missing, and wait until it is free."""
        asyncio.get_running_loop().add_reader(self.channel.socket.fileno(), self._receive)
        self.channel.send(Kind.PREPARED)
        await self._may_take_over.wait()

    def report_serving(self, *, edge: Sequence[int], admin: Sequence[int]) -> None:
        """Report a successful start, and pass on what the next worker needs."""
        # Threads that share a socket have a descriptor each. Pass every socket only once.
        self.channel.send(Kind.EDGE_SOCKETS, [*{os.fstat(fd).st_ino: fd for fd in edge}.values()])
        self.channel.send(Kind.ADMIN_SOCKETS, admin)
        self._send_config_snapshot(Kind.SERVING)
        config_files.watch(lambda: self._send_config_snapshot(Kind.CONFIG_SNAPSHOT))
        self._restart_rejection = ""

    def report_change(self, name: str, value: str) -> None:
        """Report a change for the next worker, in case a restart is in progress."""
        self.channel.send(Kind.CHANGED, name=name, value=value)

    def report_stopping(self) -> None:
        """Report that this worker exits on purpose, so that it is not replaced."""
        self.channel.send(Kind.STOPPING)
        self._restart_rejection = "the node is shutting down"
        self._end_restart(self._restart_rejection)

    async def restart(self, by: str) -> int:
        """Request a restart, and return the ID of the new worker once it has loaded.

        Raises:
            RestartFailed: This worker continues.
        """
        if self._restart_rejection:
            raise RestartFailed(self._restart_rejection)
        self.channel.send(Kind.RESTART, by=by)
        if self._restart is None and not self.must_release.is_set():
            self._restart = asyncio.get_running_loop().create_future()
        if self._restart is not None and (reason := await asyncio.shield(self._restart)):
            raise RestartFailed(reason)
        return self.successor_pid

    def _end_restart(self, reason: str) -> None:
        if self._restart is not None:
            self._restart.set_result(reason)
            self._restart = None

    def _send_config_snapshot(self, kind: Kind) -> None:
        fds: list[int] = []
        try:
            fds.append(memfd_create("config-snapshot"))
            with open(fds[0], "wb", closefd=False) as file:
                file.write(config_files.dump())
        except OSError:
            close_all(fds)  # The next worker reads the files on disk, not an outdated snapshot.
        self.channel.send(kind, fds)
        close_all(fds)

    def _receive(self) -> None:
        with contextlib.suppress(EOFError):  # The kernel is about to kill this process.
            if (message := self.channel.receive()) is not None:
                self._handle(message)

    def _handle(self, message: Message) -> None:
        match message.kind:
            case Kind.TAKE_OVER:
                self.changes = message.fields.get("changes", {})
                self._may_take_over.set()
            case Kind.STATE:
                self.state = message.fields["state"]
            case Kind.RESTART_FAILED:
                reason = message.get("reason", "")
                self._end_restart(f"the restart failed, and the node continues as before: {reason}")
            case Kind.RELEASE:
                self.successor_pid = message.get("pid", 0)
                self._end_restart("")
                self.must_release.set()


def _report_crashes_to(fd: int) -> None:
    """Write the native stack and then the Python stack of a crashing thread to `fd`."""

    def prepare_thread(*_: object) -> None:
        sys.setprofile(None)
        native.enable_crash_reports(fd)

    # faulthandler must pass a signal on to the default action, not to the template's handler.
    for number in (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGABRT):
        signal.signal(number, signal.SIG_DFL)
    faulthandler.enable(fd, all_threads=False)
    native.enable_crash_reports(fd)
    # A stack overflow needs a signal stack, and Python has no other hook for a new thread.
    threading.setprofile(prepare_thread)
