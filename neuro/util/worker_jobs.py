"""The main loop of a sandboxed worker, and its protocol. `worker_process` has the node's side.

A worker reads `JOB`, a header and a body from standard input, and writes `REPLY` and the result to
standard output. Its first reply precedes any job, and reports whether it could start.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Callable
from typing import Final

from neuro.util.sandbox import MEMORY_BYTES_MAX, enter_sandbox

JOB: Final = struct.Struct("<II")
"""The lengths of a job's header and body."""
REPLY: Final = struct.Struct("<?I")
"""Whether the job succeeded, and the length of the result or else of an error message."""

Handler = Callable[[bytes, bytes], bytes]
"""Returns the result for a header and a body, or raises `ValueError` to reject them."""


def serve_jobs(load: Callable[[], Handler], memory_bytes_max: int = MEMORY_BYTES_MAX) -> int:
    """Enter the sandbox, run jobs until standard input ends, and return the exit code.

    Args:
        load: Called before the sandbox is entered, after which nothing can be imported.
    """
    try:
        handle = load()
        enter_sandbox(memory_bytes_max)
    except (ImportError, OSError, ValueError) as error:
        _reply(error)
        return 1
    _reply(b"")
    while lengths := sys.stdin.buffer.read(JOB.size):
        header, body = map(sys.stdin.buffer.read, JOB.unpack(lengths))
        try:
            _reply(handle(header, body))
        except ValueError as error:
            _reply(error)
    return 0


def _reply(result: bytes | Exception) -> None:
    data = result if isinstance(result, bytes) else (str(result) or repr(result)).encode()
    sys.stdout.buffer.writelines((REPLY.pack(isinstance(result, bytes), len(data)), data))
    sys.stdout.buffer.flush()
