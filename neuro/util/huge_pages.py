"""Moves the heap of a busy process to transparent huge pages.

A request touches many small blocks all over the heap, and each costs a TLB miss, which is slow in a
virtual machine. Many distributions use huge pages only on request (`madvise` mode), and malloc can
be made to request them only for all memory, which would also inflate every sparsely used region.

This module collapses only the ranges that are already mostly in use. That needs Linux 6.1.

Source: MADV_COLLAPSE in madvise(2); proc_pid_pagemap(5).
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import mmap
import os
import re
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.util.linux_process import call_libc
from neuro.util.tasks import finish_in_thread, sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import Iterator

MODE_FILE: Final = Path("/sys/kernel/mm/transparent_hugepage/enabled")
HUGE_PAGE_BYTES: Final = 2 << 20
INTERVAL_S: Final = 5.0
RECHECK_INTERVALS: Final = 60
"""Intervals after which ranges are collapsed again, because freeing memory splits huge pages."""
BUSY_SHARE: Final = 0.1
"""Share of a core from which a process is busy."""
USED_SHARE_MIN: Final = 7 / 8
"""Share of a range that must be resident and not shared, which bounds the growth in memory."""
MAPPING_BYTES_MAX: Final = 256 << 20
"""Larger mappings are not heaps, but caches and their tables."""
_MADV_COLLAPSE: Final = 25
_PAGE_COUNT: Final = HUGE_PAGE_BYTES // mmap.PAGESIZE
_ENTRY_BYTES: Final = 8
_PRESENT_AND_EXCLUSIVE: Final = 0x81  # The last byte of a pagemap entry.
_ANONYMOUS: Final = re.compile(rb"^(\w+)-(\w+) rw-p \w+ 00:00 0 *(?:\[heap\])?$", re.MULTILINE)


async def collapse_heap_while_busy() -> None:
    """Call `collapse_heap` after each interval in which the process was busy, until canceled."""
    collapsed: set[int] = set()
    for number in itertools.count():
        if number % RECHECK_INTERVALS == 0:
            collapsed.clear()
        started_s = time.process_time()
        await sleep_until_tick(INTERVAL_S)
        if time.process_time() - started_s >= BUSY_SHARE * INTERVAL_S:
            await finish_in_thread(lambda: collapse_heap(collapsed))


def collapse_heap(collapsed: set[int]) -> None:
    """Back the densely used parts of the heap with huge pages, if the host allows that. Blocks.

    Args:
        collapsed: Addresses of the ranges to skip. Each range that is tried is added.
    """
    with contextlib.suppress(OSError):
        if "[never]" in MODE_FILE.read_text():  # MADV_COLLAPSE itself ignores this setting.
            return
        call_libc("madvise", 0, 0, _MADV_COLLAPSE)  # Fails if the kernel is too old.
        for address in set(find_dense_ranges()) - collapsed:
            collapsed.add(address)
            try:
                call_libc("madvise", address, HUGE_PAGE_BYTES, _MADV_COLLAPSE)
            except OSError as error:
                # The host or the cgroup is short of memory. Other errors concern only this range.
                if error.errno in (errno.ENOMEM, errno.EBUSY):
                    return


def find_dense_ranges() -> Iterator[int]:
    """Yield the address of each aligned range of `HUGE_PAGE_BYTES` that is worth collapsing.

    Raises:
        OSError: /proc is not available.
    """
    with Path("/proc/self/pagemap").open("rb", buffering=0) as pagemap:
        for mapping in _ANONYMOUS.finditer(Path("/proc/self/maps").read_bytes()):
            start, end = int(mapping[1], 16), int(mapping[2], 16)
            if end - start > MAPPING_BYTES_MAX:
                continue
            start += -start % HUGE_PAGE_BYTES
            for address in range(start, end - HUGE_PAGE_BYTES + 1, HUGE_PAGE_BYTES):
                offset = address // mmap.PAGESIZE * _ENTRY_BYTES
                entries = os.pread(pagemap.fileno(), _PAGE_COUNT * _ENTRY_BYTES, offset)
                flags = entries[_ENTRY_BYTES - 1 :: _ENTRY_BYTES]
                if flags.count(_PRESENT_AND_EXCLUSIVE) >= USED_SHARE_MIN * _PAGE_COUNT:
                    yield address
