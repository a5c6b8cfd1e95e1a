"""Runtime control of the access log.

The engine formats and writes the lines. Python opens the file, and sees lines only while a client
follows the live tail. While the log is neither written nor followed, it adds no cost to a hit.

A frozen disk can block both `open` and `close` for any time. Each call therefore has its own daemon
thread, which delays neither the event loop, nor the use of another file, nor the process's exit.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import sys
import threading
import weakref
from concurrent.futures import Future
from contextlib import aclosing, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.errors import StartError
from neuro.telemetry.access_log_tail import AccessTap, parse_filter, stream_events
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping

    from neuro.config.sections.log import LogConfig
    from neuro.edge.service import EdgeService

RETRY_S: Final = 1.0
OPEN_TIMEOUT_S = scale_deadline(10.0)
"""How long a start or a reload waits for the file."""
TAIL_INTERVAL_S: Final = 0.1
WARN_INTERVAL_S: Final = 10.0
_REOPEN: Final = "reopen access log"
_log = logging.getLogger("neuro.server")


class AccessLogController(Service):
    """Controller that starts and stops the access log at run time.

    Its `tap`, which streams live entries to admin API clients, stays the same when the log
    restarts.

    Args:
        is_required: Whether a file that cannot be opened fails the start with `StartError`.
            Otherwise the controller sets `error` and keeps trying.
    """

    def __init__(self, edge: EdgeService, config: LogConfig, *, is_required: bool = True) -> None:
        self._first_config, self._is_required = config, is_required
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

    async def _lifespan(self) -> AsyncIterator[None]:
        """Run the log. The engine writes the remaining lines when it stops."""
        config = self._first_config
        try:
            self._use(config, await _open(config, OPEN_TIMEOUT_S))
        except OSError as error:
            if self._is_required:
                raise StartError(
                    f"cannot open the access log `{config.access_file}`: {error.strerror}",
                    hint="choose a file that this user can write with `--access-log-file FILE`",
                ) from error
            self._keep_trying(config, error)
        # Always consume the ring, so that an overflow really means lost records.
        self._edge.access.subscribe(pick=lambda _: b"")
        yield
        _close(self._descriptor)
        self._config = self._descriptor = None
        await cancel_tasks(*self._tasks.values())

    async def _open_until_success(self, config: LogConfig) -> None:
        while self.error:
            await asyncio.sleep(RETRY_S)
            with suppress(OSError):
                self._use(config, await _open(config))

    def _keep_trying(self, config: LogConfig, error: OSError) -> None:
        self._config = config
        self.error = f"cannot open the access log `{error.filename}`: {error.strerror}"
        _log.error("serving without the access log", extra={"reason": self.error})
        self._tasks[_REOPEN] = keep_running(partial(self._open_until_success, config), _REOPEN)

    async def prepare(self, config: LogConfig) -> Callable[[], None]:
        """Open the new file. It is closed again if the result is dropped without a call.

        Unlike other commits, this one can raise `OSError`, if no descriptor is free or the engine's
        log thread is blocked. It has then changed nothing, so the caller must run it first.

        Raises:
            OSError: The file cannot be opened in time.
        """
        if config == self._config:
            return lambda: None
        descriptor = await _open(config, OPEN_TIMEOUT_S)

        def commit() -> None:
            close_unused.detach()
            self._use(config, descriptor)
            if reopening := self._tasks.pop(_REOPEN, None):
                reopening.cancel()  # It may be waiting for the previous file.

        close_unused = weakref.finalize(commit, _close, descriptor)
        return commit

    async def follow(self, filters: Mapping[str, str]) -> AsyncGenerator[str]:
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
                self._use(config, await _open(config))
            except OSError as error:
                self.error = (
                    f"cannot reopen the access log `{config.access_file}`, so its lines still go "
                    f"to the rotated file: {error.strerror}"
                )
                _log.error(
                    "access log reopen failed, still writing to the old file",
                    extra={"file": str(config.access_file), "reason": error.strerror},
                )
                await self._open_until_success(config)

    def _is_host_of(self, site: str, authority: str) -> bool:
        return self._edge.sites.is_host_of(site, authority)  # A reload can replace the table.

    def _on_listeners(self) -> None:
        if self._config is None:
            return
        try:
            self._publish(self._config, self._descriptor)
        except OSError:  # No descriptor is free, or the engine's log thread is blocked.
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


async def _open(config: LogConfig, timeout_s: float | None = None) -> int | None:
    if not config.access:
        return None
    if (file := config.access_file) is None:
        return os.dup(sys.stdout.fileno())
    opened = Future[int]()
    opened.set_running_or_notify_cancel()

    def run() -> None:
        # Without O_NONBLOCK, opening a named pipe would wait for its reader.
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK
        try:
            opened.set_result(os.open(file, flags, 0o666))
        except OSError as error:
            opened.set_exception(error)

    threading.Thread(target=run, name="log-open", daemon=True).start()
    descriptor = None
    try:
        descriptor = await asyncio.wait_for(asyncio.wrap_future(opened), timeout_s)
    except TimeoutError:
        raise OSError(errno.ETIMEDOUT, "the file system does not respond", str(file)) from None
    finally:
        if descriptor is None:  # The file may still be opened after a timeout or a cancellation.
            opened.add_done_callback(_discard)
    return descriptor


def _discard(opened: Future[int]) -> None:
    if opened.exception() is None:
        _close(opened.result())


def _close(descriptor: int | None) -> None:
    def run(descriptor: int) -> None:
        with suppress(OSError):  # NFS reports failed writes here, but does close the file.
            os.close(descriptor)

    if descriptor is not None:
        threading.Thread(target=run, args=[descriptor], name="log-close", daemon=True).start()
