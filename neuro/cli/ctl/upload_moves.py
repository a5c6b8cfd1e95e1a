"""Repeats a request of `ctl` while the cluster moves the uploads of a leaving node."""

import sys
import time
from collections.abc import Callable
from typing import Final

from neuro.cli import exit_codes
from neuro.cli.typer_extensions import fail
from neuro.errors import NeuroCacheError

TIMEOUT_S: Final = 600


def repeat_until_moved[Result](send: Callable[[], Result]) -> Result:
    """Return the result of `send`, which waits in the node, and print the progress meanwhile."""
    deadline_s, reported = time.monotonic() + TIMEOUT_S, ""
    while True:
        try:
            return send()
        except NeuroCacheError as error:
            if getattr(error, "remote_code", "") != "uploads_moving":
                raise
            if error.message != reported:
                print(reported := error.message, file=sys.stderr, flush=True)
        if time.monotonic() >= deadline_s:
            fail(
                reported, "check the other nodes' logs, and repeat this command", exit_codes.FAILED
            )
