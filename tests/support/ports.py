"""Ports and addresses for test servers. The port allocator is that of `neurocache test`."""

import socket

import pytest

from neuro.testbed.port_reservation import reserve_port, reserve_ports

__all__ = ["needs_ipv6", "reserve_port", "reserve_ports"]


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not _has_ipv6(), reason="this host has no IPv6 loopback address")


def own_address() -> str | None:
    """Return a non-loopback address of this host, without sending a packet."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))
        except OSError:
            return None
        address: str = probe.getsockname()[0]
        return None if address.startswith("127.") else address
