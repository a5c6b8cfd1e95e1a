"""Process lifecycle of a node: event loop, signals, startup banner and systemd notification.

The first SIGINT or SIGTERM starts a graceful shutdown, and the second exits immediately with status
128 + signal. SIGHUP reloads the configuration file; without a file it means that the terminal
closed, and stops the node. SIGUSR1 reopens the access log. SIGUSR2 hands the node over to a new
process (`neuro.server.handover`).
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import signal
import socket
import sys
import time
from typing import TYPE_CHECKING, Any

import uvloop

from neuro.config.sections.https import AUTO
from neuro.errors import NeuroCacheError, RestartFailed
from neuro.server.handover import Inheritance, Launch, Successor
from neuro.server.node import Node
from neuro.telemetry.logging_setup import LogPipe, start_logs
from neuro.telemetry.span_export import SpanExporter
from neuro.telemetry.spans import tracing
from neuro.tls.internal_ca import get_local_ca_path
from neuro.util.units import format_duration_ms

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, MutableMapping

    from neuro.config import Config, LoadedConfig
    from neuro.server.node import AdminPort
    from neuro.server.reload import ReloadReport

_US_PER_S = 1_000_000
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_EXIT_SIGNAL_BASE = 128
_SITES_NAMED_MAX = 20
GC_THRESHOLDS = (50_000, 20, 20)
"""Arguments of `gc.set_threshold`. With Python's defaults (700, 10, 10), repeatedly scanning
in-flight requests takes a third of a busy member's time. The node creates few reference cycles, so
collecting them later is harmless.
"""
_log = logging.getLogger("neuro.server")


def run_node(
    loaded: LoadedConfig, load: Callable[[], LoadedConfig], launch: Launch, admin: AdminPort
) -> int:
    """Run a node until a signal stops it, and return the process exit code.

    Args:
        load: Reads the configuration again, for a reload.
        launch: Starts the process that replaces this one, for a restart.
        admin: The admin server. It is built first, so that clients do not wait for it at a restart.

    Raises:
        NeuroCacheError: The node failed to start.
    """
    config = loaded.config
    pipe = start_logs(
        config.log.level, config.log.format, node_id=config.node.id, stream=sys.stderr
    )
    try:
        with (
            _tracing(config),
            asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
        ):
            return runner.run(_serve(loaded, load, launch, admin, pipe))
    finally:
        pipe.stop()


class _Signals:
    """Signal handlers. The first stop signal resolves `first`; the second exits the process."""

    def __init__(self, notifier: SystemdNotifier) -> None:
        self._notifier = notifier
        self.first: asyncio.Future[signal.Signals] = asyncio.get_running_loop().create_future()
        self._reloads: set[asyncio.Task[ReloadReport]] = set()

    def install(self) -> None:
        loop = asyncio.get_running_loop()
        for number in (*_STOP_SIGNALS, signal.SIGHUP):
            loop.add_signal_handler(number, self._on_signal, number)
        self.ignore(signal.SIGUSR2)

    def ignore(self, number: signal.Signals) -> None:
        """Log a signal instead of acting on it, while the process is starting or being replaced."""
        asyncio.get_running_loop().add_signal_handler(
            number, lambda: _log.warning("signal ignored", extra={"signal": number.name})
        )

    def reload_with(self, node: Node) -> None:
        """Make SIGHUP reload the configuration, if the node has a configuration file."""
        if node.reloader.has_file:
            loop = asyncio.get_running_loop()
            loop.add_signal_handler(signal.SIGHUP, self._reload, node)

    def reopen_with(self, node: Node) -> None:
        """Make SIGUSR1 reopen the access log."""
        loop = asyncio.get_running_loop()
        if node.access_log is not None:
            loop.add_signal_handler(signal.SIGUSR1, node.access_log.reopen)

    def _reload(self, node: Node) -> None:
        if not self.first.done():
            self._notifier.notify_reloading()
            task = asyncio.get_running_loop().create_task(node.reloader.run(by="SIGHUP"))
            self._reloads.add(task)
            task.add_done_callback(self._end_reload)

    def _end_reload(self, task: asyncio.Task[ReloadReport]) -> None:
        self._reloads.discard(task)
        has_failed = task.cancelled() or task.exception() is not None or bool(task.result().errors)
        failure_status = "reload failed, serving with the previous configuration"
        self._notifier.notify_ready(failure_status if has_failed else "serving")

    def _on_signal(self, number: signal.Signals) -> None:
        if not self.first.done():
            self.first.set_result(number)
            return
        # The log thread may be stuck and the loop busy, so write to stderr directly and exit.
        os.write(2, f"second signal ({number.name}): exiting immediately\n".encode("ascii"))
        os._exit(_EXIT_SIGNAL_BASE + number)


class _Restarter:
    """Starts a new process on request, and hands the node over once that process has loaded."""

    def __init__(
        self, node: Node, launch: Launch, signals: _Signals, notifier: SystemdNotifier
    ) -> None:
        self._node, self._signals, self._notifier = node, signals, notifier
        self._launch = launch
        self._attempt: asyncio.Task[Successor] | None = None
        self.loaded: asyncio.Future[Successor] = asyncio.get_running_loop().create_future()

    def install(self) -> None:
        """Make SIGUSR2 and the admin API restart the node."""
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, self._begin, "SIGUSR2")
        self._node.begin_restart = self._begin_and_wait

    async def _begin_and_wait(self, by: str) -> int:
        return (await asyncio.shield(self._begin(by))).pid

    def _begin(self, by: str) -> asyncio.Task[Successor]:
        """Start an attempt, or return the one that is in progress or has succeeded."""
        if self._attempt is None:
            self._attempt = asyncio.get_running_loop().create_task(self._load(by))
            self._attempt.add_done_callback(self._end_attempt)
        return self._attempt

    async def _load(self, by: str) -> Successor:
        if os.getpid() == 1:
            raise RestartFailed("the node is process 1, so its exit would stop the container")
        if self._signals.first.done():
            raise RestartFailed("the node is shutting down")
        successor = self._node.start_successor(self._launch)
        _log.info("restarting", extra={"by": by, "new_pid": successor.pid})
        await successor.wait_until_loaded()
        if self._signals.first.done():
            successor.close()
            raise RestartFailed("the node is shutting down")
        self.loaded.set_result(successor)
        return successor

    def _end_attempt(self, attempt: asyncio.Task[Successor]) -> None:
        if not attempt.cancelled() and (error := attempt.exception()) is not None:
            self._attempt = None
            _log.error("restart failed, process continues", extra={"reason": str(error)})

    async def hand_over(self, timeout_ms: int) -> int:
        """Pass the node to the loaded process, drain, and return the exit code of this one."""
        successor, signals = self.loaded.result(), self._signals
        signals.ignore(signal.SIGHUP)
        try:
            await self._node.release()
            # A stop signal is meant for the node, which the new process is about to become.
            signals.first.add_done_callback(forward := lambda _: successor.terminate())
            await successor.start_serving()
            signals.first.remove_done_callback(forward)
        except (NeuroCacheError, MemoryError) as error:
            # Exit at once with a failure, so that the service manager starts the node again.
            _log.error("restart failed, stopping", extra={"reason": str(error)})
            successor.close()
            await self._node.finish(0)
            return 1
        self._notifier.hand_over(successor.pid)
        successor.close()
        timeout = format_duration_ms(timeout_ms)
        _log.info("handed over", extra={"new_pid": successor.pid, "timeout": timeout})
        _log_stopped(self._node, is_complete=await self._node.finish(timeout_ms))
        return 0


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
    launch: Launch,
    admin: AdminPort,
    pipe: LogPipe,
) -> int:
    config = loaded.config
    notifier = SystemdNotifier(os.environ)
    signals = _Signals(notifier)
    signals.install()
    inheritance = Inheritance.from_environment(os.environ, config)
    node = Node(
        loaded, load, admin, log_records_dropped=lambda: pipe.dropped, inheritance=inheritance
    )
    await node.start()
    await inheritance.report_serving()
    restarter = _Restarter(node, launch, signals, notifier)
    restarter.install()
    signals.reload_with(node)
    signals.reopen_with(node)
    # Objects created at startup live until exit, so exclude them from garbage collection.
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    _log.info(
        "ready",
        extra={
            "edge": str(node.edge_address),
            "admin": str(node.admin_address),
            "raft": node.control.describe_listener() if node.control else None,
            "client": node.control.client_address if node.control else None,
            "region": config.node.region,
            "sites": _name_sites(node.reloader.loaded.config),
            "threads": config.edge.threads,
            "cache_size_bytes": config.node.cache_size_bytes,
            "cache": node.capacity_monitor.sizes if node.capacity_monitor else None,
            "pid": os.getpid(),
        },
    )
    notifier.notify_ready("serving")
    _print_banner(make_banner(node.reloader.loaded.config, node))
    # The edge outlives a failed Raft member. A witness has no edge, so it exits to be restarted.
    ended = node.control.ended if node.control and config.cluster.witness else signals.first
    endings: set[asyncio.Future[Any]] = {signals.first, ended, restarter.loaded}
    await asyncio.wait(endings, return_when=asyncio.FIRST_COMPLETED)
    if restarter.loaded.done():
        return await restarter.hand_over(config.node.shutdown_timeout_ms)
    notifier.notify_stopping()
    timeout = format_duration_ms(config.node.shutdown_timeout_ms)
    is_healthy = signals.first.done()
    if is_healthy:
        name = signals.first.result().name
        _log.info("stopping", extra={"signal": name, "timeout": timeout})
    else:
        _log.error("stopping after raft member failure", extra={"reason": ended.result()})
    try:
        is_complete = await node.stop(
            config.node.shutdown_timeout_ms,
            delay_ms=config.node.drain_delay_ms if is_healthy else 0,
        )
    except NeuroCacheError:
        _log.exception("shutdown failed")
        return 1
    _log_stopped(node, is_complete=is_complete)
    return 0 if is_healthy else 1


def _log_stopped(node: Node, *, is_complete: bool) -> None:
    summary = node.last_summary
    if is_complete:
        _log.info("stopped", extra=summary)
    else:
        _log.warning("stopped, in-flight requests aborted at the deadline", extra=summary)


def _name_sites(config: Config) -> list[str]:
    listed, others = config.sites[:_SITES_NAMED_MAX], config.sites[_SITES_NAMED_MAX:]
    return [*(site.title for site in listed), *([f"{len(others)} more"] if others else [])]


def _print_banner(text: str) -> None:
    """Print the banner if stdout or stderr is a terminal. Otherwise the log is enough."""
    for stream in (sys.stdout, sys.stderr):
        if stream.isatty():
            # Use one write, so that log output on the same terminal starts on its own line.
            stream.write(text + "\n")
            stream.flush()
            return


def make_banner(config: Config, node: Node) -> str:
    """Return the startup banner, with this node's addresses and example commands."""
    edge = f"http://{node.edge_address}"
    admin = f"http://{node.admin_address}"
    lines = [f"NeuroCache node {config.node.id} is ready"]
    if not config.sites:
        lines.append(f"  edge    {edge}  (no origin configured: only the object API is served)")
    elif config.origin.url is not None:
        lines.append(f"  edge    {edge}  in front of {config.origin.url}")
    else:
        lines.append(f"  edge    {edge}  for {', '.join(_name_sites(config))}")
    if config.https.certificates == AUTO:
        ca_file = get_local_ca_path(config.node.data_dir)
        lines.append(f"  https   on the same port; clients must trust the local CA {ca_file}")
    if node.capacity_monitor is not None:
        lines.append(f"  cache   {node.capacity_monitor.sizes}")
    if config.cluster.enabled and config.cluster.control_plane:
        lines.append(f"  etcd    {','.join(map(str, config.cluster.control_plane))}")
    elif node.control is not None:
        lines.append(f"  kv      {node.control.client_address}")
    lines += [f"  admin   {admin}/  (dashboard)", "try:"]
    edge = edge.replace("[::]", "127.0.0.1")
    if config.sites:
        host = config.sites[0].hosts[0].removeprefix("*.")
        header = "" if any(site.is_default for site in config.sites) else f" -H 'Host: {host}'"
        lines.append(f"  curl -i {edge}/{header}")
    if not config.sites or (config.objects.local_writes and "127.0.0.1" in config.objects.hosts):
        lines += [
            f"  curl -X PUT {edge}/cache/hello.txt --data-binary 'hello'",
            f"  curl -i {edge}/cache/hello.txt",
        ]
    lines += [
        f"  neurocache ctl status --admin {node.admin_address}",
        f"  neurocache ctl log --admin {node.admin_address}",
        "stop with Ctrl-C",
    ]
    return "\n".join(lines)


# -- systemd notifications: ready, reloading, stopping, and watchdog pings from the event loop.
#
# Source: sd_notify(3), sd_watchdog_enabled(3).


class SystemdNotifier:
    """Client of systemd's notification protocol. Does nothing without `NOTIFY_SOCKET`."""

    def __init__(self, environment: MutableMapping[str, str]) -> None:
        """Read systemd's variables and remove them, so that child processes do not inherit them."""
        self._path = environment.pop("NOTIFY_SOCKET", "")
        interval_us = environment.pop("WATCHDOG_USEC", "0")
        pid = environment.pop("WATCHDOG_PID", str(os.getpid()))
        is_watched = interval_us.isdigit() and pid == str(os.getpid())
        # Ping at half the interval, as the manual advises, so that one late ping is not fatal.
        self._ping_interval_s = int(interval_us) / _US_PER_S / 2 if is_watched else 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._is_reached = True  # Used to log only the first of consecutive failures.

    def notify_ready(self, status: str) -> None:
        """Notify systemd that the node is ready, and start the watchdog pings."""
        self._notify("READY=1", f"STATUS={status}")
        if self._ping_interval_s > 0 and self._timer is None:
            self._ping_watchdog()

    def notify_reloading(self) -> None:
        """Notify systemd that a reload has begun. `notify_ready` reports its end."""
        self._notify("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1_000}")

    def notify_stopping(self) -> None:
        """Notify systemd that shutdown has begun. Its stop timeout then covers a hung loop."""
        self._notify("STOPPING=1")

    def hand_over(self, pid: int) -> None:
        """Make another process the service's main process, and send nothing from now on."""
        self._notify(f"MAINPID={pid}")
        self._path = ""

    def _ping_watchdog(self) -> None:
        self._notify("WATCHDOG=1")
        self._timer = asyncio.get_running_loop().call_later(
            self._ping_interval_s, self._ping_watchdog
        )

    def _notify(self, *lines: str) -> None:
        if not self._path:
            return
        # A leading @ denotes the abstract socket namespace.
        address = "\0" + self._path[1:] if self._path.startswith("@") else self._path
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as end:
                end.setblocking(False)
                end.sendto("\n".join(lines).encode(), address)
            self._is_reached = True
        except OSError as error:
            if self._is_reached:
                _log.warning("systemd notification failed", extra={"reason": str(error)})
            self._is_reached = False
