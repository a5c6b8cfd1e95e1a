"""Runs libcachesim's 12 eviction policies on the same traces, as a baseline.

When run as a program, this measures one policy on one trace and prints a line of JSON. A child
process is used so that a slow policy can be killed (W-TinyLFU's filter has 14 counters per byte of
cache), and so that a crash does not abort the comparison.
"""

from __future__ import annotations

import importlib
import json
import struct
import subprocess
import sys
import tempfile
from typing import Any

from bench.policy.traces import Trace

TWELVE = (
    "FIFO", "Clock", "LRU", "SLRU", "TwoQ", "ARC",
    "LHD", "LeCaR", "Sieve", "S3FIFO", "GDSF", "WTinyLFU",
)  # fmt: skip
_SECONDS_MAX = 40.0
_RECORD = struct.Struct("<IQIq")
_NEVER = -1


class TraceFile:
    """A trace in libcachesim's oracleGeneral format, as a temporary file."""

    def __init__(self, trace: Trace) -> None:
        self._file = tempfile.NamedTemporaryFile(suffix=".oracleGeneral.bin")  # noqa: SIM115
        following = [_NEVER] * len(trace)
        latest: dict[int, int] = {}
        for at in range(len(trace) - 1, -1, -1):
            following[at] = latest.get(trace.ids[at], _NEVER)
            latest[trace.ids[at]] = at
        for at, key in enumerate(trace.ids):
            # ID 0 is invalid in libcachesim. Use the request index as the time, so that nothing
            # expires.
            self._file.write(_RECORD.pack(at // 1000, key + 1, trace.sizes[at], following[at]))
        self._file.flush()
        self.path = self._file.name

    def close(self) -> None:
        """Delete the temporary trace file."""
        self._file.close()


def ratios(path: str, policy: str, capacity: int, **options: Any) -> tuple[float, float] | None:
    """Return a libcachesim policy's object and byte hit ratios, or None on timeout or failure."""
    request = json.dumps({"path": path, "policy": policy, "capacity": capacity, "options": options})
    command = [sys.executable, "-m", "bench.policy.libcachesim_baseline", request]
    try:
        done = subprocess.run(
            command, capture_output=True, timeout=_SECONDS_MAX, check=True, text=True
        )
    except (subprocess.TimeoutExpired, subprocess.CalledProcessError):
        return None
    objects, size = json.loads(done.stdout.splitlines()[-1])
    return objects, size


def version() -> str:
    """Return the installed version of libcachesim.

    Raises:
        importlib.metadata.PackageNotFoundError: libcachesim is not installed.
    """
    from importlib import metadata  # noqa: PLC0415

    return metadata.version("libcachesim")


def _measure(request: dict[str, Any]) -> tuple[float, float]:
    library = importlib.import_module("libcachesim")
    reader = library.TraceReader(
        trace=request["path"], trace_type=library.TraceType.ORACLE_GENERAL_TRACE
    )
    cache = getattr(library, request["policy"])(
        cache_size=request["capacity"], hashpower=18, **request["options"]
    )
    object_misses, byte_misses = cache.process_trace(reader)
    return 1 - object_misses, 1 - byte_misses


if __name__ == "__main__":
    print(json.dumps(_measure(json.loads(sys.argv[1]))))
