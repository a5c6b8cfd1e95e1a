"""Starts `neurocache serve` by forking a process that has already imported the server.

Imports take most of a node's start time. A forked node runs the same `main` with its own arguments,
environment, directory and standard streams. It is a child of the test process, like an executed one.

All forks share one hash seed, and have modules loaded that an executed node would import later.
Tests of the program's own start therefore have the marker `executes_nodes`.
"""

from __future__ import annotations

import atexit
import functools
import gc
import importlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path

from neuro.util import deadlines, scaled_clock
from neuro.util.linux_process import Prctl, prctl

_MESSAGE_BYTES_MAX = 1 << 18
_PRELOADED = (
    "neuro.cli.main",
    "neuro.cli.serve",
    "neuro.server.admin.app",
    "neuro.server.admin.server",
    "neuro.server.lifecycle",
    "neuro.server.supervisor.supervisor",
    "neuro.server.supervisor.template",
)
_STARTUP_PREFIXES = (
    "LD_",
    "PYTHON",
    "LC_",
    "LANG",
    "TZ",
    "MALLOC_",
    "GLIBC_",
    scaled_clock.VARIABLE,
)
"""Environment variables that take effect only when a process is executed."""
_lock = threading.Lock()


def _select_startup_variables(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: text for name, text in environment.items() if name.startswith(_STARTUP_PREFIXES)}


_STARTUP_VARIABLES = _select_startup_variables(os.environ)


def can_fork(environment: Mapping[str, str]) -> bool:
    """Whether a fork would behave like a process that is executed with this environment."""
    return _select_startup_variables(environment) == _STARTUP_VARIABLES


def fork_node(
    command: Sequence[str], directory: str, environment: Mapping[str, str], streams: Sequence[int]
) -> int:
    """Start a node as a child of this process, and return its process ID.

    Args:
        command: `python -m neuro.cli.main serve`, followed by the options.
        streams: The descriptors that become standard input, output and error.
    """
    request = json.dumps([list(command), directory, dict(environment)]).encode()
    with _lock:
        channel = _start_server(environment.get(deadlines.VARIABLE, "1"))
        # The server forks twice, so the node becomes an orphan, which this process adopts.
        prctl(Prctl.SET_CHILD_SUBREAPER, 1)
        try:
            socket.send_fds(channel, [request], streams)
            reply = channel.recv(32)
        finally:
            prctl(Prctl.SET_CHILD_SUBREAPER, 0)
    assert reply, "the fork server has exited"
    return int(reply)


@functools.cache
def _start_server(deadline_scale: str) -> socket.socket:
    """Start the server for one scale of the deadlines, which modules read when they are imported."""
    command = [sys.executable, "-P", __file__]
    environment = {**os.environ, deadlines.VARIABLE: deadline_scale}
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        server = subprocess.Popen(command, stdin=theirs.fileno(), cwd="/", env=environment)
    atexit.register(server.wait)
    atexit.register(ours.shutdown, socket.SHUT_RDWR)
    assert ours.recv(32) == b"ready", "the fork server cannot import the program"
    return ours


def _import_server() -> None:
    gc.disable()
    for name in _PRELOADED:
        importlib.import_module(name)
    from neuro.config import load_config
    from neuro.server.assembly import FEATURES
    from neuro.server.node import import_lazy_modules

    for feature in FEATURES:
        for name in feature.routes:
            importlib.import_module(name)
    with tempfile.NamedTemporaryFile() as empty:
        import_lazy_modules(load_config({}, {}, config_file=Path(empty.name)).config)
    gc.freeze()
    gc.enable()


def _fork_nodes() -> None:
    """Fork a node for each request on standard input. Returns only in a node."""
    channel = socket.socket(fileno=os.dup(0))
    channel.send(b"ready")
    while True:
        request, streams, _, _ = socket.recv_fds(channel, _MESSAGE_BYTES_MAX, 3)
        if not request:
            os._exit(0)
        reader, writer = os.pipe()
        if (middle := os.fork()) == 0:
            if pid := os.fork():
                os.write(writer, b"%d" % pid)
                os._exit(0)
            break
        os.close(writer)
        os.waitpid(middle, 0)
        channel.send(os.read(reader, 32))
        for descriptor in (reader, *streams):
            os.close(descriptor)
    channel.close()
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
    for descriptor in (reader, writer, *streams):
        os.close(descriptor)
    command, directory, environment = json.loads(request)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    tempfile.tempdir = None  # It caches a value from the environment.
    sys.orig_argv, sys.argv = command, command[2:]


if __name__ == "__main__":
    _import_server()
    # `neuro.cli` blocks these on import if the command is `serve`.
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2))
    _fork_nodes()
    sys.exit(importlib.import_module("neuro.cli.main").main())
