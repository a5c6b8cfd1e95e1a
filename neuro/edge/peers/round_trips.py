"""Round-trip times from this node to peers and origins.

Each measurement is one TCP handshake. The time comes from the kernel, so a busy event loop at
either end does not affect it.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from typing import TYPE_CHECKING, Final

from neuro.util.deadlines import scale_deadline
from neuro.util.units import parse_address

if TYPE_CHECKING:
    from collections.abc import Mapping

TIMEOUT_S: Final = scale_deadline(2.0)
_TCP_INFO_RTT_US: Final = struct.Struct("=68xI")
"""`tcpi_rtt` in Linux's `struct tcp_info`."""
_US_PER_S: Final = 1_000_000


async def measure_round_trips[Name](addresses: Mapping[Name, str]) -> dict[Name, float | None]:
    """Return the round-trip time in seconds to each `HOST:PORT`, or None if it is unreachable."""
    found = await asyncio.gather(*map(_measure, addresses.values()))
    return dict(zip(addresses, found, strict=True))


async def _measure(address: str) -> float | None:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            _, writer = await asyncio.open_connection(*parse_address(address))
    except OSError, ValueError:
        return None
    if writer.is_closing():  # The peer has reset the connection, and uvloop has closed the socket.
        return None
    try:
        info = writer.get_extra_info("socket").getsockopt(
            socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_RTT_US.size
        )
    except OSError:
        return None
    finally:
        writer.close()
    return int(_TCP_INFO_RTT_US.unpack(info)[0]) / _US_PER_S
