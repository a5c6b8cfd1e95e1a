"""Monitor of the cache's memory and disk, and of the recovery scan's progress.

Evaluates the slab's counters over the last minute, and logs when a warning is raised or cleared.
Disk latencies come from the node's own reads.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections import deque
from itertools import pairwise
from typing import TYPE_CHECKING, Final, Literal

from neuro.config.cache_sizing import (
    CapacityWarning,
    check_free_space,
    check_memory_size,
    describe_sizes,
)
from neuro.util.service import Service, run_tasks
from neuro.util.units import format_size_rounded

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Sequence

    from neuro.config.sections.node import NodeConfig
    from neuro.engine.storage import ObjectStore
    from neuro.telemetry.schemas.counters import SlabStats
    from neuro.telemetry.schemas.node_stats import Capacity, Restoring

    Samples = Sequence[SlabStats]
    DiskCounter = Literal[
        "disk_errors",
        "disk_read_bytes",
        "disk_read_us",
        "disk_reads",
        "reclaimed_bytes",
        "sync_failures",
    ]

STEP_S: Final = 5.0
STEPS: Final = 12
"""Samples in the one-minute window. A warning clears this long after its cause ends."""
READS_MIN: Final = 50
"""Minimum number of disk reads for their mean latency to be meaningful."""
READ_S_MAX: Final = 0.1
"""Limit for the mean read latency. A read is at most 1 MiB, which takes a spinning disk 20 ms
unless reads are queued.
"""
RECLAIMED_STEPS_MIN: Final = 9
RECLAIMED_SHARE_MIN: Final = 0.1
"""Share of cache memory that must be reclaimed and reread within a minute, in most of its samples,
to raise a warning. Paging out idle memory is bursty, small, or not reread.
"""
_US_PER_S: Final = 1_000_000

FROZEN: Final = CapacityWarning(
    "disk_frozen",
    "the file system of the data directory is frozen: cached responses are served, but new ones "
    "are not stored, and purges wait",
    "none needed during a volume snapshot; otherwise run `fsfreeze --unfreeze` on its mount point",
)
READ_ONLY: Final = CapacityWarning(
    "disk_read_only",
    "the file system of the data directory is read-only: the node runs as a proxy, and cannot "
    "store responses, purges or changes",
    "check `dmesg` for the cause, repair the file system, and restart the node",
)

_log = logging.getLogger("neuro.server")


class CapacityMonitor(Service):
    """Background check of the cache's memory and disk. `warnings` holds the latest results."""

    def __init__(self, node: NodeConfig, store: ObjectStore) -> None:
        self._directory, self._store = node.data_dir, store
        self._samples: deque[SlabStats] = deque(maxlen=STEPS + 1)
        size, memory = node.cache_size_bytes, store.stats()["memory_bytes_max"]
        self._lasting = [*check_memory_size(node.data_dir, size, node.memory_bytes, memory)]
        self.sizes = describe_sizes(size, memory)
        self.warnings: list[CapacityWarning] = []

    async def _lifespan(self) -> AsyncIterator[None]:
        await self.check()  # The start then logs any problems.
        async with run_tasks(self._run):
            yield

    async def check(self) -> None:
        """Sample the counters, update `warnings`, and log those that were raised or cleared."""
        self._samples.append(stats := self._store.slab.stats())
        found = [*self._lasting, *check_counters(self._samples)]
        is_read_only = bool(stats["disk_read_only"])
        # A failed disk shows up in the counters. All threads may be waiting for a frozen one.
        with contextlib.suppress(OSError):
            async with asyncio.timeout(STEP_S):
                disk = await asyncio.to_thread(os.statvfs, self._directory)
            is_read_only |= bool(disk.f_flag & os.ST_RDONLY)
            found += check_free_space(disk.f_bavail * disk.f_frsize)
        if is_read_only:
            found.append(READ_ONLY)
        elif stats["disk_frozen"]:
            found.append(FROZEN)
        before = {warning.code for warning in self.warnings}
        self.warnings = found
        for code, text, fix in found:
            if code not in before:
                extra = {"warning": code, "reason": text, "fix": fix}
                _log.warning("cache warning raised", extra=extra)
        for code in before - {warning.code for warning in found}:
            _log.info("cache warning cleared", extra={"warning": code})

    def describe(self) -> Capacity:
        """Return disk latency, restore progress and warnings for the status document's `slab`."""
        found = self._store.restore_status()
        restoring: Restoring = {"objects": found.objects, "bytes": found.bytes}
        return {
            "disk_read_mean_s": compute_read_mean_s(self._samples),
            "restoring": restoring if found.is_scanning else None,
            "warnings": [
                {"code": code, "text": text, "fix": fix} for code, text, fix in self.warnings
            ],
        }

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(STEP_S)
            await self.check()


def check_counters(samples: Samples) -> Iterator[CapacityWarning]:
    """Yield warnings about disk errors, slow reads and reclaimed memory.

    Args:
        samples: Slab statistics taken `STEP_S` apart, oldest first.
    """
    if error_count := _increase(samples, "disk_errors") + _increase(samples, "sync_failures"):
        yield CapacityWarning(
            "disk_failing",
            f"cache disk I/O errors: {error_count} in the last minute",
            "check `dmesg` for the cause; free disk space, or move `--data` to another disk",
        )
    if (mean_s := compute_read_mean_s(samples) or 0.0) > READ_S_MAX:
        yield CapacityWarning(
            "disk_slow",
            f"cache reads from disk take {1_000 * mean_s:.0f} ms on average",
            "raise `--memory` to keep more of the cache in RAM, or move `--data` to a faster disk",
        )
    taken = _increase(samples, "reclaimed_bytes")
    steps = sum(_increase(pair, "reclaimed_bytes") > 0 for pair in pairwise(samples))
    missed = min(taken, _increase(samples, "disk_read_bytes"))
    is_much = missed >= RECLAIMED_SHARE_MIN * samples[-1]["memory_bytes_max"]
    if steps >= RECLAIMED_STEPS_MIN and is_much:
        yield CapacityWarning(
            "memory_reclaimed",
            f"the kernel reclaimed {format_size_rounded(taken)} of cache memory in the last "
            "minute, so hits may wait for the disk",
            "lower `--memory` to leave more RAM for other programs; `--cache-size` can stay the "
            "same",
        )


def compute_read_mean_s(samples: Samples) -> float | None:
    """Return the mean disk read latency across the samples, or None if there were too few reads."""
    reads = _increase(samples, "disk_reads")
    return _increase(samples, "disk_read_us") / reads / _US_PER_S if reads >= READS_MIN else None


def _increase(samples: Samples, name: DiskCounter) -> int:
    return samples[-1][name] - samples[0][name]
