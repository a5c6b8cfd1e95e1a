"""Handover of a node from a running process to a new one, and systemd socket activation.

The old process starts the new one, which inherits the listening sockets and one end of a socket
pair. The two then exchange one byte for each step:

1. New to old: loaded. The program and configuration are usable. Until then the old process serves
   as usual, and a failure changes nothing.
2. Old to new: released. The old process has stopped accepting and has unlocked the data directory.
   Connections wait in the kernel's accept queue.
3. New to old: serving. The old process makes the new one systemd's main process, closes the socket
   pair, and exits when its requests have finished.

The variable and the messages are shared between versions and must not change.

Source: docs/development/decisions/0344-restarts-and-upgrades.md; sd_listen_fds(3).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import subprocess
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import RestartFailed, StartError
from neuro.util.units import Address

if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping, Sequence

    from neuro.config import Config

HANDOVER_VARIABLE: Final = "NEUROCACHE_HANDOVER"
"""JSON object with the descriptors `channel`, `edge` (a list) and `admin` (a list)."""
STEP_TIMEOUT_S: Final = 300.0
"""Time limit for the new process to load, and again to start. Equal to the unit's start timeout."""
_LOADED, _RELEASED, _SERVING = b"L", b"R", b"S"
_FIRST_ACTIVATED_FD: Final = 3
_EXIT_WAIT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Launch:
    """The command and environment that start this node again, from the program now on disk."""

    command: Sequence[str]
    environment: Mapping[str, str]


class Successor:
    """The new process, as seen by the old one. The constructor starts it.

    Raises:
        RestartFailed: The program cannot be executed.
    """

    def __init__(self, launch: Launch, *, edge: Sequence[int], admin: Sequence[int]) -> None:
        # Threads that share a socket have a descriptor each. Pass every socket only once.
        edge = list({os.fstat(fd).st_ino: fd for fd in edge}.values())
        self._channel, other = socket.socketpair()
        self._channel.setblocking(False)
        with other:
            passed = json.dumps({"channel": other.fileno(), "edge": edge, "admin": list(admin)})
            try:
                self._process = subprocess.Popen(  # noqa: S603 (this process's own command)
                    launch.command,
                    env={**launch.environment, HANDOVER_VARIABLE: passed},
                    pass_fds=(other.fileno(), *edge, *admin),
                )
            except OSError as error:
                self._channel.close()
                text = f"cannot execute `{launch.command[0]}`: {error.strerror}"
                raise RestartFailed(text) from error
        self.pid = self._process.pid

    async def wait_until_loaded(self) -> None:
        """Wait until the new process needs only the data directory.

        Raises:
            RestartFailed: It exited, or took too long and was killed.
        """
        await self._expect(_LOADED)

    async def start_serving(self) -> None:
        """Report that the data directory is free, and wait until the new process serves.

        Raises:
            RestartFailed: It exited, or took too long and was killed.
        """
        with contextlib.suppress(OSError):  # It has exited, which is reported below.
            self._channel.send(_RELEASED)
        await self._expect(_SERVING)

    def terminate(self) -> None:
        """Send SIGTERM to the new process, unless it has exited."""
        self._process.terminate()

    def close(self) -> None:
        """End the handover. A new process that is waiting for the data directory exits."""
        self._channel.close()

    async def _expect(self, message: bytes) -> None:
        try:
            async with asyncio.timeout(STEP_TIMEOUT_S):
                if await _receive(self._channel) == message:
                    return
            status = await asyncio.to_thread(self._process.wait, _EXIT_WAIT_S)
            reason = f"exited with status {status}"
        except (TimeoutError, subprocess.TimeoutExpired):
            self._process.kill()
            await asyncio.to_thread(self._process.wait)
            reason = "did not respond in time and was killed"
        self.close()
        raise RestartFailed(f"the new process {reason}; see the node's log")


class Inheritance:
    """What a process received at startup: listening sockets, and the channel to the old process.

    Attributes:
        edge: Descriptors of the sockets for each configured edge address that has any.
        admin: The admin socket, or None.
    """

    def __init__(self) -> None:
        self.edge: dict[Address, list[int]] = {}
        self.admin: socket.socket | None = None
        self._channel: socket.socket | None = None

    @classmethod
    def from_environment(cls, environment: MutableMapping[str, str], config: Config) -> Inheritance:
        """Take the sockets that the old process or systemd passed, and remove their variables.

        Raises:
            StartError: systemd passed a socket that the configuration does not listen on.
        """
        self = cls()
        count, pid = environment.pop("LISTEN_FDS", ""), environment.pop("LISTEN_PID", "")
        environment.pop("LISTEN_FDNAMES", None)
        if text := environment.pop(HANDOVER_VARIABLE, ""):
            self._take_handed_over(json.loads(text), config)
        elif pid == str(os.getpid()) and count.isdigit():
            for fd in range(_FIRST_ACTIVATED_FD, _FIRST_ACTIVATED_FD + int(count)):
                self._take_activated(fd, config)
        return self

    @property
    def is_handover(self) -> bool:
        """Whether an old process is handing the node over to this one."""
        return self._channel is not None

    async def wait_for_release(self) -> None:
        """Report that this process has loaded, and wait until the data directory is free.

        Raises:
            StartError: The old process has canceled the restart or exited.
        """
        if self._channel is not None and await _exchange(self._channel, _LOADED) != _RELEASED:
            raise StartError("the previous process canceled the restart")

    async def report_serving(self) -> None:
        """Report that this process serves, and wait until systemd has been told of it."""
        if self._channel is not None:
            with self._channel:
                await _exchange(self._channel, _SERVING)

    def close_edge(self) -> None:
        """Close the edge sockets, once the engine has duplicated them."""
        while self.edge:
            for fd in self.edge.popitem()[1]:
                os.close(fd)

    def _take_handed_over(self, passed: Mapping[str, Any], config: Config) -> None:
        """Keep the sockets that the new configuration uses, and close the others."""
        self._channel = _adopt(passed["channel"])
        for listener in map(_adopt, passed["edge"]):
            if not self._take_edge(listener, config):
                listener.close()
        for listener in map(_adopt, passed["admin"]):
            if _is_bound_to(listener, config.admin.bind):
                self.admin = listener
            else:
                listener.close()

    def _take_activated(self, fd: int, config: Config) -> None:
        hint = (
            "the socket unit may only have `ListenStream=` lines with the exact addresses of "
            "`edge.bind` and `edge.extra_binds`, such as `ListenStream=443` for `:443`"
        )
        try:
            listener = _adopt(fd)
        except OSError as error:
            text = f"cannot use descriptor {fd} from systemd: {error.strerror}"
            raise StartError(text, hint=hint) from error
        is_listening = listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        if not is_listening or listener.family not in (socket.AF_INET, socket.AF_INET6):
            raise StartError(f"descriptor {fd} from systemd is not a TCP listener", hint=hint)
        address = Address(*listener.getsockname()[:2])
        if not self._take_edge(listener, config):
            text = f"systemd passed a socket for `{address}`, which is not an edge address"
            raise StartError(text, hint=hint)

    def _take_edge(self, listener: socket.socket, config: Config) -> bool:
        """Assign a socket to its edge address. Return False if no engine thread needs it."""
        addresses = (config.edge.bind, *config.edge.extra_binds)
        # An explicit port takes precedence over port 0, which matches any.
        for address in sorted(addresses, key=lambda each: each.port == 0):
            if _is_bound_to(listener, address):
                taken = self.edge.setdefault(address, [])
                if len(taken) == config.edge.threads:
                    return False
                taken.append(listener.detach())
                return True
        return False


def _adopt(fd: int) -> socket.socket:
    adopted = socket.socket(fileno=fd)
    adopted.set_inheritable(False)
    adopted.setblocking(False)
    return adopted


def _is_bound_to(listener: socket.socket, address: Address) -> bool:
    host, port = listener.getsockname()[:2]
    if address.port not in (0, port):
        return False
    try:
        return any(found[4][0] == host for found in socket.getaddrinfo(address.host, None))
    except OSError:
        return False


async def _exchange(channel: socket.socket, message: bytes) -> bytes:
    """Send a message and return the next one, which is empty if the channel is closed."""
    with contextlib.suppress(OSError):
        channel.send(message)
    return await _receive(channel)


async def _receive(channel: socket.socket) -> bytes:
    try:
        return await asyncio.get_running_loop().sock_recv(channel, 1)
    except OSError:
        return b""
