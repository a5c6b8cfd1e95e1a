"""Binding of the engine's access log thread, zig/src/access_log/log_writer.zig."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from neuro.abi import calls
from neuro.abi.encoding import encode
from neuro.abi.records import AccessLogSettings, LogFormat, LoggedClients, LogOptions
from neuro.telemetry.access_records import SYNTHETIC_REASONS

if TYPE_CHECKING:
    from neuro.config.sections.log import LogConfig
    from neuro.native import Engine

_TAIL_POLL_BYTES: Final = 4 << 20
"""The size of the engine's buffer for the live tail."""


class AccessLogWriter:
    """The native thread that formats and writes the lines of the sampled requests."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def configure(self, config: LogConfig, descriptor: int | None, *, has_tail: bool) -> None:
        """Write the lines of later responses to a duplicate of `descriptor`, or to no file.

        Raises:
            OSError: The process is out of descriptors or memory, or the thread has been blocked
                during many changes. The old settings stay in effect.
        """
        options = LogOptions(LoggedClients(config.access_clients), SYNTHETIC_REASONS)
        settings = AccessLogSettings(descriptor, LogFormat(config.access_format), has_tail, options)
        if code := calls.set_access_log(self._engine, encode(settings)):
            raise OSError(code, os.strerror(code), config.access_file)

    def poll_tail(self) -> bytes:
        """Remove and return the JSON lines of the live tail."""
        return self._engine.poll_access_tail(_TAIL_POLL_BYTES)

    def count_dropped(self) -> int:
        """Return the number of lines that have been dropped since the start."""
        return self._engine.stats()["text_dropped"]
