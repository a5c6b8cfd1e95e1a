"""A machine with little memory: a control group, of either version (cgroups(7)).

Owns making and removing it. The pages of files that its processes read or write count against it.
"""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.nodes.node_process import wait_until

_ROOT = Path("/sys/fs/cgroup")
_IS_UNIFIED = (_ROOT / "cgroup.controllers").exists()
_numbers = itertools.count()


@dataclass(frozen=True)
class MemoryGroup:
    folder: Path

    @property
    def launcher(self) -> tuple[str, ...]:
        """Words before a command: it runs in the group, as the same process."""
        return ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.folder / "cgroup.procs"))

    def peak_bytes(self) -> int:
        """The most that it has ever held, pages of files included."""
        name = "memory.peak" if _IS_UNIFIED else "memory.max_usage_in_bytes"
        return int((self.folder / name).read_text())


@contextlib.contextmanager
def limit_memory(limit_bytes: int) -> Iterator[MemoryGroup]:
    """A new group; its processes have to be ended before it is left."""
    name = f"neurocache-{os.getpid()}-{next(_numbers)}"
    folder = _ROOT / name if _IS_UNIFIED else _ROOT / "memory" / name
    folder.mkdir()
    try:
        limit = "memory.max" if _IS_UNIFIED else "memory.limit_in_bytes"
        (folder / limit).write_text(str(limit_bytes))
        yield MemoryGroup(folder)
    finally:
        wait_until(lambda: not (folder / "cgroup.procs").read_text(), "the group is empty")
        folder.rmdir()


def why_no_groups() -> str:
    """Empty where memory can be limited."""
    try:
        with limit_memory(1 << 30):
            return ""
    except OSError as error:
        return f"memory cannot be limited here, that takes root and control groups: {error}"
