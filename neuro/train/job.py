"""A training as a process of its own: what it tells its parent, and how it fails.

Owns the lines on stdout, one JSON object each: `step` with `share` and `note`, `warning`, and last
the result, or `error` with `code`. The parent sets its CPU priority. It ends when the parent stops
reading its output.
"""

from __future__ import annotations

import importlib.util
import json
import os
import sys
import time
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import NeuroCacheError
from neuro.ml_runtime_loader import open_learning_packages

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_TOLD_EVERY_S: Final = 0.25


class TooLittle(NeuroCacheError):
    """The logs hold too little to learn from."""

    code = "too_little"


class Teller:
    """Says how far the work is, a few times a second."""

    def __init__(self) -> None:
        self._told_s = 0.0

    def step(self, step: str, share: float, note: str = "") -> None:
        """`share`: of this step, 0 to 1."""
        now_s = time.monotonic()
        if share >= 1 or now_s - self._told_s >= _TOLD_EVERY_S:
            self._told_s = now_s
            tell({"step": step, "share": round(share, 4), "note": note})


def tell(document: dict[str, Any]) -> None:
    """One line for the parent."""
    sys.stdout.write(json.dumps(document) + "\n")
    sys.stdout.flush()


def run_job(work: Callable[[], dict[str, Any]], packages: Sequence[str]) -> int:
    """Does the work and tells its result, or why there is none; the exit code.

    Args:
        packages: what it needs beyond this program; `work` imports them.
    """
    # Before torch is loaded: threads of so small a network only wait for each other.
    os.environ["OMP_NUM_THREADS"] = "1"
    try:
        open_learning_packages()
        for package in packages:
            if importlib.util.find_spec(package) is None:
                raise ImportError(name=package)
        tell(work())
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        os._exit(1)  # the parent has gone, and with it whoever wanted the result
    except ImportError as error:
        tell({"error": f"cannot train: the package {error.name} is missing", "code": "missing"})
        return 1
    except NeuroCacheError as error:
        tell({"error": error.message, "code": error.code})
        return 1
    except OSError as error:
        tell({"error": f"`{error.filename}`: {error.strerror}", "code": "file"})
        return 1
    return 0
