"""The supervisor's event loop: signals, and the messages, deadlines and exits of its children."""

from __future__ import annotations

import contextlib
import math
import os
import selectors
import signal
import time
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final, Protocol

from neuro.server.supervisor.channel import SIGNALS, Channel, Message, close_all
from neuro.util.linux_process import call_libc, memfd_create

EXIT_SIGNAL_BASE: Final = 128
_STEP_S_MAX: Final = 1.0
"""Most time that one iteration adds to the clock. After a longer one, the container or the host was
paused, and the children could not run either.
"""
_BACKTRACE_S: Final = 1.0
"""Time between SIGABRT, which makes a frozen worker write its backtrace, and SIGKILL."""
_KILL_S: Final = 3.0
"""How long to wait for a killed child. A debugger or a failed disk can delay its exit forever."""
_REPORT_BYTES_MAX: Final = 12_000
_MESSAGES_PER_POLL_MAX: Final = 1_000
"""More than a socket buffer holds, so only a child that floods its channel reaches it."""


@dataclass(eq=False, slots=True)
class Child:
    """A template or a worker."""

    pid: int
    channel: Channel
    report_fd: int = field(default_factory=lambda: memfd_create("crash-report"))
    deadline_s: float = math.inf
    """When the process counts as frozen, on the clock of `Children`."""
    stalled_thread: int = 0
    received: dict[str, Message] = field(default_factory=dict)
    """The latest message of each known kind."""
    fds: defaultdict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    """Descriptors that it has sent, by kind. They are closed when it ends."""
    is_discarded: bool = False
    signal_sent: signal.Signals | None = None
    returncode: int | None = None
    """As in `subprocess`: None while it runs, and negative for a signal."""
    reason: str = ""
    """Why it has failed."""
    backtrace: list[str] = field(default_factory=list)

    @property
    def has_ended(self) -> bool:
        """Whether the process has exited, or was killed and is no longer awaited."""
        return self.returncode is not None

    @property
    def exit_code(self) -> int:
        """The exit status as a shell reports it."""
        code = self.returncode or 0
        return code if code >= 0 else EXIT_SIGNAL_BASE - code

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has ended and its ID may have been reused."""
        if not self.has_ended:
            os.kill(self.pid, number)

    def set_deadline(self, deadline_s: float) -> None:
        """Count the process as frozen at `deadline_s`, unless it reports progress before."""
        self.deadline_s = deadline_s

    def record_heartbeat(self, stalled_thread: int, deadline_s: float) -> None:
        """Extend the deadline, unless the heartbeat names a stalled engine thread."""
        self.stalled_thread = stalled_thread
        if not stalled_thread:
            self.deadline_s = deadline_s

    def record_failure(self, reason: str) -> None:
        """Keep the reason that the process has given for its failure."""
        self.reason = reason or self.reason

    def request_backtrace(self, now_s: float) -> None:
        """Send SIGABRT to the thread that has stopped responding."""
        subject = "an engine thread" if self.stalled_thread else "the process"
        self.reason = self.reason or f"{subject} stopped responding"
        # The kernel checks that the thread belongs to this child.
        with contextlib.suppress(OSError):
            call_libc("tgkill", self.pid, self.stalled_thread or self.pid, signal.SIGABRT)
        self.signal_sent, self.deadline_s = signal.SIGABRT, now_s + _BACKTRACE_S

    def kill(self, now_s: float, *, is_discarded: bool = False) -> None:
        """Send SIGKILL. `is_discarded` means that the process has not failed."""
        self.is_discarded |= is_discarded
        self.send_signal(signal.SIGKILL)
        self.signal_sent, self.deadline_s = signal.SIGKILL, now_s + _KILL_S

    def record_exit(self, returncode: int) -> None:
        """Keep the exit status and the backtrace. A message still unread may replace the reason."""
        self.returncode = returncode
        report = os.pread(self.report_fd, _REPORT_BYTES_MAX, 0).decode("ascii", "replace")
        # faulthandler ends with a long list that is the same for every crash.
        lines = report.partition("\nExtension modules:")[0].splitlines()
        self.backtrace = [line for line in lines if line]
        self.reason = self.reason or _describe_exit(returncode)


class Events(Protocol):
    """The receiver of the loop's events. Descriptors that it leaves in a message are closed."""

    def on_signal(self, number: signal.Signals) -> None: ...
    def on_message(self, child: Child, message: Message) -> None: ...
    def on_end(self, child: Child) -> None: ...


class Children:
    """The running children. `now_s` is a clock that stands still while this process is paused."""

    def __init__(self, events: Events) -> None:
        self.running: dict[int, Child] = {}
        self.now_s = 0.0
        self._events = events
        self._polled_s = time.monotonic()
        self._selector = selectors.PollSelector()
        self._signal_fd, wakeup_fd = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._selector.register(self._signal_fd, selectors.EVENT_READ)
        signal.set_wakeup_fd(wakeup_fd)
        for number in (*SIGNALS, signal.SIGCHLD):
            signal.signal(number, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (*SIGNALS, signal.SIGCHLD))

    def add(self, pid: int, channel: Channel) -> Child:
        """Watch a child of this process.

        Raises:
            OSError: `pid` is not a new child. A template could name any process.
        """
        if pid in self.running or not 0 < pid < 1 << 31:
            raise ChildProcessError(f"invalid process ID {pid}")
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        self.running[pid] = child = Child(pid, channel)
        self._selector.register(channel.socket, selectors.EVENT_READ, child)
        return child

    def discard(self, child: Child) -> None:
        """Kill a child that is no longer needed. It ends in a later `poll`."""
        child.kill(self.now_s, is_discarded=True)

    def poll(self, timeout_s: float) -> None:
        """Wait for events for up to `timeout_s`, and deliver them."""
        left_s = (child.deadline_s - self.now_s for child in self.running.values())
        ready = self._selector.select(min(timeout_s, _STEP_S_MAX, *left_s))
        before_s, self._polled_s = self._polled_s, time.monotonic()
        self.now_s += min(self._polled_s - before_s, _STEP_S_MAX)
        for key, _ in ready:
            if key.data is not None:
                self._read(key.data)
                continue
            for number in os.read(self._signal_fd, 256):
                if number in SIGNALS:
                    self._events.on_signal(signal.Signals(number))
        self._reap()
        for child in tuple(self.running.values()):
            if child.deadline_s <= self.now_s:
                self.abort(child)

    def _read(self, child: Child) -> None:
        try:
            for _ in range(_MESSAGES_PER_POLL_MAX):
                if (message := child.channel.receive()) is None:
                    return
                if child.signal_sent is None:
                    self._events.on_message(child, message)
                close_all(message.fds)
        except EOFError:
            self._unwatch(child)

    def _unwatch(self, child: Child) -> None:
        with contextlib.suppress(KeyError):
            self._selector.unregister(child.channel.socket)

    def _reap(self) -> None:
        """Reap every exited child, including the orphans that process 1 inherits."""
        with contextlib.suppress(ChildProcessError):
            while (exited := os.waitpid(-1, os.WNOHANG))[0]:
                if (child := self.running.get(exited[0])) is not None:
                    self._end(child, os.waitstatus_to_exitcode(exited[1]))

    def abort(self, child: Child) -> None:
        """Take the next step to end a frozen child: SIGABRT for its backtrace, then SIGKILL."""
        if child.signal_sent == signal.SIGKILL:
            self._end(child, -signal.SIGKILL)
        elif child.signal_sent == signal.SIGABRT:
            child.kill(self.now_s)
        else:
            child.request_backtrace(self.now_s)

    def _end(self, child: Child, returncode: int) -> None:
        child.record_exit(returncode)
        self._read(child)
        self._unwatch(child)
        child.channel.socket.close()
        for fds in ([child.report_fd], *child.fds.values()):
            close_all(fds)
        del self.running[child.pid]
        self._events.on_end(child)


def _describe_exit(returncode: int) -> str:
    if returncode >= 0:
        return f"the process exited with status {returncode}"
    names = {each.value: each.name for each in signal.Signals}
    return f"the process was killed by {names.get(-returncode, f'signal {-returncode}')}"
