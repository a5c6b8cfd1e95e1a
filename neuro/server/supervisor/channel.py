"""Messages between the supervisor and one child: JSON objects and descriptors on a socket pair.

An upgrade does not replace the supervisor, so the two ends can have different versions. Kinds and
fields may be added, but must not change. A receiver ignores those that it does not know.
"""

from __future__ import annotations

import contextlib
import enum
import json
import os
import select
import signal
import socket
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeVar

from neuro.util.linux_process import Prctl, prctl

if TYPE_CHECKING:
    from collections.abc import Sequence

CHANNEL_VARIABLE: Final = "NEUROCACHE_SUPERVISOR"
"""For a template that is started from disk: `DESCRIPTOR:USER`, with the original `node.user`."""
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
SIGNALS: Final = (*STOP_SIGNALS, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
"""The signals that control a node. Each process blocks them until it has handlers."""
HEARTBEAT_S: Final = 0.5
REASON_CHARS_MAX: Final = 2_000
_MESSAGE_BYTES_MAX: Final = 1 << 17
"""Enough for a reason and a crash report in which JSON escapes every character."""
_FD_COUNT_MAX: Final = 253  # The kernel's SCM_MAX_FD.
_T = TypeVar("_T", int, str, bool)


class Kind(enum.StrEnum):
    """The kinds of message. The comments name their fields and descriptors."""

    # To a template, and from it.
    FORK = "fork"  # The worker's end of its channel.
    FORKED = "forked"  # pid
    # To a worker.
    START = "start"  # cause, state; the file for a crash report
    TAKE_OVER = "take_over"  # changes. The data directory is free.
    RELEASE = "release"  # pid of the successor
    STATE = "state"  # state
    RESTART_FAILED = "restart_failed"  # reason
    # From a worker.
    PREPARED = "prepared"  # It needs only the data directory.
    RESIZING = "resizing"  # It is working on the cache file. Repeated while it makes progress.
    SERVING = "serving"  # The first configuration snapshot.
    HEARTBEAT = "heartbeat"  # stalled_thread
    RELOADING = "reloading"
    RELOADED = "reloaded"  # is_applied
    CHANGED = "changed"  # name, value. See `neuro.server.handover_changes`.
    RESTART = "restart"  # by
    RELEASED = "released"  # It no longer accepts connections or uses the data directory.
    STOPPING = "stopping"  # The whole node is to stop.
    CLOSING = "closing"  # It is syncing its files, and may miss heartbeats.
    FAILED = "failed"  # reason. A template also sends this.
    # Descriptors that the supervisor keeps for the next worker, without reading them.
    EDGE_SOCKETS = "edge_sockets"
    ADMIN_SOCKETS = "admin_sockets"
    ACTIVATED_SOCKETS = "activated_sockets"
    CONFIG_SNAPSHOT = "config_snapshot"


class Cause(enum.StrEnum):
    """Why a worker is started."""

    FIRST = "first"
    RESTART = "restart"
    RECOVERY = "recovery"


@dataclass(frozen=True, slots=True)
class Message:
    """A received message. The receiver owns `fds`."""

    fields: dict[str, Any]
    fds: list[int] = field(default_factory=list)

    @property
    def kind(self) -> str:
        """A `Kind`, unless the sender is newer or the message is malformed."""
        return self.get("kind", "")

    def get(self, name: str, default: _T) -> _T:
        """Return a field, or `default` if it is missing or has another type."""
        value = self.fields.get(name)
        return value if isinstance(value, type(default)) else default


class Channel:
    """One end of the connection between the supervisor and a child."""

    def __init__(self, fd: int) -> None:
        self.socket = socket.socket(fileno=fd)
        self.socket.set_inheritable(False)
        self.socket.setblocking(False)

    @classmethod
    def open_pair(cls) -> tuple[Channel, Channel]:
        """Create both ends."""
        one, other = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        return cls(one.detach()), cls(other.detach())

    def send(self, kind: Kind, fds: Sequence[int] = (), **fields: object) -> None:
        """Send without blocking. The message is lost if the receiver has exited or is frozen."""
        data = json.dumps({"kind": kind, **fields}).encode()
        with contextlib.suppress(OSError):
            for first in range(0, len(fds) or 1, _FD_COUNT_MAX):
                socket.send_fds(self.socket, [data], fds[first : first + _FD_COUNT_MAX])

    def receive(self) -> Message | None:
        """Return the next message, or None if none is queued.

        Raises:
            EOFError: The other end is closed.
        """
        try:
            data, fds, _, _ = socket.recv_fds(self.socket, _MESSAGE_BYTES_MAX, _FD_COUNT_MAX)
        except BlockingIOError:
            return None
        except ConnectionResetError:  # Reported once, before the messages that are still queued.
            return Message({})
        for fd in fds:
            os.set_inheritable(fd, False)
        if not data and not fds:
            raise EOFError
        try:
            fields = json.loads(data)
        except ValueError, RecursionError:
            fields = None
        return Message(fields if isinstance(fields, dict) else {}, fds)

    def wait_for_supervisor(self) -> Message:
        """Block until the next message. Exit if the supervisor has closed the channel."""
        try:
            while (message := self.receive()) is None:
                self._poll(select.POLLIN, None)
        except EOFError:
            os._exit(1)
        return message

    def exit_with_supervisor(self) -> None:
        """Have the kernel kill this child when its parent exits. A change of user undoes this."""
        prctl(Prctl.SET_PDEATHSIG, signal.SIGKILL)
        if self._poll(select.POLLHUP, 0):
            os._exit(1)

    def _poll(self, events: int, timeout_ms: int | None) -> bool:
        poller = select.poll()
        poller.register(self.socket, events)
        return bool(poller.poll(timeout_ms))


def close_all(fds: list[int]) -> None:
    """Close the descriptors, and empty the list."""
    while fds:
        os.close(fds.pop())
