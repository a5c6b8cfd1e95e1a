"""Batched reading of access log files for training jobs."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Final

from neuro.features.learning.sessions.access_log_parser import AccessLogReader
from neuro.features.learning.train.job_reporting import ProgressReporter, emit

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from neuro.features.learning.sessions.access_log_parser import AccessRecord

STATUSES: Final = frozenset((200, 206, 304))
"""Statuses of the cacheable responses that are used for training."""


def read_logs(
    files: Sequence[Path], consume: Callable[[list[AccessRecord]], None], progress: ProgressReporter
) -> dict[str, int]:
    """Parse access log files, and pass their records to `consume` in batches. Returns the numbers
    of files, of lines and of unparsable lines.
    """
    line_count = bad_count = 0
    size_bytes = sum(file.stat().st_size for file in files) or 1
    read_bytes = 0
    for file in files:
        with file.open("rb") as stream:
            reader = AccessLogReader(stream)
            records = iter(reader)
            while batch := list(itertools.islice(records, 4_096)):
                consume(batch)
                progress.step("read", (read_bytes + stream.tell()) / size_bytes, file.name)
            if reader.damage:
                emit({"warning": f"`{file}` is truncated or corrupt: {reader.damage}"})
        read_bytes += file.stat().st_size
        line_count += reader.lines
        bad_count += reader.bad_lines
    return {"files": len(files), "lines": line_count, "bad_lines": bad_count}
