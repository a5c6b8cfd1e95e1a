"""Captures the access log of an engine in a test."""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from neuro.config.sections.log import LogConfig
from neuro.engine.access_log import AccessLogWriter

DEADLINE_S = 30


class CapturedLog:
    def __init__(self, writer: AccessLogWriter, file: Any, config: LogConfig) -> None:
        self._writer, self._file, self._config = writer, file, config
        self._wake()

    def _wake(self) -> None:
        self._writer.configure(self._config, self._file.fileno(), has_tail=True)

    def read_lines(self, count: int) -> list[str]:
        """Wait until the file has at least `count` lines, and return all of them."""
        deadline_s, pause_s = time.monotonic() + DEADLINE_S, 0.002
        while (text := Path(self._file.name).read_text("ascii")).count("\n") < count:
            assert time.monotonic() < deadline_s, text
            self._wake()
            time.sleep(pause_s)
            pause_s *= 2  # The engine queues only a few changes for a thread that is late.
        return text.splitlines()

    def read_entries(self, count: int) -> list[Any]:
        """Wait like `read_lines`, and return the new entries of the live tail."""
        self.read_lines(count)
        return [json.loads(line) for line in self._writer.poll_tail().splitlines()]


@contextmanager
def capture_log(writer: AccessLogWriter, **settings: Any) -> Iterator[CapturedLog]:
    with tempfile.NamedTemporaryFile() as file:
        yield CapturedLog(writer, file, LogConfig(**settings))
