"""Progress and error reporting for training subprocesses.

A job writes one JSON object per line to stdout: `step` with `share` and `note`, `warning`, and
finally the result or `error` with `code`. The parent sets its CPU priority. The job exits when the
parent stops reading.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import NeuroCacheError
from neuro.util.linux_process import Prctl, prctl
from neuro.util.ml_runtime_loader import enable_training_packages, explain_missing

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_REPORT_INTERVAL_S: Final = 0.25


class NotEnoughData(NeuroCacheError):
    """Error raised when the access logs contain too little data for training."""

    code = "too_little"


class ProgressReporter:
    """Reporter that sends training progress to the parent process, a few times per second."""

    def __init__(self) -> None:
        self._reported_s = 0.0

    def step(self, step: str, share: float, detail: str = "") -> None:
        """Report the completed fraction (`share`, 0 to 1) of a training step, rate-limited."""
        now_s = time.monotonic()
        if share >= 1 or now_s - self._reported_s >= _REPORT_INTERVAL_S:
            self._reported_s = now_s
            emit({"step": step, "share": round(share, 4), "note": detail})


def emit(document: dict[str, Any]) -> None:
    """Write one JSON line to stdout for the parent process."""
    sys.stdout.write(json.dumps(document) + "\n")
    sys.stdout.flush()


def make_expendable() -> None:
    """Make this process exit with its parent, and the first victim of the OOM killer."""
    prctl(Prctl.SET_PDEATHSIG, signal.SIGKILL)
    with contextlib.suppress(OSError):  # A sandbox may mount /proc read-only.
        Path("/proc/self/oom_score_adj").write_text("1000")


def run_job(work: Callable[[], dict[str, Any]], packages: Sequence[str]) -> int:
    """Run a training job, write its result or error to stdout, and return the exit code.

    Args:
        packages: Optional packages that `work` imports; checked before it runs.
    """
    # Set this before torch loads: with such a small network, threads only wait for each other.
    os.environ["OMP_NUM_THREADS"] = "1"
    try:
        if packages:
            if reason := explain_missing(*packages):
                emit({"error": f"cannot train: {reason}", "code": "missing"})
                return 1
            enable_training_packages()
        emit(work())
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        os._exit(1)  # The parent has exited.
    except ImportError as error:
        emit({"error": f"cannot train: the package {error.name} is missing", "code": "missing"})
        return 1
    except NeuroCacheError as error:
        emit({"error": error.message, "code": error.code})
        return 1
    except OSError as error:
        emit({"error": f"`{error.filename}`: {error.strerror}", "code": "file"})
        return 1
    return 0
