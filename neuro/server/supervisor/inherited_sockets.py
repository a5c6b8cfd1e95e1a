"""The listening sockets that a worker inherits from the previous worker or from systemd."""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING

from neuro.errors import StartError
from neuro.server.supervisor.channel import Kind
from neuro.util.units import Address

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from neuro.config import Config


class InheritedSockets:
    """The inherited sockets that a configuration uses. The constructor closes the others.

    Attributes:
        edge: Descriptors of the sockets for each configured edge address that has any.
        admin: The admin socket, or None.

    Raises:
        StartError: systemd passed a socket that the configuration does not listen on.
    """

    def __init__(self, fds: Mapping[str, Sequence[int]], config: Config) -> None:
        self.edge: dict[Address, list[int]] = {}
        self.admin: socket.socket | None = None
        for fd in fds.get(Kind.ACTIVATED_SOCKETS, ()):
            self._take_activated(fd, config)
        for listener in map(_adopt, fds.get(Kind.EDGE_SOCKETS, ())):
            if not self._take_edge(listener, config):
                listener.close()
        for listener in map(_adopt, fds.get(Kind.ADMIN_SOCKETS, ())):
            if _is_bound_to(listener, config.admin.bind):
                self.admin = listener
            else:
                listener.close()

    def close_edge(self) -> None:
        """Close the edge sockets, once the engine has duplicated them."""
        while self.edge:
            for fd in self.edge.popitem()[1]:
                os.close(fd)

    def _take_activated(self, fd: int, config: Config) -> None:
        hint = (
            "the socket unit may only have `ListenStream=` lines with the exact addresses of "
            "`edge.bind` and `edge.extra_binds`, such as `ListenStream=443` for `:443`"
        )
        try:
            listener = _adopt(fd)
        except OSError as error:
            text = f"cannot use a descriptor from systemd: {error.strerror}"
            raise StartError(text, hint=hint) from error
        is_listening = listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        if not is_listening or listener.family not in (socket.AF_INET, socket.AF_INET6):
            raise StartError("a socket from systemd is not a TCP listener", hint=hint)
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
