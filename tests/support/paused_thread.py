"""Stops one thread of another process, which no signal can do."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from neuro.util.linux_process import call_libc

_PTRACE_SEIZE, _PTRACE_INTERRUPT, _WAIT_ALL = 0x4206, 0x4207, 0x40000000
_POLL_S = 0.05


@contextlib.contextmanager
def pause_thread(thread_id: int) -> Iterator[None]:
    """Stop a thread during the block. Its process may be killed meanwhile.

    Raises:
        PermissionError: ptrace is not permitted.
    """
    done = threading.Event()

    def stop() -> None:
        call_libc("ptrace", _PTRACE_SEIZE, thread_id, None, None)
        call_libc("ptrace", _PTRACE_INTERRUPT, thread_id, None, None)
        os.waitpid(thread_id, _WAIT_ALL)

    def reap_if_killed() -> None:
        # The parent sees the exit of a process only after its tracer has.
        while not done.wait(_POLL_S) and not os.waitpid(thread_id, _WAIT_ALL | os.WNOHANG)[0]:
            pass

    with ThreadPoolExecutor(1) as tracer:  # The paused thread continues when this one ends.
        tracer.submit(stop).result()
        tracer.submit(reap_if_killed)
        try:
            yield
        finally:
            done.set()
