"""Logging setup for the process: console and JSON formats, written by a background thread.

Modules log through `logging.getLogger("neuro.AREA")` and pass structured fields as `extra={...}`.
Use TRACE for frames, DEBUG for decisions, INFO for state changes, WARNING for problems that an
operator should check, and ERROR for lost work or data.
"""

from __future__ import annotations

import contextlib
import json
import logging
import logging.handlers
import os
import queue
import threading
import time
from datetime import UTC, datetime
from typing import IO, Final

TRACE: Final = 5
QUEUE_RECORDS_MAX = 8_192
"""Maximum records queued for a slow stderr. Further records are dropped and counted."""
STOP_TIMEOUT_S = 2
"""How long shutdown waits for a blocked output stream."""

RATE_LIMITED_LOGGERS: Final = (
    "neuro.edge",
    "neuro.cluster",
    "neuro.kvstore",
    "neuro.kvstore.transport",
)
"""Loggers that remote clients can trigger at any rate. Operator actions use other loggers. The
messages are constants, so the table that counts them is bounded.
"""
REPEATED_MAX: Final = 20
REPEATED_S: Final = 60.0

LEVELS: Final = {
    "trace": TRACE,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}

_OWN_LOGGER = "neuro"
_STANDARD_ATTRIBUTES = frozenset(
    {*vars(logging.makeLogRecord({})), "message", "asctime", "taskName"}
)
_SYSLOG_PRIORITIES = {"CRITICAL": 2, "ERROR": 3, "WARNING": 4, "INFO": 6}
_SYSLOG_DEBUG = 7
_COLORS = {"TRACE": "2", "DEBUG": "2", "INFO": "36", "WARNING": "33", "ERROR": "31"}


class JsonFormatter(logging.Formatter):
    """Log formatter for one JSON object per line: ts, level, event, logger, node and extras."""

    def __init__(self, node_id: int) -> None:
        super().__init__()
        self._node_id = node_id

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record as one line of JSON. Values without a JSON type become strings."""
        line: dict[str, object] = {
            "ts": _timestamp(record).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "level": record.levelname.lower(),
            "event": record.getMessage(),
            "logger": record.name,
            "node": self._node_id,
        }
        line.update((name, _plain(value)) for name, value in fields_of(record).items())
        if record.exc_text:
            line["exception"] = record.exc_text
        return json.dumps(line, default=str, ensure_ascii=False, separators=(",", ":"))


class ConsoleFormatter(logging.Formatter):
    """Log formatter for terminals: time, level (optionally colored), message and extra fields."""

    def __init__(self, *, is_colored: bool) -> None:
        super().__init__()
        self._is_colored = is_colored

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record for the console, escaping control characters to prevent log
        injection.
        """
        time = _timestamp(record).astimezone().strftime("%H:%M:%S.%f")[:-3]
        level = f"{record.levelname:<7}"
        if self._is_colored:
            level = f"\033[{_COLORS.get(record.levelname, '0')}m{level}\033[0m"
        values = fields_of(record)
        values.pop("backtrace", None)
        fields = "".join(f" {name}={_format_value(value)}" for name, value in values.items())
        line = f"{time} {level} {_printable(record.getMessage())}{fields}"
        line += "".join(f"\n  {_printable(each)}" for each in getattr(record, "backtrace", ()))
        return f"{line}\n{record.exc_text}" if record.exc_text else line


class JournalFormatter(logging.Formatter):
    """Adds the priority to each line of another formatter, so that `journalctl -p` can select it.

    Source: sd-daemon(3). The journal removes this prefix.
    """

    def __init__(self, inner: logging.Formatter) -> None:
        super().__init__()
        self._inner = inner

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record. Each line of a traceback becomes an entry with the same priority."""
        prefix = f"<{_SYSLOG_PRIORITIES.get(record.levelname, _SYSLOG_DEBUG)}>"
        return "\n".join(prefix + line for line in self._inner.format(record).split("\n"))


class RepetitionFilter(logging.Filter):
    """Rate limiter for log messages that clients or failing origins can trigger.

    Each message passes at most `REPEATED_MAX` times per minute. Its first record in the next minute
    reports how many were suppressed.
    """

    def __init__(self) -> None:
        super().__init__()
        self._counts: dict[object, int] = {}  # By message, in the current minute.
        self._suppressed: dict[object, int] = {}  # By message, in the previous minute.
        self._ends_s = 0.0

    def filter(self, record: logging.LogRecord) -> bool:
        """Whether the record is within its message's rate limit and should be written."""
        if record.name not in RATE_LIMITED_LOGGERS or record.levelno < logging.INFO:
            return True
        now_s = time.monotonic()
        if now_s >= self._ends_s:
            self._suppressed = {
                text: count - REPEATED_MAX
                for text, count in self._counts.items()
                if count > REPEATED_MAX
            }
            self._counts.clear()
            self._ends_s = now_s + REPEATED_S
        count = self._counts[record.msg] = self._counts.get(record.msg, 0) + 1
        if suppressed := self._suppressed.pop(record.msg, 0):
            record.suppressed = suppressed
        return count <= REPEATED_MAX


class _BoundedQueueHandler(logging.handlers.QueueHandler):
    """Handler that queues records for the writer thread, and drops and counts them when full."""

    def __init__(self, records: queue.Queue[logging.LogRecord | None]) -> None:
        super().__init__(records)
        self.records = records
        self.dropped = 0

    def enqueue(self, record: logging.LogRecord) -> None:
        try:
            self.records.put_nowait(record)
        except queue.Full:
            self.dropped += 1

    def prepare(self, record: logging.LogRecord) -> logging.LogRecord:
        """Format the message and traceback now, before their arguments can change."""
        record.msg = record.getMessage()
        record.args = None
        if record.exc_info:
            record.exc_text = logging.Formatter().formatException(record.exc_info)
            record.exc_info = None
        return record


class _Writer(threading.Thread):
    """Thread that writes records until None. A daemon, so that a stuck stderr cannot block exit."""

    def __init__(
        self, records: queue.Queue[logging.LogRecord | None], out: logging.Handler
    ) -> None:
        super().__init__(name="logs", daemon=True)
        self._records = records
        self._out = out

    def run(self) -> None:
        while (record := self._records.get()) is not None:
            self._out.handle(record)

    def stop(self) -> None:
        """Flush the queued records and stop the thread, waiting up to `STOP_TIMEOUT_S`."""
        with contextlib.suppress(queue.Full):
            self._records.put(None, timeout=STOP_TIMEOUT_S)
            self.join(STOP_TIMEOUT_S)


class LogPipe:
    """Handle to the running log queue and writer thread, returned by `start_logs`."""

    def __init__(self, handler: _BoundedQueueHandler, output: logging.Handler) -> None:
        self._handler = handler
        self._writer = _Writer(handler.records, output)
        self._writer.start()
        self._is_running = True

    @property
    def dropped(self) -> int:
        """The number of log records dropped because the output was too slow."""
        return self._handler.dropped

    def stop(self) -> None:
        """Detach the log handler and flush the queued records. Idempotent."""
        if self._is_running:
            self._is_running = False
            logging.getLogger().removeHandler(self._handler)
            self._writer.stop()


def start_logs(level: str, log_format: str, *, node_id: int, stream: IO[str]) -> LogPipe:
    """Route all logging of the process to `stream` through a background thread.

    Args:
        level: A key of `LEVELS`, for NeuroCache's loggers. Libraries log at WARNING and above.
        log_format: `console`, `json`, or `auto` (console if the stream is a terminal).
        node_id: Included in every JSON line.
        stream: Usually stderr, because stdout is for data.
    """
    logging.addLevelName(TRACE, "TRACE")
    is_terminal = stream.isatty()
    if log_format == "auto":
        log_format = "console" if is_terminal else "json"
    formatter: logging.Formatter = JsonFormatter(node_id)
    if log_format != "json":
        formatter = ConsoleFormatter(is_colored=is_terminal and not os.environ.get("NO_COLOR"))
    output = logging.StreamHandler(stream)
    output.setFormatter(JournalFormatter(formatter) if _is_journal(stream) else formatter)
    handler = _BoundedQueueHandler(queue.Queue(QUEUE_RECORDS_MAX))
    if LEVELS[level] >= logging.INFO:  # No rate limit when debugging.
        handler.addFilter(RepetitionFilter())
    root = logging.getLogger()
    root.addHandler(handler)
    root.setLevel(logging.WARNING)
    logging.getLogger(_OWN_LOGGER).setLevel(LEVELS[level])
    return LogPipe(handler, output)


def _is_journal(stream: IO[str]) -> bool:
    """Whether a stream leads to systemd's journal. See `$JOURNAL_STREAM` in systemd.exec(5)."""
    try:
        status = os.fstat(stream.fileno())
    except OSError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def fields_of(record: logging.LogRecord) -> dict[str, object]:
    """Return the structured fields that were passed to a log call as `extra`."""
    return {name: value for name, value in vars(record).items() if name not in _STANDARD_ATTRIBUTES}


def _timestamp(record: logging.LogRecord) -> datetime:
    return datetime.fromtimestamp(record.created, UTC)


def _plain(value: object) -> object:
    return value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else value


def _format_value(value: object) -> str:
    text = _printable(str(_plain(value)))
    return f'"{text}"' if " " in text or not text else text


def _printable(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode("ascii")
        for char in text
    )
