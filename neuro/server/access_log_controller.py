"""Runtime control of the access log.

The engine formats and writes the lines. Python opens the file, and sees lines only while a client
follows the live tail. While the log is neither written nor followed, it adds no cost to a hit.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

from neuro.telemetry.access_log_tail import AccessTap, parse_filter, stream_events
from neuro.util.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping

    from neuro.config.sections.log import LogConfig
    from neuro.server.edge_service import EdgeService

RETRY_S: Final = 1.0
TAIL_INTERVAL_S: Final = 0.1
WARN_INTERVAL_S: Final = 10.0
_REOPEN: Final = "reopen access log"
_log = logging.getLogger("neuro.server")


class AccessLogController:
    """Controller that starts and stops the access log at run time.

    Its `tap`, which streams live entries to admin API clients, stays the same when the log
    restarts.
    """

    def __init__(self, edge: EdgeService) -> None:
        self._edge = edge
        self._config: LogConfig | None = None
        self._descriptor: int | None = None
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._sampling: int | None = None
        self._reported_count = 0
        self._is_reopen_due = False
        self.tap = AccessTap(on_change=self._on_listeners)
        self.error: str | None = None
        """Why the configured file is not being written."""

    def apply_eventually(self, config: LogConfig) -> None:
        """Like `apply`, but if the file cannot be opened, set `error` and keep trying."""
        self._config = config
        self._retry()
        if self.error:
            _log.error("serving without the access log", extra={"reason": self.error})

    def _retry(self) -> None:
        if self._config is None or self._descriptor is not None:
            return
        try:
            self._use(self._config, _open(self._config))
        except OSError as error:
            self.error = f"cannot open the access log `{error.filename}`: {error.strerror}"
            asyncio.get_running_loop().call_later(RETRY_S, self._retry)

    def apply(self, config: LogConfig) -> None:
        """Reconfigure the access log.

        Raises:
            OSError: The file cannot be opened. The previous settings stay in effect.
        """
        if config != self._config:
            self._use(config, _open(config))

    async def follow(self, filters: Mapping[str, str]) -> AsyncGenerator[str, None]:
        """Stream the matching entries as server-sent events, after an empty first item.

        Raises:
            TapInvalid: A filter is invalid, or there are too many streams.
        """
        line_filter = parse_filter(filters, self._is_host_of)
        async with aclosing(stream_events(self.tap, line_filter)) as events:
            async for text in events:
                yield text

    def reopen(self) -> None:
        """Reopen the access log file after log rotation, in the background."""
        self._is_reopen_due = True
        if _REOPEN not in self._tasks or self._tasks[_REOPEN].done():
            self._tasks[_REOPEN] = keep_running(self._reopen_while_due, _REOPEN)

    async def _reopen_while_due(self) -> None:
        while self._is_reopen_due and (config := self._config) and self._descriptor is not None:
            self._is_reopen_due = False
            try:
                descriptor = await asyncio.to_thread(_open, config)  # A frozen disk blocks it.
                if config is self._config:
                    self._use(config, descriptor)
                else:  # A reload has opened the file meanwhile.
                    _close(descriptor)
            except OSError as error:
                _log.error(
                    "access log reopen failed, still writing to the old file",
                    extra={"file": str(config.access_file), "reason": error.strerror},
                )

    def stop(self) -> None:
        """Stop permanently. The engine writes the remaining lines when it stops. Idempotent."""
        _close(self._descriptor)
        self._config = self._descriptor = None
        while self._tasks:
            self._tasks.popitem()[1].cancel()

    def _is_host_of(self, site: str, authority: str) -> bool:
        return self._edge.sites.is_host_of(site, authority)  # A reload can replace the table.

    def _on_listeners(self) -> None:
        if self._config is None:
            return
        try:
            self._publish(self._config, self._descriptor)
        except OSError:  # The process has no free descriptor.
            asyncio.get_running_loop().call_later(RETRY_S, self._on_listeners)

    def _use(self, config: LogConfig, descriptor: int | None) -> None:
        try:
            self._publish(config, descriptor)
        except OSError:
            _close(descriptor)
            raise
        _close(self._descriptor)
        self._config, self._descriptor, self.error = config, descriptor, None

    def _publish(self, config: LogConfig, descriptor: int | None) -> None:
        has_tail, has_file = self.tap.has_subscribers, descriptor is not None
        self._edge.log_writer.configure(config, descriptor, has_tail=has_tail)
        sampling = config.access_sample if has_tail or has_file else 0
        if sampling != self._sampling:
            self._sampling = sampling
            self._edge.set_access_sampling(sampling)
        for name, run, is_needed in (
            ("access log tail", self._feed_tap, has_tail),
            ("access log warnings", self._warn_of_drops, has_file),
        ):
            if is_needed and name not in self._tasks:
                self._tasks[name] = keep_running(run, name)
            elif not is_needed and name in self._tasks:
                self._tasks.pop(name).cancel()

    async def _feed_tap(self) -> None:
        while True:
            await asyncio.sleep(TAIL_INTERVAL_S)
            if block := self._edge.log_writer.poll_tail():
                await asyncio.to_thread(self.tap.offer, block)

    async def _warn_of_drops(self) -> None:
        while True:
            await asyncio.sleep(WARN_INTERVAL_S)
            if lines := self._edge.log_writer.count_dropped() - self._reported_count:
                self._reported_count += lines
                _log.warning("access log entries dropped", extra={"lines": lines})


def _open(config: LogConfig) -> int | None:
    if not config.access:
        return None
    if config.access_file is None:
        return os.dup(sys.stdout.fileno())
    # Without O_NONBLOCK, opening a named pipe would wait for its reader.
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK
    return os.open(config.access_file, flags, 0o666)


def _close(descriptor: int | None) -> None:
    if descriptor is not None:
        os.close(descriptor)
