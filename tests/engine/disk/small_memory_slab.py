"""Helpers for a slab that is larger than its memory, with verifiable bodies."""

from __future__ import annotations

import random

from neuro._core.slab import Slab
from neuro.telemetry.stat_declarations import read_counter
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.slab.slab_driver import MIB, put
from tests.support.node_process import wait_until

MEMORY_BYTES = 16 * MIB


def open_scarce(
    path: str, mib: int = 96, memory_bytes: int = MEMORY_BYTES, *, is_audited: bool = False
) -> Slab:
    """Open a slab with little memory and wait for its recovery scan.

    The kernel may evict pages at any time. Unless `is_audited` is set, the slab does not check for
    that, so its residency and its counters depend only on the test.
    """
    slab = Slab(
        mib * MIB,
        path=path,
        hash_key=(3, 4),
        memory_bytes=memory_bytes,
        skip_residency_audit=not is_audited,
    )
    wait_until(lambda: not slab.recovery()["is_scanning"], "the scan ends")
    return slab


def noise(name: str | bytes, length: int) -> bytes:
    """Return non-repeating bytes that are determined by `name`."""
    return random.Random(name).randbytes(length)


def count(slab: Slab, name: str) -> int:
    return read_counter(slab.stats(), name)


def push_out(slab: Slab) -> None:
    """Store twice the memory size, which moves objects requested only once to disk."""
    for number in range(2 * MEMORY_BYTES // MIB):
        put(slab, b"filler-%d" % number, bytes(MIB)).release()


def forget(slab: Slab) -> None:
    """After `push_out`, request enough other objects to clear the access history."""
    for number in [*range(2 * MEMORY_BYTES // MIB)] * 2:
        filler = slab.acquire(b"filler-%d" % number)
        assert filler is not None
        filler.load(0, MIB)
        filler.release()


def put_on_disk(driver: EngineDriver, *lengths: int, scheme: str = "http") -> dict[str, bytes]:
    bodies = {f"/{n}": noise(str(n), length) for n, length in enumerate(lengths)}
    for name, body in bodies.items():
        driver.put(body=body, key=f"{scheme}://{HOST}{name}".encode())
    push_out(driver.slab)
    forget(driver.slab)
    return bodies
