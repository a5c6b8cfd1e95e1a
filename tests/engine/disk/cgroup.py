"""Simulates a low-memory host with a v1 or v2 cgroup (cgroups(7)).

The page cache that its processes use counts against the limit.
"""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.node_process import wait_until

_ROOT = Path("/sys/fs/cgroup")
_IS_UNIFIED = (_ROOT / "cgroup.controllers").exists()
_numbers = itertools.count()


@dataclass(frozen=True)
class MemoryCgroup:
    folder: Path

    @property
    def launcher(self) -> tuple[str, ...]:
        """Command prefix that runs a command inside the cgroup, in the same process."""
        return ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.folder / "cgroup.procs"))

    def peak_bytes(self) -> int:
        """Peak memory usage, including the page cache."""
        name = "memory.peak" if _IS_UNIFIED else "memory.max_usage_in_bytes"
        return int((self.folder / name).read_text())


@contextlib.contextmanager
def limit_memory(limit_bytes: int) -> Iterator[MemoryCgroup]:
    """Yield a new cgroup. Its processes must exit before the block ends."""
    name = f"neurocache-{os.getpid()}-{next(_numbers)}"
    folder = _ROOT / name if _IS_UNIFIED else _ROOT / "memory" / name
    folder.mkdir()
    try:
        limit = "memory.max" if _IS_UNIFIED else "memory.limit_in_bytes"
        (folder / limit).write_text(str(limit_bytes))
        yield MemoryCgroup(folder)
    finally:
        wait_until(lambda: not (folder / "cgroup.procs").read_text(), "the cgroup is empty")
        folder.rmdir()


@contextlib.contextmanager
def limit_reads(pid: int, file: Path, reads_per_s: int) -> Iterator[None]:
    """Limit the rate at which a process reads from the disk that holds `file`.

    Raises:
        OSError: That requires root, the I/O controller and a block device.
    """
    number = file.stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    disk = ((device.parent if (device / "partition").exists() else device) / "dev").read_text()
    root = _ROOT if _IS_UNIFIED else _ROOT / "blkio"
    folder = root / f"neurocache-{os.getpid()}-{next(_numbers)}"
    folder.mkdir()
    try:
        if _IS_UNIFIED:
            (folder / "io.max").write_text(f"{disk.strip()} riops={reads_per_s}")
        else:
            (folder / "blkio.throttle.read_iops_device").write_text(f"{disk.strip()} {reads_per_s}")
        (folder / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            (root / "cgroup.procs").write_text(str(pid))
        folder.rmdir()


def cgroup_skip_reason() -> str:
    """Return why memory cannot be limited here, or an empty string if it can."""
    try:
        with limit_memory(1 << 30):
            return ""
    except OSError as error:
        return f"memory cannot be limited here, that takes root and control groups: {error}"
