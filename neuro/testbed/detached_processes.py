"""Detached child processes that later commands can find and control safely.

Each process starts in its own session and process group. Because PIDs are reused, a process is
identified by its PID together with its start time.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.testbed.errors import LocalClusterError
from neuro.util import deadlines
from neuro.util.deadlines import scale_deadline
from neuro.util.linux_process import (
    TEMPLATE_NAME,
    WORKER_NAME,
    list_children,
    pidfd_open,
    signal_with_children,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

_POLL_S: Final = 0.02
_STAT_STATE: Final = 0
_STAT_STARTED: Final = 19
"""Indexes, after the command name, of the state and start time in /proc/PID/stat (fields 3, 22)."""
STOP_DEADLINE_S: Final = scale_deadline(15.0)
"""Time between SIGTERM and SIGKILL. Test nodes drain in-flight requests for at most 10 s."""

_children: list[subprocess.Popen[bytes]] = []
"""Children of the current command, which it must reap. Later commands are not their parent."""


@dataclass(frozen=True)
class ProcessId:
    """A process identity that survives PID reuse: PID and start time. `pid` 0 means no process."""

    pid: int = 0
    started_ticks: int = 0

    @classmethod
    def of_current_process(cls) -> ProcessId:
        """Return the identity of the calling process."""
        return cls(os.getpid(), _find_started_ticks(os.getpid()) or 0)

    def is_running(self) -> bool:
        """Whether the process still exists, even if it is paused."""
        return self.pid > 0 and _find_started_ticks(self.pid) == self.started_ticks

    def signal(self, number: signal.Signals) -> bool:
        """Signal this process, or return False. SIGSTOP and SIGCONT also go to its children."""
        if not self.is_running():
            return False
        with contextlib.suppress(ProcessLookupError):
            is_pause = number in (signal.SIGSTOP, signal.SIGCONT)
            (signal_with_children if is_pause else os.kill)(self.pid, number)
            return True
        return False

    def kill(self) -> None:
        """Send SIGKILL to the process group, and wait for the process and its children to exit."""
        if self.is_running():
            with awaiting_children(self.pid), contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)  # It may not lead a group.
                os.killpg(self.pid, signal.SIGKILL)
            self.wait(STOP_DEADLINE_S)

    def stop(self) -> bool:
        """Send SIGTERM, then SIGKILL after `STOP_DEADLINE_S`. Return whether SIGTERM sufficed."""
        if not self.signal(signal.SIGTERM):
            return True
        self.signal(signal.SIGCONT)
        if self.wait(STOP_DEADLINE_S):
            return True
        self.kill()
        return False

    def wait(self, deadline_s: float) -> bool:
        """Wait up to `deadline_s` seconds for the process to exit, and return whether it did."""
        until_s = time.monotonic() + deadline_s
        while self.is_running():
            if time.monotonic() > until_s:
                return False
            time.sleep(_POLL_S)
        return True


NO_PROCESS: Final = ProcessId()


@contextlib.contextmanager
def awaiting_children(pid: int) -> Iterator[None]:
    """After the block, which kills a node, wait until its children have freed their ports."""
    with contextlib.ExitStack() as stack:
        for child in list_children(pid):
            with contextlib.suppress(OSError):
                stack.callback(os.close, fd := pidfd_open(child))
                (exited := select.poll()).register(fd, select.POLLIN)
                stack.callback(exited.poll, 1_000 * STOP_DEADLINE_S)
        yield


def spawn(
    args: Sequence[str],
    *,
    directory: Path,
    log: Path,
    environment: Mapping[str, str],
    inherited_fds: Sequence[int] = (),
) -> ProcessId:
    """Start a process in a new session, and append its stdout and stderr to `log`.

    Raises:
        LocalClusterError: The process could not be started.
    """
    # The node's user may own the directory, and could have planted a link for root to write to.
    with open(
        log, "ab", opener=lambda path, flags: os.open(path, flags | os.O_NOFOLLOW, 0o644)
    ) as output:
        try:
            process = subprocess.Popen(
                list(args),
                cwd=directory,
                env=dict(environment),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=inherited_fds,
                start_new_session=True,
            )
        except OSError as error:
            raise LocalClusterError(f"cannot start `{args[0]}`: {error}") from error
    _children.append(process)
    return ProcessId(process.pid, _find_started_ticks(process.pid) or 0)


def program_environment() -> dict[str, str]:
    """Return the environment for a child process, without node settings or PyInstaller's paths."""
    # The single binary's unpack directory and the scale of the deadlines are not node settings.
    preserved = ("NEUROCACHE_CACHE_DIR", deadlines.VARIABLE)
    found = {
        name: text
        for name, text in os.environ.items()
        if name in preserved or not name.startswith("NEUROCACHE_")
    }
    if getattr(sys, "frozen", False):
        # PyInstaller locates its libraries through these variables; a child must set up its own.
        original = found.pop("LD_LIBRARY_PATH_ORIG", None)
        found.pop("LD_LIBRARY_PATH", None)
        if original is not None:
            found["LD_LIBRARY_PATH"] = original
        found["PYINSTALLER_RESET_ENVIRONMENT"] = "1"
    return found


def find_orphans(directory: Path, mark: str) -> Iterator[ProcessId]:
    """Yield other processes whose working directory is under `directory` and that have the
    argument `mark`.

    This finds processes whose parent died before it could save their IDs.
    """
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            cwd = (entry / "cwd").readlink()
            args = (entry / "cmdline").read_bytes().split(b"\0")
            is_child = (entry / "comm").read_bytes().strip() in (TEMPLATE_NAME, WORKER_NAME)
        except OSError:
            continue
        if cwd.is_relative_to(directory) and mark.encode() in args and not is_child:
            ticks = _find_started_ticks(int(entry.name))
            if ticks is not None:
                yield ProcessId(int(entry.name), ticks)


def _find_started_ticks(pid: int) -> int | None:
    """Return the start time in clock ticks since boot, or None if the process has exited."""
    for child in tuple(_children):
        if child.poll() is not None:
            _children.remove(child)
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    fields = text.rpartition(")")[2].split()
    # A child counts until it is reaped. It is shown as a zombie while its other threads still exit.
    has_exited = fields[_STAT_STATE] in "ZX" and all(child.pid != pid for child in _children)
    return None if has_exited else int(fields[_STAT_STARTED])
