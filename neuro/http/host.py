"""Host names: what one says about the way a request came, or about a server.

Owns three questions. Never resolves a name.
"""

from __future__ import annotations

import ipaddress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Container

# RFC 6761, 6762 (with appendix G) and 8375: names that mean something only inside.
_INSIDE: Final = (
    *("localhost", "local", "internal", "intranet", "private", "corp", "home", "lan"),
    "home.arpa",
)
_UNREGISTERED: Final = (".test", ".localdomain", ".svc", ".consul")
"""Nor can anybody register these: RFC 6761, and what Linux, Kubernetes and Consul use."""
_INSIDE_ENDINGS: Final = tuple(f".{inside}" for inside in _INSIDE)


def is_direct(authority: str) -> bool:
    """Whether an authority is `localhost` or a numeric address, with or without port.

    Another name may be anybody's: a web page can point a name of its own at 127.0.0.1 (DNS
    rebinding) and then speak to a loopback port as "same origin". A numeric address cannot be
    pointed anywhere.
    """
    host = host_of(authority)
    return host in ("localhost", "") or is_numeric(host)


def is_name_of(authority: str, names: Container[str], *, is_loopback: bool) -> bool:
    """Whether who asks for this authority has not been led here by a page with a name of its own.

    Beside what `is_direct` says these are the server's names, and on a port that others reach the
    names of private networks: nobody can have one of those in public DNS.

    Args:
        names: lower-case host names that the server is known by.
        is_loopback: whether only this machine reaches the port. A neighbour on the local network
            may point a `.local` name at it (RFC 6762), and reaches the other ports anyway.
    """
    host = host_of(authority).lower().rstrip(".")
    if is_direct(authority) or host in names:
        return True
    return not is_loopback and (host.endswith(_UNREGISTERED) or not has_public_name(host))


def has_public_name(host: str) -> bool:
    """Whether a server's name, without port, is one that it would tell its clients."""
    name = host.rstrip(".")
    return "." in name and not f".{name}".endswith(_INSIDE_ENDINGS) and not is_numeric(name)


def host_of(authority: str) -> str:
    """Without port and brackets."""
    if authority.startswith("["):
        host, _, port = authority[1:].partition("]")
        return host if port.startswith(":") or not port else authority
    return authority.partition(":")[0] if authority.count(":") == 1 else authority


def is_numeric(host: str) -> bool:
    """Whether it is an address, and no name."""
    if ":" not in host and not host[-1:].isdigit():
        return False  # to be refused takes ten times as long, and thousands of sites ask
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
