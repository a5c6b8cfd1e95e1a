"""Classification of host names as numeric, private or public, without any DNS lookup.

The admin port and the object API use this to prevent DNS rebinding.
"""

from __future__ import annotations

import ipaddress
from typing import TYPE_CHECKING

from neuro.util.private_domains import PRIVATE_SUFFIXES, UNREGISTERED_SUFFIXES

if TYPE_CHECKING:
    from collections.abc import Container


def is_direct(authority: str) -> bool:
    """Whether an authority is `localhost` or an IP address, with or without a port.

    These are safe from DNS rebinding, in which a web page points its own name at 127.0.0.1 and then
    accesses a loopback port as the same origin.
    """
    host = host_of(authority)
    return host in ("localhost", "") or is_numeric(host)


def is_allowed_host(authority: str, names: Container[str], *, is_loopback: bool) -> bool:
    """Whether a request's `Host` is safe from DNS rebinding and may be served.

    IP addresses, `localhost` and the server's own names are allowed. On a non-loopback port, so are
    private network names, which cannot be registered in public DNS.

    Args:
        names: The server's lowercase host names.
        is_loopback: Whether the port is reachable only from this host. Private names are then
            rejected, because another host on the LAN can point a `.local` name at it (RFC 6762).
    """
    host = host_of(authority).lower().rstrip(".")
    if is_direct(authority) or host in names:
        return True
    return not is_loopback and (host.endswith(UNREGISTERED_SUFFIXES) or not has_public_name(host))


def has_public_name(host: str) -> bool:
    """Whether `host` (without port) is a public DNS name, not a private name or an IP address."""
    name = host.rstrip(".")
    return "." in name and not f".{name}".endswith(PRIVATE_SUFFIXES) and not is_numeric(name)


def host_of(authority: str) -> str:
    """Return the host of an authority, without the port or IPv6 brackets."""
    if authority.startswith("["):
        host, _, port = authority[1:].partition("]")
        return host if port.startswith(":") or not port else authority
    return authority.partition(":")[0] if authority.count(":") == 1 else authority


def is_numeric(host: str) -> bool:
    """Whether `host` is an IPv4 or IPv6 address."""
    if ":" not in host and not host[-1:].isdigit():
        return False  # Shortcut: a failed parse is 10 times slower, for thousands of sites.
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
