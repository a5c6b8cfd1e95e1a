"""Lifecycle of a worker process: event loop, signals, heartbeat and startup banner.

SIGINT and SIGTERM start a graceful shutdown. SIGHUP reloads the configuration file; without a file
it means that the terminal closed, and stops the node. SIGUSR1 reopens the access log. A signal may
arrive twice: from the terminal or systemd, and from `neuro.server.supervisor`.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import signal
import sys
from functools import partial
from typing import TYPE_CHECKING, Any

import uvloop

from neuro.config.file_snapshot import config_files
from neuro.errors import NeuroCacheError
from neuro.server.banner import describe_cluster, describe_source, make_banner, name_sites
from neuro.server.node import Node
from neuro.server.reload import list_deferred, merge_reloadable
from neuro.server.supervisor.channel import HEARTBEAT_S, SIGNALS, STOP_SIGNALS, Cause, Channel, Kind
from neuro.server.supervisor.worker_link import WorkerLink
from neuro.telemetry.logging_setup import LogPipe, start_logs
from neuro.telemetry.span_export import SpanExporter
from neuro.telemetry.spans import tracing
from neuro.util.linux_process import limit_free_heap, trim_heap
from neuro.util.service import cancel_tasks, run_tasks
from neuro.util.tasks import sleep_until_tick
from neuro.util.units import format_duration_ms

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from neuro.config import Config, LoadedConfig
    from neuro.server.node import AdminPort
    from neuro.server.reload import ReloadReport
    from neuro.server.reports.services import NodeServices

STALLED_PROBES = 10
"""Heartbeats, 5 s in total, that an engine thread may miss before the node reports it."""
GC_THRESHOLDS = (50_000, 1, 200)
"""Arguments of `gc.set_threshold`. With Python's defaults (700, 10, 10), repeatedly scanning
in-flight requests takes a third of a busy member's time. The node creates few reference cycles, so
collecting them later is harmless. The middle generation stays small, because a collection stops
the event loop.
"""
_log = logging.getLogger("neuro.server")


def run_node(
    loaded: LoadedConfig, load: Callable[[], LoadedConfig], channel: Channel, admin: AdminPort
) -> int:
    """Run a node until a signal stops it, and return the process exit code.

    Args:
        load: Reads the configuration again, for a reload.
        channel: The connection to the supervisor.
        admin: The admin server. It is built first, so that clients do not wait for it at a restart.

    Raises:
        NeuroCacheError: The node failed to start.
    """
    limit_free_heap()
    link = WorkerLink(channel)
    if (snapshot := link.take_config_snapshot()) is not None:
        config_files.begin_replay(snapshot)
    needs_restart: tuple[str, ...] = ()
    if link.cause == Cause.RECOVERY:
        # Repeat the reloads and cluster revisions since the template has loaded its configuration.
        reloaded = load()
        needs_restart = list_deferred(loaded, reloaded)
        loaded = merge_reloadable(loaded, reloaded)
    config = loaded.config
    pipe = start_logs(
        config.log.level, config.log.format, node_id=config.node.id, stream=sys.stderr
    )
    try:
        with (
            _tracing(config),
            asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
        ):
            return runner.run(_serve(loaded, load, link, admin, pipe, needs_restart))
    finally:
        pipe.stop()


class _Signals:
    """Signal handlers. The first stop signal resolves `first`."""

    def __init__(self, link: WorkerLink) -> None:
        self._link = link
        self.first: asyncio.Future[signal.Signals] = asyncio.get_running_loop().create_future()
        self._reloads: set[asyncio.Task[ReloadReport]] = set()

    def install(self, services: NodeServices) -> None:
        """Handle signals from now on, including those that have arrived during the start."""
        loop = asyncio.get_running_loop()
        for number in (*STOP_SIGNALS, signal.SIGHUP):
            loop.add_signal_handler(number, self._on_signal, number)
        if services.reloader.has_file:
            loop.add_signal_handler(signal.SIGHUP, self._reload, services)
        loop.add_signal_handler(signal.SIGUSR1, services.access_log.reopen)
        loop.add_signal_handler(  # It is meant for the supervisor.
            signal.SIGUSR2, lambda: _log.warning("signal ignored", extra={"signal": "SIGUSR2"})
        )
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)

    async def finish_reloads(self) -> None:
        """Wait for the reloads in progress."""
        if self._reloads:
            await asyncio.wait(self._reloads)

    def _reload(self, services: NodeServices) -> None:
        # During a handover, the supervisor repeats the signal for the new worker.
        if not self.first.done() and not self._link.must_release.is_set():
            self._link.channel.send(Kind.RELOADING)
            task = asyncio.get_running_loop().create_task(services.reloader.run(by="SIGHUP"))
            self._reloads.add(task)
            task.add_done_callback(self._end_reload)

    def _end_reload(self, task: asyncio.Task[ReloadReport]) -> None:
        self._reloads.discard(task)
        has_failed = task.cancelled() or task.exception() is not None or bool(task.result().errors)
        self._link.channel.send(Kind.RELOADED, is_applied=not has_failed)

    def _on_signal(self, number: signal.Signals) -> None:
        if not self.first.done():
            self.first.set_result(number)


async def _send_heartbeats(services: NodeServices, channel: Channel) -> None:
    """Probe the engine's threads, and report to the health checks and to the supervisor."""
    while True:
        channel.send(Kind.HEARTBEAT, stalled_thread=services.readiness.probe_engine(STALLED_PROBES))
        await sleep_until_tick(HEARTBEAT_S)


@contextlib.contextmanager
def _tracing(config: Config) -> Iterator[None]:
    """Export request traces within the context, if a collector endpoint is configured."""
    traces = config.traces
    if traces.endpoint is None:
        yield
        return
    exporter = SpanExporter(traces.endpoint, every=traces.sample, node=str(config.node.id))
    try:
        with tracing(exporter):
            yield
    finally:
        exporter.close()


async def _serve(
    loaded: LoadedConfig,
    load: Callable[[], LoadedConfig],
    link: WorkerLink,
    admin: AdminPort,
    pipe: LogPipe,
    needs_restart: tuple[str, ...],
) -> int:
    node = Node(
        loaded,
        load,
        admin,
        log_records_dropped=lambda: pipe.dropped,
        link=link,
        needs_restart=needs_restart,
    )
    signals, stack = _Signals(link), contextlib.AsyncExitStack()
    await stack.enter_async_context(node)
    try:
        async with stack, run_tasks(partial(_send_heartbeats, node.services, link.channel)):
            signals.install(node.services)
            _report_ready(node.services, link)
            async with _printing_banner(node.services, link):
                is_complete = await _run_until_drained(node, loaded.config, link, signals)
    except NeuroCacheError:
        _log.exception("shutdown failed")
        return 1
    finally:
        # Closing the loop restores the default actions, and a signal may still be repeated.
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    _log_stopped(node, is_complete=is_complete)
    return 0


def _report_ready(services: NodeServices, link: WorkerLink) -> None:
    config, control = services.reloader.loaded.config, services.cluster.control
    # Objects created at startup live until exit, so exclude them from garbage collection.
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    trim_heap()
    _log.info(
        "ready",
        extra={
            "edge": str(services.identity.edge_address),
            "admin": str(services.identity.admin_address),
            "raft": control.describe_listener() if control else None,
            "client": control.client_address if control else None,
            "cluster": describe_cluster(config, control),
            "config": describe_source(services.reloader.loaded),
            "region": config.node.region,
            "sites": name_sites(config),
            "threads": config.edge.threads,
            "cache_size_bytes": config.node.cache_size_bytes,
            "cache": services.monitors.capacity.sizes,
            "pid": link.state["pid"],
            "worker_pid": os.getpid(),
        },
    )


async def _run_until_drained(
    node: Node, config: Config, link: WorkerLink, signals: _Signals
) -> bool:
    """Serve until a stop or a restart, and return whether all requests in flight have finished."""
    replaced = asyncio.create_task(link.must_release.wait())
    endings: set[asyncio.Future[Any]] = {signals.first, replaced}
    await asyncio.wait(endings, return_when=asyncio.FIRST_COMPLETED)
    timeout = format_duration_ms(config.node.shutdown_timeout_ms)
    if replaced.done():
        await signals.finish_reloads()
        await node.release()  # After a failure, the exit of this process releases the node.
        link.channel.send(Kind.RELEASED)
        _log.info("handed over", extra={"new_pid": link.successor_pid, "timeout": timeout})
    else:
        link.report_stopping()
        _log.info("stopping", extra={"signal": signals.first.result().name, "timeout": timeout})
        await node.leave(config.node.drain_delay_ms)
    return await node.finish(config.node.shutdown_timeout_ms)


def _log_stopped(node: Node, *, is_complete: bool) -> None:
    summary = node.last_summary
    if is_complete:
        _log.info("stopped", extra=summary)
    else:
        _log.warning("stopped, in-flight requests aborted at the deadline", extra=summary)


@contextlib.asynccontextmanager
async def _printing_banner(services: NodeServices, link: WorkerLink) -> AsyncIterator[None]:
    """Print the banner if stdout or stderr is a terminal. Otherwise the log is enough.

    The banner has a login code, which must never reach a log file or the journal.
    """
    terminal = next((each for each in (sys.stdout, sys.stderr) if each.isatty()), None)
    if terminal is None or link.cause != Cause.FIRST:
        yield
        return
    config = services.reloader.loaded.config

    def write(text: str) -> None:
        # Use one write, so that log output on the same terminal starts on its own line.
        terminal.write(text + "\n")
        terminal.flush()

    async def print_banner() -> None:
        code, _ = await services.sessions.create_code(may_purge=True, may_operate=True)
        write(make_banner(services, code))
        for feature in services.features:
            for text in await feature.extend_banner(config):
                write(text)

    task = asyncio.create_task(print_banner())
    try:
        yield
    finally:
        await cancel_tasks(task)
