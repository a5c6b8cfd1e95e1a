"""The supervisor: keeps one worker serving through crashes, hangs, restarts and upgrades.

The first SIGINT or SIGTERM stops the node gracefully, and the second exits immediately with status
128 + signal. SIGUSR2 restarts the node. SIGHUP and SIGUSR1 are forwarded to the worker.

A restart reads the files on disk when it begins. A later signal or change therefore also reaches
the new worker, and a later request for a restart causes another one.

The supervisor may be root while its children are not. It therefore opens no path that a child names
or can write, and passes a child's descriptors on without reading them.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import signal
import sys
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from neuro.server.supervisor.channel import (
    CHANNEL_VARIABLE,
    HEARTBEAT_S,
    REASON_CHARS_MAX,
    SIGNALS,
    STOP_SIGNALS,
    Cause,
    Channel,
    Kind,
    Message,
    close_all,
)
from neuro.server.supervisor.children import EXIT_SIGNAL_BASE, Child, Children
from neuro.server.supervisor.systemd import SystemdNotifier, take_activated_sockets
from neuro.telemetry.logging_setup import start_logs
from neuro.util import unpacked_program
from neuro.util.deadlines import scale_deadline
from neuro.util.fd_limits import raise_limit
from neuro.util.linux_process import Prctl, prctl, trim_heap

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from neuro.telemetry.schemas.status import SupervisorState

FROZEN_S: Final = scale_deadline(20.0)
"""How long a worker may be without a healthy heartbeat. Less than the unit's `WatchdogSec`."""
LOAD_S: Final = scale_deadline(120.0)
"""Base time limit for each step of a start that happens while the old worker can still serve."""
START_TIME_FACTOR: Final = 4
"""A start's time limits grow by this multiple of the previous start, for large configurations."""
RELEASE_S: Final = scale_deadline(60.0)
"""Time limit for the old worker to release the data directory, even if it sends heartbeats."""
CLOSE_S: Final = 600.0
"""Time limit for a stopping worker to write its cache to disk."""
RESIZE_S: Final = 600.0
"""Time limit for a start that is resizing the cache, from its last report of progress."""
STABLE_S: Final = 10.0
"""A worker that has served this long resets the backoff."""
CRASH_DELAYS_S: Final = (0.0, 0.05, 0.1, 0.2)
"""Backoff after consecutive crashes. It stays short, because a client may be causing them."""
RETRY_DELAYS_S: Final = (0.5, 1.0, 2.0, 4.0, 8.0)
"""Backoff while no worker can start."""
_WATCHDOG_SILENCE_S: Final = 4 * HEARTBEAT_S
_SOCKET_COUNT_MAX: Final = 1_024
"""More than 64 threads with 9 addresses each."""
_CHANGE_COUNT_MAX: Final = 64
_CHANGE_CHARS_MAX: Final = 64
"""Limits of the changes during a restart, and of each name and value. They fit in one message."""
_SOCKET_KINDS: Final = (Kind.EDGE_SOCKETS, Kind.ADMIN_SOCKETS, Kind.ACTIVATED_SOCKETS)
_KINDS: Final = frozenset(Kind)
_log = logging.getLogger("neuro.server")


@dataclass(frozen=True, slots=True)
class Launch:
    """The command and environment that start this node again, from the program now on disk."""

    command: Sequence[str]
    environment: Mapping[str, str]


def fork_template(values: Mapping[str, Any], make_launch: Callable[[], Launch]) -> Channel:
    """Fork the first template and return in it, while the calling process becomes the supervisor.

    Args:
        values: The node's own option values by path.

    Raises:
        SystemExit: In the supervisor, when the node has stopped.
    """
    notifier, activated = SystemdNotifier(os.environ), take_activated_sockets(os.environ)
    prctl(Prctl.SET_NO_NEW_PRIVS, 1)
    prctl(Prctl.SET_CHILD_SUBREAPER, 1)
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    pid, channel = _fork()
    if pid == 0:
        close_all(activated)
        return channel
    raise_limit(4 * _SOCKET_COUNT_MAX)
    logs = start_logs(
        values["log.level"], values["log.format"], node_id=values["node.id"], stream=sys.stderr
    )
    try:
        supervisor = Supervisor(pid, channel, make_launch(), values["node.user"], notifier)
        unpacked_program.release_files()  # The supervisor outlives its version.
        trim_heap()
        sys.exit(supervisor.run(activated))
    finally:
        logs.stop()


def _fork() -> tuple[int, Channel]:
    """Fork, and return the result and this process's end of a new channel."""
    ours, theirs = Channel.open_pair()
    if pid := os.fork():
        theirs.socket.close()
        return pid, ours
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    ours.socket.close()
    theirs.exit_with_supervisor()
    return 0, theirs


@dataclass(slots=True)
class _Handover:
    """What has reached the `old` worker since a restart began, and must reach its successor."""

    old: Child
    signals: set[signal.Signals] = field(default_factory=set)
    changes: dict[str, str] = field(default_factory=dict)

    def record_change(self, message: Message) -> None:
        name, value = (message.get(key, "")[:_CHANGE_CHARS_MAX] for key in ("name", "value"))
        if name in self.changes or len(self.changes) < _CHANGE_COUNT_MAX:
            self.changes[name] = value


class _StartFailed(Exception):
    def __init__(self, reason: str, exit_code: int = 1) -> None:
        super().__init__(reason)
        self.exit_code = exit_code or 1


class _StopRequested(Exception):
    pass


class Supervisor:
    """The supervisor of one node. `pid` and `channel` belong to its first template."""

    def __init__(
        self,
        pid: int,
        channel: Channel,
        launch: Launch,
        user: str | None,
        notifier: SystemdNotifier,
    ) -> None:
        self._launch, self._user, self._notifier = launch, user, notifier
        self._children = Children(self)
        self._template = self._children.add(pid, channel)  # The last working version.
        self._worker: Child | None = None  # The last one that was given the data directory.
        self._kept: dict[Kind, list[int]] = {}
        self._state: SupervisorState = {
            "pid": os.getpid(),
            "crashes": 0,
            "last_crash": None,
            "restart_error": None,
        }
        self._start_allowance_s = math.inf  # The first start has no time limit.
        self._restart_by = ""
        self._handover: _Handover | None = None  # Also during the recovery from a failed restart.
        self._carried_changes: dict[str, str] = {}
        self._pending_signals: set[signal.Signals] = set()
        self._stop_signal: signal.Signals | None = None
        self._is_stopping = False

    def run(self, activated: list[int]) -> int:
        """Run the node, on any sockets from systemd, until it stops. Return its exit code."""
        self._kept[Kind.ACTIVATED_SOCKETS] = activated
        try:
            with contextlib.suppress(_StopRequested):
                self._start_worker(self._template, Cause.FIRST)
                self._keep_serving()
        except _StartFailed as error:  # The child has printed the reason.
            self._stop()
            return error.exit_code
        return self._stop()

    @property
    def _serving(self) -> Child | None:
        """The worker that accepts connections, if any."""
        worker = self._worker
        if worker is None or worker.has_ended or Kind.RELEASED in worker.received:
            return None
        return worker if Kind.SERVING in worker.received else None

    def _keep_serving(self) -> None:
        crash_count = 0
        while True:
            since_s = self._children.now_s
            self._wait(lambda: self._serving is None or self._restart_by)
            if old := self._serving:
                self._handover = _Handover(old, changes=self._carried_changes)
                self._restart()
                self._end_handover()
                continue
            if self._children.now_s - since_s >= STABLE_S:
                crash_count = 0
            self._back_off(CRASH_DELAYS_S, crash_count)
            crash_count += 1
            self._recover()
            self._end_handover()

    def _end_handover(self) -> None:
        """Repeat the signals of a restart, once it is certain which worker continues."""
        if self._handover is None or self._serving is None:
            return
        if self._serving is not self._handover.old:
            self._pending_signals |= self._handover.signals
        # A restart that is already requested precedes some of these changes too.
        self._carried_changes = self._handover.changes if self._restart_by else {}
        self._handover = None
        self._forward_signals()

    def _restart(self) -> None:
        _log.info("restarting", extra={"by": self._restart_by})
        self._restart_by = ""
        try:
            self._start_from_disk(Cause.RESTART)
        except _StartFailed as error:
            self._state["restart_error"] = str(error)
            _log.error("restart failed, keeping the previous version", extra={"reason": str(error)})
            if worker := self._serving:
                worker.channel.send(Kind.STATE, state=self._state)
                worker.channel.send(Kind.RESTART_FAILED, reason=str(error))

    def _recover(self) -> None:
        """Start the last working version, or else the one on disk, which may have been repaired."""
        attempt = 0
        while self._serving is None:
            try:
                if attempt % 2 or self._template.has_ended:
                    self._start_from_disk(Cause.RECOVERY)
                else:
                    self._start_worker(self._template, Cause.RECOVERY)
            except _StartFailed as error:
                _log.error("worker failed to start, retrying", extra={"reason": str(error)})
                self._notifier.notify_status("no worker can start; see the log")
                self._start_allowance_s += FROZEN_S  # The limit may have been too short.
                self._back_off(RETRY_DELAYS_S, attempt)
                attempt += 1

    def _start_from_disk(self, cause: Cause) -> None:
        try:
            pid, channel = _fork()
            if pid == 0:
                self._execute(channel)
            template = self._children.add(pid, channel)
        except OSError as error:
            raise _StartFailed(f"cannot start a process: {error}") from error
        previous = self._template
        try:
            self._start_worker(template, cause)
        finally:
            self._children.discard(previous if self._template is template else template)

    def _execute(self, channel: Channel) -> None:
        command = list(self._launch.command)
        try:
            channel.socket.set_inheritable(True)
            variable = {CHANNEL_VARIABLE: f"{channel.socket.fileno()}:{self._user or ''}"}
            os.execve(command[0], command, {**self._launch.environment, **variable})  # noqa: S606
        except OSError as error:
            channel.send(Kind.FAILED, reason=f"cannot execute `{command[0]}`: {error.strerror}")
        finally:
            os._exit(1)

    def _start_worker(self, template: Child, cause: Cause) -> None:
        """Start a worker in place of the current one, if any, and return when it serves."""
        began_s, is_new = self._children.now_s, template is not self._template
        worker = self._fork_worker(template)
        for kind, fds in self._kept.items():
            if fds and not (is_new and kind == Kind.CONFIG_SNAPSHOT):
                worker.channel.send(kind, fds)
        state = {**self._state, "restart_error": None} if is_new else self._state
        worker.channel.send(Kind.START, [worker.report_fd], cause=cause, state=state)
        self._expect(worker, Kind.PREPARED, LOAD_S if self._serving else FROZEN_S)
        prepare_s = self._children.now_s - began_s
        if old := self._serving:
            old.channel.send(Kind.RELEASE, pid=worker.pid)
            due_s = self._children.now_s + RELEASE_S
            self._wait(lambda: self._serving is None or self._children.now_s >= due_s, due_s)
            if self._serving is not None:
                self._children.abort(old)
                self._wait(lambda: self._serving is None)
        self._worker = worker
        worker.channel.send(
            Kind.TAKE_OVER, changes=self._handover.changes if self._handover else {}
        )
        self._expect(worker, Kind.SERVING, FROZEN_S + START_TIME_FACTOR * prepare_s)
        self._template = template
        self._start_allowance_s = START_TIME_FACTOR * (self._children.now_s - began_s)
        if is_new:
            self._state["restart_error"] = None
        worker.channel.send(Kind.STATE, state=self._state)
        self._notifier.notify_ready("serving")

    def _fork_worker(self, template: Child) -> Child:
        try:
            ours, theirs = Channel.open_pair()
            with theirs.socket:
                template.channel.send(Kind.FORK, [theirs.socket.fileno()])
            self._expect(template, Kind.FORKED, LOAD_S if self._serving else FROZEN_S)
            return self._children.add(template.received.pop(Kind.FORKED).get("pid", 0), ours)
        except OSError as error:
            raise _StartFailed(f"cannot start a worker: {error}") from error

    def _expect(self, child: Child, kind: Kind, timeout_s: float) -> None:
        """Wait for a step of a start.

        The step continues if the old worker crashes, because the new version may fix that crash.
        Clients are then waiting, so it gets the time limit of a recovery.
        """
        old = self._serving
        only_forks = child is self._template and self._worker is not None
        allowance_s = 0.0 if only_forks else self._start_allowance_s
        child.set_deadline(self._children.now_s + timeout_s + allowance_s)
        self._wait(lambda: kind in child.received or child.has_ended or (old and old.has_ended))
        if kind in child.received:
            return
        if child.has_ended:
            raise _StartFailed(child.reason, child.exit_code)
        self._expect(child, kind, FROZEN_S)

    def _stop(self) -> int:
        self._is_stopping = True
        self._notifier.notify_stopping()
        last = None if self._worker is None or self._worker.has_ended else self._worker
        if self._worker is not None and Kind.STOPPING in self._worker.received:
            last = self._worker
        for fds in self._kept.values():
            close_all(fds)  # From now on, clients are refused instead of queued.
        for child in self._children.running.values():
            if child is last and Kind.STOPPING not in child.received:
                child.send_signal(self._stop_signal or signal.SIGTERM)
            elif not child.received.keys() & {Kind.STOPPING, Kind.RELEASED}:
                self._children.discard(child)
        while self._children.running:
            self._poll(math.inf)
        return 0 if last is None else last.exit_code

    def _back_off(self, delays_s: Sequence[float], count: int) -> None:
        until_s = self._children.now_s + delays_s[min(count, len(delays_s) - 1)]
        self._wait(lambda: self._children.now_s >= until_s, until_s)

    def _wait(self, condition: Callable[[], object], due_s: float = math.inf) -> None:
        while not self._is_stopping:
            if condition():
                return
            self._poll(due_s - self._children.now_s)
        raise _StopRequested

    def _poll(self, timeout_s: float) -> None:
        self._children.poll(min(timeout_s, self._notifier.ping_interval_s))
        self._forward_signals()
        worker = self._serving
        # Also ping during a replacement: a restart by systemd would lose the last working version.
        left_s = math.inf if worker is None else worker.deadline_s - self._children.now_s
        if left_s > FROZEN_S - _WATCHDOG_SILENCE_S:
            self._notifier.ping_watchdog()

    def _forward_signals(self) -> None:
        while (worker := self._serving) and self._pending_signals:
            number = self._pending_signals.pop()
            worker.send_signal(number)
            if self._handover is not None and worker is self._handover.old:
                self._handover.signals.add(number)

    def on_signal(self, number: signal.Signals) -> None:
        """Record what a signal requests."""
        if number == signal.SIGUSR2:
            self._restart_by = number.name
        elif number not in STOP_SIGNALS:
            self._pending_signals.add(number)
            for child in self._children.running.values():
                # A replaced worker still logs the requests that it finishes.
                is_draining = Kind.RELEASED in child.received and Kind.CLOSING not in child.received
                if is_draining and number == signal.SIGUSR1:
                    child.send_signal(number)
        elif self._stop_signal is None:
            self._stop_signal, self._is_stopping = number, True
        else:
            # The log thread may be stuck, so write directly. The kernel kills the children.
            os.write(2, f"second signal ({number.name}): exiting immediately\n".encode("ascii"))
            os._exit(EXIT_SIGNAL_BASE + number)

    def on_message(self, child: Child, message: Message) -> None:
        """Record a child's progress and health."""
        if message.kind in _KINDS:
            child.received[message.kind] = message
        match message.kind:
            case Kind.FAILED:
                child.record_failure(message.get("reason", "")[:REASON_CHARS_MAX])
            case Kind.FORKED | Kind.PREPARED:
                child.set_deadline(math.inf)
            case Kind.RESIZING:
                child.set_deadline(self._children.now_s + RESIZE_S)
                self._notifier.extend_timeout(RESIZE_S)
            case Kind.CLOSING:
                child.set_deadline(self._children.now_s + CLOSE_S)
            case Kind.SERVING | Kind.HEARTBEAT if Kind.CLOSING not in child.received:
                stalled_thread = message.get("stalled_thread", 0)
                child.record_heartbeat(stalled_thread, self._children.now_s + FROZEN_S)
        if child is self._worker and not self._is_stopping:
            self._on_worker_message(child, message)

    def _on_worker_message(self, worker: Child, message: Message) -> None:
        match message.kind:
            case Kind.EDGE_SOCKETS | Kind.ADMIN_SOCKETS:
                while message.fds and len(worker.fds[message.kind]) < _SOCKET_COUNT_MAX:
                    worker.fds[message.kind].append(message.fds.pop(0))
            case Kind.SERVING:
                for kind in _SOCKET_KINDS:
                    self._keep(kind, worker.fds[kind])
                self._keep(Kind.CONFIG_SNAPSHOT, message.fds)
            case Kind.CONFIG_SNAPSHOT:
                self._keep(Kind.CONFIG_SNAPSHOT, message.fds)
            case Kind.CHANGED if self._handover is not None:
                self._handover.record_change(message)
            case Kind.RESTART:
                self._restart_by = message.get("by", "")[:REASON_CHARS_MAX] or "worker"
            case Kind.STOPPING:
                self._is_stopping = True
            case Kind.RELOADING:
                self._notifier.notify_reloading()
            case Kind.RELOADED:
                failure = "reload failed, serving with the previous configuration"
                self._notifier.notify_ready(
                    "serving" if message.get("is_applied", False) else failure
                )

    def _keep(self, kind: Kind, fds: list[int]) -> None:
        close_all(self._kept.get(kind, []))
        self._kept[kind] = fds.copy()
        fds.clear()

    def on_end(self, child: Child) -> None:
        """Clean up after a child that was replaced, or report its end if it is a crash."""
        is_replaced = child.is_discarded or Kind.RELEASED in child.received
        if is_replaced and not self._is_stopping:
            unpacked_program.remove_unused_versions(self._launch.environment)
        if child.is_discarded:
            return
        if child is self._template and self._worker is not None:
            effect = "after a crash, the node starts from the program and configuration on disk"
            _log.warning("template process lost", extra={"reason": child.reason, "effect": effect})
            return
        seen = child.received
        was_serving = Kind.SERVING in seen and not seen.keys() & {Kind.STOPPING, Kind.RELEASED}
        if was_serving or (child.returncode or 0) < 0:
            _log.error(
                "worker crashed",
                extra={"pid": child.pid, "reason": child.reason, "backtrace": child.backtrace},
            )
            self._state["crashes"] += 1
            self._state["last_crash"] = {
                "at_s": time.time(),
                "reason": child.reason,
                "backtrace": child.backtrace,
            }
            if worker := self._serving:
                worker.channel.send(Kind.STATE, state=self._state)
