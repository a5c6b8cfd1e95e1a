"""Name resolution for origins and peers, with results in the form that the engine connects to.

Each name has at most one lookup in progress, on a thread of its own, so a name whose DNS servers do
not respond cannot delay other names. If a lookup fails, the last addresses stay in use (RFC 8767).
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import logging
import os
import socket
import struct
import threading
from itertools import chain, zip_longest
from typing import Any, Final

_log = logging.getLogger("neuro.edge")

ADDRESS_BYTES: Final = 110
"""The engine's NC_ADDRESS_BYTES, which is the size of a sockaddr_un."""
LOOKUP_INTERVAL_S = 1.0
"""Minimum time between two lookups of a name, however many connections fail."""


def is_ip_address(host: str) -> bool:
    """Whether `host` is an IP address, possibly with an IPv6 zone."""
    try:
        ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True


def pack_socket_path(path: str) -> bytes:
    """Return the address of a Unix socket. Raises OSError if the path is too long."""
    packed = struct.pack("=H", socket.AF_UNIX) + os.fsencode(path)
    if len(packed) >= ADDRESS_BYTES:
        raise OSError("the socket path is too long")
    return packed.ljust(ADDRESS_BYTES, b"\0")


def look_up(host: str, port: int) -> bytes:
    """Return a host's addresses, alternating between the families (RFC 8305 section 4).

    Blocks unless `host` is an IP address.
    """
    families: dict[int, list[bytes]] = {}
    for family, _, _, _, address in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
        families.setdefault(family, []).append(_pack_address(family, address))
    return b"".join(dict.fromkeys(chain(*zip_longest(*families.values(), fillvalue=b""))))


def _pack_address(family: int, address: tuple[Any, ...]) -> bytes:
    rest = socket.inet_pton(family, address[0].partition("%")[0])
    if family == socket.AF_INET6:
        rest = struct.pack("=I16sI", 0, rest, address[3])  # With the flow label and the zone.
    packed = struct.pack("=HH", family, socket.htons(address[1])) + rest
    return packed.ljust(ADDRESS_BYTES, b"\0")


def unpack_addresses(packed: bytes) -> list[str]:
    """Return the IP addresses in a result of `look_up`."""
    addresses = []
    for start in range(0, len(packed), ADDRESS_BYTES):
        (family,) = struct.unpack_from("=H", packed, start)
        first, end = (4, 8) if family == socket.AF_INET else (8, 24)
        addresses.append(socket.inet_ntop(family, packed[start + first : start + end]))
    return addresses


class Resolver:
    """The addresses of one host name and port, shared by all pools that connect to them."""

    def __init__(self, host: str, port: int) -> None:
        self._host, self._port = host, port
        self._loop = asyncio.get_running_loop()
        self._addresses = b""
        self._error: Exception | None = None  # Of the latest lookup.
        self._lookup: asyncio.Future[None] | None = None
        self._next_lookup_s = 0.0

    async def resolve(self, timeout_s: float) -> bytes:
        """Return the current addresses, or the last known ones if the lookup fails or times out.

        Raises:
            OSError: The name has never been resolved. A timeout raises TimeoutError.
        """
        if self._lookup is None and self._loop.time() >= self._next_lookup_s:
            self._lookup = self._loop.create_future()
            try:
                threading.Thread(target=self._run, name="resolver", daemon=True).start()
            except RuntimeError as error:  # The process has reached its thread limit.
                self._finish(error)
        if self._lookup is not None:
            await asyncio.wait([self._lookup], timeout=timeout_s)
        if self._addresses:
            return self._addresses
        raise socket.gaierror(str(self._error)) if self._lookup is None else TimeoutError

    def _run(self) -> None:
        result: bytes | Exception
        try:
            result = look_up(self._host, self._port)
        except (OSError, UnicodeError) as error:
            result = error
        with contextlib.suppress(RuntimeError):  # The event loop has been closed.
            self._loop.call_soon_threadsafe(self._finish, result)

    def _finish(self, result: bytes | Exception) -> None:
        if isinstance(result, bytes):
            self._addresses, self._error = result, None
        else:
            if self._addresses and self._error is None:
                _log.warning(
                    "name resolution failed, using the last addresses",
                    extra={"host": self._host, "reason": str(result)},
                )
            self._error = result
        assert self._lookup is not None
        self._lookup.set_result(None)
        self._lookup, self._next_lookup_s = None, self._loop.time() + LOOKUP_INTERVAL_S


async def list_addresses(host: str, timeout_s: float = 3.0) -> list[str]:
    """Look up a host once. The result is empty if that fails or times out."""
    if is_ip_address(host):
        return [host]
    try:
        return unpack_addresses(await Resolver(host, 0).resolve(timeout_s))
    except OSError:
        return []
