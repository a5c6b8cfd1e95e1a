"""One process of a load: takes its orders on standard input, tells progress and figures on output.

Owns the form of both: msgpack in, JSON lines out. A process of its own, so that neither the
interpreter of whoever watches nor its garbage collector stands in the way of the measurement.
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

from neuro.native import Blank, Load

if TYPE_CHECKING:
    from collections.abc import Callable

PROGRESS_S: Final = 0.25
_LOOPBACK: Final = 0x7F000001
_NS_PER_S: Final = 1_000_000_000
_BACKLOG: Final = 4_096


def encode_orders(orders: dict[str, Any]) -> bytes:
    """What a worker reads."""
    packed: bytes = msgpack.packb(orders)
    return packed


def run_load(source: BinaryIO, target: TextIO) -> int:
    """Asks as it was ordered; 0."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # the native loop sees no other
    orders = msgpack.unpackb(source.read())
    order = array("I")
    order.frombytes(orders["order"])
    load = Load(
        [(_LOOPBACK, port) for port in orders["ports"]],
        orders["requests"],
        order,
        connections=orders["connections"],
        is_looping=orders["is_looping"],
        marker=orders["marker"],
        timeout_ms=orders["timeout_ms"],
    )
    is_over = threading.Event()
    teller = threading.Thread(target=_tell_progress, args=(load, target, is_over))
    teller.start()
    started_ns = time.monotonic_ns()
    figures = load.run(
        duration_ns=int(orders["duration_s"] * _NS_PER_S),
        rate_per_s=orders["rate_per_s"],
        warm_ns=int(orders["warm_s"] * _NS_PER_S),
    )
    # Until the last answer: with a rate, what was due late in the run may come after its end.
    took_s = (time.monotonic_ns() - started_ns) / _NS_PER_S - orders["warm_s"]
    is_over.set()
    teller.join()
    figures["elapsed_s"] = max(0.0, took_s)
    _tell(target, {"figures": figures})
    return 0


def _tell_progress(load: Load, target: TextIO, is_over: threading.Event) -> None:
    while not is_over.wait(PROGRESS_S):
        answered, failed = load.progress()
        _tell(target, {"answered": answered, "failed": failed})


def run_blank(source: BinaryIO, target: TextIO) -> int:
    """Answers everything with what comes on standard input, until that closes; 0."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    size = int.from_bytes(source.read(4), "big")
    answer = source.read(size)
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(_BACKLOG)
        listener.setblocking(False)
        blank = Blank(listener.fileno(), answer)
        _tell(target, {"port": listener.getsockname()[1]})
        waiter = threading.Thread(target=_stop_at_end, args=(source, blank.stop), daemon=True)
        waiter.start()
        blank.serve()
    return 0


def _stop_at_end(source: BinaryIO, stop: Callable[[], None]) -> None:
    source.read()
    stop()


def _tell(target: TextIO, document: dict[str, Any]) -> None:
    target.write(json.dumps(document) + "\n")
    target.flush()
