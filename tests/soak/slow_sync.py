"""Slow or failing syncs in another process, through `LD_PRELOAD` of `slow_sync.c`."""

from __future__ import annotations

import struct
import subprocess
from pathlib import Path

from bench.compiler import find_c_compiler


def build_library(directory: Path) -> Path | None:
    """Compile the library into `directory`. Return None if it cannot be built."""
    library = directory / "slow_sync.so"
    source = Path(__file__).with_name("slow_sync.c")
    done = subprocess.run(
        [*find_c_compiler(), "-shared", "-fPIC", "-O1", "-o", str(library), str(source)],
        capture_output=True,
        check=False,
    )
    return library if done.returncode == 0 else None


def make_environment(library: Path, control: Path) -> dict[str, str]:
    """Return the variables that load the library. Call `set_faults` first, to create `control`."""
    return {"LD_PRELOAD": str(library), "SOAK_SYNC_CONTROL": str(control)}


def set_faults(control: Path, delay_us: int, *, next_errno: int = 0) -> None:
    """Delay every fdatasync, and fail the next one unless `next_errno` is 0."""
    control.touch()
    with control.open("r+b") as file:  # Truncating would crash a process that has mapped the file.
        file.write(struct.pack("<II", delay_us, next_errno))
