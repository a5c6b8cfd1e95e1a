"""Load generator worker: reads a msgpack job from stdin and writes JSON lines to stdout.

It runs in its own process, so that the parent's interpreter and garbage collector do not disturb
the measurement.
"""

from __future__ import annotations

import json
import signal
import socket
import threading
import time
from array import array
from typing import TYPE_CHECKING, Any, BinaryIO, Final, TextIO

import msgpack

from neuro.native import FixedResponseServer, LoadGenerator

if TYPE_CHECKING:
    from collections.abc import Callable

PROGRESS_S: Final = 0.25
_LOOPBACK: Final = 0x7F000001
_NS_PER_S: Final = 1_000_000_000
_BACKLOG: Final = 4_096


def encode_job(job: dict[str, Any]) -> bytes:
    """Serialize a job description as msgpack, for a worker's standard input."""
    packed: bytes = msgpack.packb(job)
    return packed


def run_load(source: BinaryIO, target: TextIO) -> int:
    """Run the load job read from `source`, write progress and results to `target`, and return 0."""
    # The native loop does not run Python signal handlers.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    job = msgpack.unpackb(source.read())
    order = array("I")
    order.frombytes(job["order"])
    load = LoadGenerator(
        [(_LOOPBACK, port) for port in job["ports"]],
        job["requests"],
        order,
        connections=job["connections"],
        is_looping=job["is_looping"],
        marker=job["marker"],
        timeout_ms=job["timeout_ms"],
    )
    finished = threading.Event()
    reporter = threading.Thread(target=_report_progress, args=(load, target, finished))
    reporter.start()
    started_ns = time.monotonic_ns()
    stats = load.run(
        duration_ns=int(job["duration_s"] * _NS_PER_S),
        rate_per_s=job["rate_per_s"],
        warm_ns=int(job["warm_s"] * _NS_PER_S),
    )
    # Measure until the last response: at a fixed rate, it may arrive after the nominal end.
    took_s = (time.monotonic_ns() - started_ns) / _NS_PER_S - job["warm_s"]
    finished.set()
    reporter.join()
    stats["elapsed_s"] = max(0.0, took_s)
    _emit(target, {"stats": stats})
    return 0


def _report_progress(load: LoadGenerator, target: TextIO, finished: threading.Event) -> None:
    while not finished.wait(PROGRESS_S):
        responses, failed = load.progress()
        _emit(target, {"responses": responses, "failed": failed})


def run_stub_server(source: BinaryIO, target: TextIO) -> int:
    """Run a stub server that sends one fixed response to every request, and return 0.

    The response is read from `source` with a 4-byte length prefix, and the listening port is
    written to `target` as JSON. The server stops when `source` is closed.
    """
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    size = int.from_bytes(source.read(4), "big")
    response = source.read(size)
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(_BACKLOG)
        listener.setblocking(False)
        blank = FixedResponseServer(listener.fileno(), response)
        _emit(target, {"port": listener.getsockname()[1]})
        waiter = threading.Thread(target=_stop_at_end, args=(source, blank.stop), daemon=True)
        waiter.start()
        blank.serve()
    return 0


def _stop_at_end(source: BinaryIO, stop: Callable[[], None]) -> None:
    source.read()
    stop()


def _emit(target: TextIO, document: dict[str, Any]) -> None:
    target.write(json.dumps(document) + "\n")
    target.flush()
