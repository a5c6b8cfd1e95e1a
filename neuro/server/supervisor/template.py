"""The template process: keeps a loaded program in memory, and forks workers from it.

A new worker thus needs neither Python's imports nor the program's files, which an upgrade may have
replaced. The template must not start a thread, because a fork copies only the calling one.
"""

from __future__ import annotations

import gc
import os

from neuro import native
from neuro.server.supervisor.channel import Channel, Kind, close_all
from neuro.util.linux_process import TEMPLATE_NAME, WORKER_NAME, Prctl, prctl, trim_heap


def fork_workers(channel: Channel) -> None:
    """Fork a worker for each request. Returns only in a worker, with `channel` connected to it."""
    prctl(Prctl.SET_NAME, TEMPLATE_NAME)
    native.enable_crash_reports(2)  # Maps the symbol table, while the library is still on disk.
    gc.freeze()  # A collection in the worker would copy every shared page.
    trim_heap()
    while True:
        message = channel.wait_for_supervisor()
        if message.kind == Kind.FORK:
            if (pid := _fork_sibling()) == 0:
                break
            channel.send(Kind.FORKED, pid=pid)
        close_all(message.fds)
    prctl(Prctl.SET_NAME, WORKER_NAME)
    os.dup2(message.fds[0], channel.socket.fileno(), inheritable=False)
    close_all(message.fds)


def _fork_sibling() -> int:
    """Fork twice, so that the supervisor adopts the new process. Return its ID, 0 in it, or -1."""
    reader, writer = os.pipe()
    try:
        if (middle := os.fork()) == 0:
            _fork_and_exit(writer)
            return 0
        return int(os.read(reader, 32)) if os.waitpid(middle, 0)[1] == 0 else -1
    except OSError:
        return -1
    finally:
        close_all([reader, writer])


def _fork_and_exit(pid_writer: int) -> None:
    try:
        if pid := os.fork():
            os.write(pid_writer, b"%d" % pid)
            os._exit(0)
    except OSError:
        os._exit(1)
