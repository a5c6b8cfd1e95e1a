"""The access log: one line per completed response, written by a dedicated thread.

Logging never slows a request. The engine's ring buffers drop records if Python is late, and the
writer's queue drops batches if the disk is slow. Both losses are counted.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import queue
import sys
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.telemetry.access_log_format import FORMATS, AccessJoiner, anonymize_client
from neuro.telemetry.access_log_tail import AccessTap

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from neuro.telemetry.access_log_format import AccessLine

_log = logging.getLogger("neuro.access")

DRAIN_INTERVAL_S: Final = 0.2
BATCHES_MAX: Final = 64
"""Maximum batches queued for a slow disk. Further batches are dropped and counted."""
STOP_TIMEOUT_S: Final = 2
WARN_INTERVAL_S: Final = 60

Batch = tuple[bytes, bytes, dict[int, str]]
"""Records, request texts and reasons, read in this order because a text precedes its record."""


class AccessLog:
    """Periodic task that drains the engine's access records to a log file, or stdout if none.

    Raises:
        OSError: The file cannot be opened.
    """

    def __init__(
        self,
        drain: Callable[[], Batch],
        *,
        log_format: str,
        file: Path | None,
        clients: str = "full",
        tap: AccessTap | None = None,
        is_written: bool = True,
    ) -> None:
        self._drain = drain
        self.tap = tap or AccessTap()
        self._batches: queue.Queue[Batch | None] = queue.Queue(BATCHES_MAX)
        line_format = FORMATS[log_format] if is_written else None
        self._writer = _Writer(self._batches, line_format, file, clients, self.tap)
        self._handle: asyncio.TimerHandle | None = None
        self._warned_s = 0.0
        self._reported = 0
        self._batches_dropped = 0

    def start(self) -> None:
        """Start the writer thread and the drain timer on the running event loop."""
        self._writer.start()
        self._arm()

    def stop(self) -> None:
        """Flush pending access log lines, waiting up to `STOP_TIMEOUT_S`, and stop. Idempotent."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None
            self._enqueue_batch()
            with contextlib.suppress(queue.Full):
                self._batches.put(None, timeout=STOP_TIMEOUT_S)
                self._writer.join(STOP_TIMEOUT_S)

    def reopen(self) -> None:
        """Reopen the access log file before the next write, for log rotation."""
        self._writer.is_reopen_due = True

    def stats(self) -> Mapping[str, int]:
        """Return the counts of written, failed and lost log lines and dropped batches."""
        return {
            "lines": self._writer.lines,
            "lines_failed": self._writer.failed,
            "lines_lost": self._writer.joiner.lost,
            "batches_dropped": self._batches_dropped,
        }

    def _arm(self) -> None:
        self._handle = asyncio.get_running_loop().call_later(DRAIN_INTERVAL_S, self._on_due)

    def _on_due(self) -> None:
        self._enqueue_batch()
        self._warn()
        self._arm()

    def _enqueue_batch(self) -> None:
        batch = self._drain()
        if any(batch):
            try:
                self._batches.put_nowait(batch)
            except queue.Full:
                self._batches_dropped += 1

    def _warn(self) -> None:
        lost = self._batches_dropped + self._writer.failed
        now_s = asyncio.get_running_loop().time()
        if lost > self._reported and now_s - self._warned_s >= WARN_INTERVAL_S:
            self._warned_s, self._reported = now_s, lost
            _log.warning("access log entries dropped", extra=dict(self.stats()))


class _Writer(threading.Thread):
    """Thread that formats and writes batches until None. A daemon, so a stuck disk cannot block
    exit.
    """

    def __init__(
        self,
        batches: queue.Queue[Batch | None],
        line_format: Callable[[AccessLine], str] | None,
        file: Path | None,
        clients: str,
        tap: AccessTap,
    ) -> None:
        super().__init__(name="access-log", daemon=True)
        self._batches = batches
        self._format = line_format  # None: only live subscribers get the lines.
        self._file = file if line_format is not None else None
        self._clients = clients
        self._tap = tap
        self._stream: Any = self._open()
        self.joiner = AccessJoiner()
        self.is_reopen_due = False
        self.lines = 0
        self.failed = 0

    def run(self) -> None:
        while (batch := self._batches.get()) is not None:
            try:
                self._write(batch)
            except Exception:  # noqa: BLE001  (one bad batch must not end the log)
                self.failed += 1
                _log.exception("access log write failed")
        if self._file is not None:
            self._stream.close()

    def _write(self, batch: Batch) -> None:
        joined = list(self.joiner.join(*batch))
        if self._clients != "full":
            joined = [e._replace(client=anonymize_client(e.client, self._clients)) for e in joined]
        self._tap.offer(joined)
        if self._format is None:
            return
        lines = [self._format(line) for line in joined]
        if self.is_reopen_due:
            self.is_reopen_due = False
            self._reopen()
        if not lines:
            return
        try:
            self._stream.write(("\n".join(lines) + "\n").encode("ascii", "backslashreplace"))
            self._stream.flush()
        except (OSError, ValueError):
            self.failed += len(lines)
        else:
            self.lines += len(lines)

    def _open(self) -> Any:
        if self._file is None:
            return sys.stdout.buffer
        return self._file.open("ab")

    def _reopen(self) -> None:
        try:
            stream = self._open()
        except OSError as error:
            _log.error(
                "access log reopen failed, still writing to the old file",
                extra={"file": str(self._file), "reason": error.strerror},
            )
            return
        if self._file is not None:
            self._stream.close()
        self._stream = stream
