"""Starts a training process and reads its messages, for both the node and `neurocache ctl`.

`job_reporting` is the child's side, and describes the messages.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from typing import IO, TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

NICE_MAX: Final = 19
MESSAGE_BYTES_MAX: Final = 4 << 20
"""The longest JSON line that is read from a training process. The largest ones contain the weights
of a policy, which are below 1 MiB.
"""


class JobProcess:
    """A child process that trains a model (`neurocache train-job`). The kernel kills it when the
    thread that has started it exits.
    """

    def __init__(
        self, job: str, args: Sequence[str], nice: int, stderr: IO[bytes] | None = None
    ) -> None:
        """Start the training process named `job`, with its CPU priority lowered by `nice`.

        Raises:
            OSError: The process cannot be created.
        """
        entry = [] if getattr(sys, "frozen", False) else ["-P", "-m", "neuro.cli.main"]
        command = [sys.executable, *entry, "train-job", job, *args]
        self._child = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr)  # noqa: S603
        self.pid = self._child.pid
        with contextlib.suppress(ProcessLookupError):
            os.setpriority(os.PRIO_PROCESS, self.pid, min(os.nice(0) + nice, NICE_MAX))

    def wait(self, on_message: Callable[[dict[str, Any]], None]) -> dict[str, Any]:
        """Wait for the training process to exit, and pass each JSON object that it prints to
        `on_message`. Other output is ignored.

        Returns:
            The last message, which has the result or an `error` unless the job has crashed. Its
            `status` is the exit code, or the negated number of the fatal signal.
        """
        last: dict[str, Any] = {}
        with self._child as child:
            assert child.stdout is not None
            while line := child.stdout.readline(MESSAGE_BYTES_MAX):
                try:
                    message = json.loads(line)
                except ValueError:
                    continue
                if isinstance(message, dict):
                    last = message
                    on_message(message)
        return {**last, "status": child.returncode}

    def kill(self) -> None:
        """Kill the training process if it is still running. This may be called while another thread
        is in `wait`.
        """
        self._child.kill()
