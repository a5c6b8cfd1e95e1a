"""Helpers that open, fill, crash and corrupt an arena file, for restart and corruption tests."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from neuro._core.slab import Slab, crc32c
from tests.engine.slab.slab_driver import MIB, body_of, put, read
from tests.support.node_process import wait_until

PAGE = 4096
LENGTHS = (0, 1, 700, 9_000, 100_000, 300_000, 1_500_000)


def open_slab(path: str, mib: int = 16, scrub_bytes_per_s: int = 0) -> Slab:
    """Open a slab and wait for its recovery scan."""
    slab = Slab(mib * MIB, path=path, hash_key=(3, 4), scrub_bytes_per_s=scrub_bytes_per_s)
    wait_until(lambda: not slab.recovery()["is_scanning"], "the scan ends")
    return slab


def fill(slab: Slab) -> None:
    for length in LENGTHS:
        put(slab, b"known-%d" % length, body_of(b"k", 1, length)).release()
        body = body_of(b"u", 1, length)
        put(slab, b"unknown-%d" % length, body, is_length_known=False).release()


def check(slab: Slab) -> None:
    for length in LENGTHS:
        assert read(slab, b"known-%d" % length) == body_of(b"k", 1, length)
        assert read(slab, b"unknown-%d" % length) == body_of(b"u", 1, length)


def die_after(path: str, work: Callable[[Slab], object], mib: int = 16) -> None:
    """Does the work in a process that ends without closing anything."""
    child = os.fork()
    if child == 0:
        try:
            slab = open_slab(path, mib)
            work(slab)
        except BaseException as error:
            os.write(2, repr(error).encode())
            os._exit(1)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0


def edit(path: str, change: Callable[[bytearray], None]) -> None:
    content = bytearray(Path(path).read_bytes())
    change(content)
    Path(path).write_bytes(content)


def edit_superblock(path: str, offset: int, value: bytes) -> None:
    def change(content: bytearray) -> None:
        for start in (0, PAGE):
            content[start + offset : start + offset + len(value)] = value
            checksum = crc32c(bytes(content[start : start + 84]))
            content[start + 84 : start + 88] = checksum.to_bytes(4, "little")

    edit(path, change)


def flip(content: bytearray, at: int) -> None:
    content[at] ^= 1


def change_in_memory(path: str, needle: bytes) -> None:
    """One bit, under the slab: the mapping is shared, so this is what a broken memory cell does."""
    with Path(path).open("r+b", buffering=0) as file:
        at = file.read().index(needle, MIB) + 3
        os.pwrite(file.fileno(), bytes([needle[3] ^ 8]), at)


def die_by_machine(slab: Slab, path: str) -> None:
    """Close the slab, and mark the file as left by a host crash."""
    slab.flush()
    content = Path(path).read_bytes()
    slab.close()
    Path(path).write_bytes(content)
    edit_superblock(path, 40, bytes(16))
