"""Failure reports for multi-process tests: which processes exited, and what each logged."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final

TAIL_LINE_COUNT: Final = 40
"""Enough for an error with its hint, or for a traceback."""


def find_ended(processes: Mapping[int, subprocess.Popen[bytes]]) -> list[int]:
    """Return the members whose process has exited or was killed."""
    return sorted(node for node, process in processes.items() if process.poll() is not None)


def describe_cluster(
    processes: Mapping[int, subprocess.Popen[bytes]],
    logs: Mapping[int, Path],
    statuses: Mapping[int, object] | None = None,
) -> str:
    """Describe each member: whether it runs, its status and its last log lines."""
    parts = []
    for node in sorted(processes):
        parts.append(f"node {node} {describe_process(processes[node])}")
        if statuses is not None:
            parts.append(f"  status: {json.dumps(statuses.get(node), sort_keys=True)}")
        parts += [f"  | {line}" for line in read_tail(logs[node])]
    return "\n".join(parts)


def describe_process(process: subprocess.Popen[bytes]) -> str:
    """Say whether a process runs, or how it has ended."""
    code = process.poll()
    return "is running" if code is None else f"has exited with status {code}"


def read_tail(log: Path) -> list[str]:
    """Return the last lines of a log, or none if the file does not exist yet."""
    try:
        return log.read_text(encoding="utf-8", errors="replace").splitlines()[-TAIL_LINE_COUNT:]
    except FileNotFoundError:
        return []
