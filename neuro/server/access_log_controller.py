"""Runtime control of the access log.

While the log is neither written nor streamed, it adds no cost to a hit.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

from neuro.telemetry.access_log import AccessLog
from neuro.telemetry.access_log_tail import AccessTap, parse_filter, stream_events

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping

    from neuro.config.sections.log import LogConfig
    from neuro.server.edge_service import EdgeService

RETRY_S: Final = 1.0
_log = logging.getLogger("neuro.server")


class AccessLogController:
    """Controller that starts and stops the access log at run time.

    Its `tap`, which streams live entries to admin API clients, stays the same when the log
    restarts.
    """

    def __init__(self, edge: EdgeService) -> None:
        self._edge = edge
        self._config: LogConfig | None = None
        self._log: AccessLog | None = None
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
        if self._config is None or self._log is not None:
            return
        try:
            self._change()
        except OSError as error:
            self.error = f"cannot open the access log `{error.filename}`: {error.strerror}"
            asyncio.get_running_loop().call_later(RETRY_S, self._retry)

    def apply(self, config: LogConfig) -> None:
        """Reconfigure the access log.

        Raises:
            OSError: The file cannot be opened. The previous settings stay in effect.
        """
        old, self._config = self._config, config
        if old is not None and old == config:
            return
        try:
            self._change()
        except OSError:
            self._config = old
            raise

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
        """Reopen the access log file after log rotation."""
        if self._log is not None:
            self._log.reopen()

    def stop(self) -> None:
        """Flush the access log and stop it permanently. Idempotent."""
        self._config = None
        self._end()

    def _is_host_of(self, site: str, authority: str) -> bool:
        return self._edge.sites.is_host_of(site, authority)  # A reload can replace the table.

    def _on_listeners(self) -> None:
        config = self._config
        if config is None or config.access:
            return
        if self.tap.has_subscribers != (self._log is not None):
            self._change()

    def _end(self) -> None:
        if self._log is not None:
            self._log.stop()
            self._log = None

    def _change(self) -> None:
        config = self._config
        log = None
        if config is not None and (config.access or self.tap.has_subscribers):
            log = AccessLog(
                self._edge.drain_access_log,
                log_format=config.access_format,
                file=config.access_file,
                clients=config.access_clients,
                tap=self.tap,
                is_written=config.access,
            )
        self._end()
        self._log, self.error = log, None
        self._edge.set_access_sampling(config.access_sample if config is not None and log else 0)
        if log is not None:
            log.start()
