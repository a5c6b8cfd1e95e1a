"""systemd's protocols for notifications, the watchdog and socket activation.

Their variables are removed from the environment, so that child processes do not inherit them.

Source: sd_notify(3), sd_watchdog_enabled(3), sd_listen_fds(3).
"""

from __future__ import annotations

import logging
import math
import os
import socket
import time
from typing import TYPE_CHECKING, Final

from neuro.errors import StartError

if TYPE_CHECKING:
    from collections.abc import MutableMapping

_US_PER_S: Final = 1_000_000
_FIRST_ACTIVATED_FD: Final = 3
_PING_INTERVAL_S_MAX: Final = 1.0
"""Frequent pings leave the supervisor nearly all of `WatchdogSec` to replace a frozen worker."""
_log = logging.getLogger("neuro.server")


def take_activated_sockets(environment: MutableMapping[str, str]) -> list[int]:
    """Return the descriptors that a socket unit has passed, or raise `StartError`."""
    count, pid = environment.pop("LISTEN_FDS", ""), environment.pop("LISTEN_PID", "")
    environment.pop("LISTEN_FDNAMES", None)
    if pid != str(os.getpid()) or not count.isdigit():
        return []
    fds = range(_FIRST_ACTIVATED_FD, _FIRST_ACTIVATED_FD + int(count))
    for fd in fds:
        try:
            os.set_inheritable(fd, False)
        except OSError as error:
            raise StartError(
                f"cannot use descriptor {fd} from systemd: {error.strerror}"
            ) from error
    return list(fds)


class SystemdNotifier:
    """Client of systemd's notification protocol. Does nothing without `NOTIFY_SOCKET`."""

    def __init__(self, environment: MutableMapping[str, str]) -> None:
        self._path = environment.pop("NOTIFY_SOCKET", "")
        interval_us = environment.pop("WATCHDOG_USEC", "0")
        pid = environment.pop("WATCHDOG_PID", str(os.getpid()))
        is_watched = interval_us.isdigit() and pid == str(os.getpid())
        # Ping at half the interval, as the manual advises, so that one late ping is not fatal.
        half_s = int(interval_us) / _US_PER_S / 2 if is_watched else 0.0
        self.ping_interval_s = min(half_s, _PING_INTERVAL_S_MAX) or math.inf
        self._ping_due_s = math.inf
        self._is_reached = True  # Used to log only the first of consecutive failures.

    def notify_ready(self, status: str) -> None:
        """Notify systemd that the node is ready, and start the watchdog pings."""
        self._notify("READY=1", f"STATUS={status}")
        self._ping_due_s = time.monotonic() + self.ping_interval_s

    def notify_status(self, status: str) -> None:
        """Set the line that `systemctl status` shows."""
        self._notify(f"STATUS={status}")

    def extend_timeout(self, duration_s: float) -> None:
        """Ask systemd to wait at least `duration_s` from now for the start to finish."""
        self._notify(f"EXTEND_TIMEOUT_USEC={round(duration_s * 1e6)}")

    def notify_reloading(self) -> None:
        """Notify systemd that a reload has begun. `notify_ready` reports its end."""
        self._notify("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1_000}")

    def notify_stopping(self) -> None:
        """Notify systemd that shutdown has begun. Its stop timeout then covers a hung loop."""
        self._notify("STOPPING=1")

    def ping_watchdog(self) -> None:
        """Send a watchdog ping if one is due."""
        if (now_s := time.monotonic()) > self._ping_due_s:
            self._ping_due_s = now_s + self.ping_interval_s / 2
            self._notify("WATCHDOG=1")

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
