"""The random source and the results that all parts of a stress run share."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import struct
from collections import Counter

STALL_S = 90
"""A request without progress for this long has hung. The node's own timeouts are much shorter."""


class Run(random.Random):
    """One stress run. Any entry in `failures` ends it."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.number = seed
        self.counts: Counter[str] = Counter()
        self.failures: list[str] = []

    def chance(self, probability: float) -> bool:
        return self.random() < probability

    async def pause(self) -> None:
        """Wait for a random time, which occasionally exceeds a timeout of the node."""
        short_s = self.choice((0, 0, 0.001, 0.005, 0.02, 0.1))
        await asyncio.sleep(self.choice((0.6, 0.6, 2.2)) if self.chance(0.02) else short_s)

    def disconnect(self, writer: asyncio.StreamWriter) -> None:
        """Close or reset a connection."""
        if not writer.is_closing() and self.chance(0.5):
            with contextlib.suppress(OSError):
                linger = struct.pack("ii", 1, 0)
                connection = writer.get_extra_info("socket")
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.transport.abort()
