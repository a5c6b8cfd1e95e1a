"""Processes that outlive the command that started them, and are told from strangers later.

Owns starting in a process group of its own, and identity: a number is used again after a while, so
a process is its number and the tick at which it started. Never waits for anything it did not start.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.testbed.errors import LocalClusterError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

_POLL_S: Final = 0.02
_STAT_STATE: Final = 0
_STAT_STARTED: Final = 19
"""Places after the name in /proc/PID/stat: state, and start in ticks since boot (fields 3, 22)."""
STOP_DEADLINE_S: Final = 15.0
"""A node finishes requests in flight for 10 s at most, as it is configured here."""

_children: list[subprocess.Popen[bytes]] = []
"""Those of this very command, to be reaped; whoever comes later is not their parent."""


@dataclass(frozen=True)
class ProcessId:
    """A process as it can be found again; `pid` 0 is none."""

    pid: int = 0
    started_ticks: int = 0

    def is_running(self) -> bool:
        """Whether this very process lives, paused or not."""
        return self.pid > 0 and _find_started_ticks(self.pid) == self.started_ticks

    def signal(self, number: signal.Signals) -> bool:
        """Sends a signal to it alone; False when it is gone."""
        if not self.is_running():
            return False
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, number)
            return True
        return False

    def kill(self) -> None:
        """kill -9 of its whole group, and waits for its end."""
        if self.is_running():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
            self.wait(STOP_DEADLINE_S)

    def stop(self) -> bool:
        """SIGTERM and patience, then force; whether patience was enough."""
        if not self.signal(signal.SIGTERM):
            return True
        self.signal(signal.SIGCONT)
        if self.wait(STOP_DEADLINE_S):
            return True
        self.kill()
        return False

    def wait(self, deadline_s: float) -> bool:
        """Whether it ended in time."""
        until_s = time.monotonic() + deadline_s
        while self.is_running():
            if time.monotonic() > until_s:
                return False
            time.sleep(_POLL_S)
        return True


NO_PROCESS: Final = ProcessId()


def spawn(
    args: Sequence[str], *, directory: Path, log: Path, environment: Mapping[str, str]
) -> ProcessId:
    """Starts a process in a session of its own, with its output added to a log.

    Raises:
        LocalClusterError: it can not be started.
    """
    with log.open("ab") as output:
        try:
            process = subprocess.Popen(
                list(args),
                cwd=directory,
                env=dict(environment),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        except OSError as error:
            raise LocalClusterError(f"cannot start `{args[0]}`: {error}") from error
    _children.append(process)
    return ProcessId(process.pid, _find_started_ticks(process.pid) or 0)


def program_command() -> list[str]:
    """The words that start this very program again, frozen or not."""
    if getattr(sys, "frozen", False):
        # The one file, where that was started: it knows that its unpacked parts are in use.
        return [os.environ.get("NEUROCACHE_PROGRAM", sys.executable)]
    return [sys.executable, "-m", "neuro.cli.main"]


def program_environment() -> dict[str, str]:
    """The environment for it: without settings of a node, and without the frozen parent's paths."""
    preserved = ("NEUROCACHE_CACHE_DIR",)  # where the one file is unpacked, no setting of a node
    found = {
        name: text
        for name, text in os.environ.items()
        if name in preserved or not name.startswith("NEUROCACHE_")
    }
    if getattr(sys, "frozen", False):
        # A frozen program finds its parts by these; a process of its own must find its own.
        original = found.pop("LD_LIBRARY_PATH_ORIG", None)
        found.pop("LD_LIBRARY_PATH", None)
        if original is not None:
            found["LD_LIBRARY_PATH"] = original
        found["PYINSTALLER_RESET_ENVIRONMENT"] = "1"
    return found


def find_orphans(directory: Path, mark: str) -> Iterator[ProcessId]:
    """Our processes that work in a directory, whoever started them; `mark` is one of their words.

    This is how a process is found that was started just before its parent died.
    """
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            cwd = (entry / "cwd").readlink()
            args = (entry / "cmdline").read_bytes().split(b"\0")
        except OSError:
            continue
        if cwd.is_relative_to(directory) and mark.encode() in args:
            ticks = _find_started_ticks(int(entry.name))
            if ticks is not None:
                yield ProcessId(int(entry.name), ticks)


def _find_started_ticks(pid: int) -> int | None:
    """When the process started; None when it is gone, or dead and not reaped."""
    for child in tuple(_children):
        if child.poll() is not None:
            _children.remove(child)
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    fields = text.rpartition(")")[2].split()
    return None if fields[_STAT_STATE] in "ZX" else int(fields[_STAT_STARTED])
