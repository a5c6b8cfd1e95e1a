"""Monitor of the cache's memory and disk, and of the recovery scan's progress.

Evaluates the slab's counters over the last minute, and logs when a warning is raised or cleared. It
does not probe the disk: latencies come from the node's own reads.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import shutil
from collections import deque
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from neuro.config.cache_sizing import Trouble, describe_sizes, judge_room, judge_sizes
from neuro.tasks import keep_running
from neuro.units import format_size_rounded

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from neuro.config.sections.node import NodeConfig
    from neuro.storage import ObjectStore

    Samples = Sequence[Mapping[str, Any]]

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

_log = logging.getLogger("neuro.server")


class RoomWatch:
    """Background check of the cache's memory and disk. `warnings` holds the latest results."""

    def __init__(self, node: NodeConfig, store: ObjectStore) -> None:
        self._folder, self._store = node.data_dir, store
        self._samples: deque[Mapping[str, Any]] = deque(maxlen=STEPS + 1)
        self._task: asyncio.Task[None] | None = None
        size, memory = node.cache_size_bytes, store.stats()["memory_bytes_max"]
        self._lasting = [*judge_sizes(node.data_dir, size, node.memory_bytes, memory)]
        self.sizes = describe_sizes(size, memory)
        self.troubles: list[Trouble] = []

    async def start(self) -> None:
        """Run a first check now, so that startup logs any problems, then check periodically."""
        await self.look()
        self._task = keep_running(self._run, "capacity monitor")

    async def stop(self) -> None:
        """Stop the periodic checks. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    async def look(self) -> None:
        """Sample the counters, update `warnings`, and log those that were raised or cleared."""
        self._samples.append(self._store.slab.stats())
        found = [*self._lasting, *judge_counters(self._samples)]
        with contextlib.suppress(OSError):  # A failed disk shows up in the counters.
            found += judge_room((await asyncio.to_thread(shutil.disk_usage, self._folder)).free)
        before = {trouble.word for trouble in self.troubles}
        self.troubles = found
        for word, text, fix in found:
            if word not in before:
                facts = {"warning": word, "reason": text, "fix": fix}
                _log.warning("cache warning raised", extra=facts)
        for word in before - {trouble.word for trouble in found}:
            _log.info("cache warning cleared", extra={"warning": word})

    def describe(self) -> dict[str, Any]:
        """Return disk latency, restore progress and warnings for the status document's `slab`."""
        found = self._store.attachment()
        restoring = {"objects": found.objects, "bytes": found.bytes}
        return {
            "disk_read_mean_s": find_read_mean_s(self._samples),
            "restoring": restoring if found.is_scanning else None,
            "warnings": [
                {"code": code, "text": text, "fix": fix} for code, text, fix in self.troubles
            ],
        }

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(STEP_S)
            await self.look()


def judge_counters(samples: Samples) -> Iterator[Trouble]:
    """Yield warnings about disk errors, slow reads and reclaimed memory.

    Args:
        samples: Slab statistics taken `STEP_S` apart, oldest first.
    """
    if refused := _rise(samples, "disk_errors") + _rise(samples, "sync_failures"):
        yield Trouble(
            "disk_failing",
            f"cache disk I/O errors: {refused} in the last minute",
            "check `dmesg` for the cause; free disk space, or move `--data` to another disk",
        )
    if (mean_s := find_read_mean_s(samples) or 0.0) > READ_S_MAX:
        yield Trouble(
            "disk_slow",
            f"cache reads from disk take {1_000 * mean_s:.0f} ms on average",
            "raise `--memory` to keep more of the cache in RAM, or move `--data` to a faster disk",
        )
    taken = _rise(samples, "reclaimed_bytes")
    steps = sum(_rise(pair, "reclaimed_bytes") > 0 for pair in pairwise(samples))
    missed = min(taken, _rise(samples, "disk_read_bytes"))
    is_much = missed >= RECLAIMED_SHARE_MIN * samples[-1]["memory_bytes_max"]
    if steps >= RECLAIMED_STEPS_MIN and is_much:
        yield Trouble(
            "memory_reclaimed",
            f"the kernel reclaimed {format_size_rounded(taken)} of cache memory in the last "
            "minute, so hits may wait for the disk",
            "lower `--memory` to leave more RAM for other programs; `--cache-size` can stay the "
            "same",
        )


def find_read_mean_s(samples: Samples) -> float | None:
    """Return the mean disk read latency across the samples, or None if there were too few reads."""
    reads = _rise(samples, "disk_reads")
    return _rise(samples, "disk_read_us") / reads / _US_PER_S if reads >= READS_MIN else None


def _rise(samples: Samples, name: str) -> int:
    return int(samples[-1][name] - samples[0][name])
