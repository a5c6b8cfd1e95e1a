"""A TCP proxy that gives a local cluster one address, which works while any node runs."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

from neuro.testbed.http_client import HOST

if TYPE_CHECKING:
    from collections.abc import Sequence

_BLOCK_BYTES: Final = 64 << 10


async def start_failover_proxy(port: int, targets: Sequence[int]) -> asyncio.Server:
    """Forward a loopback port to one of the `targets`, and to another once that one refuses.

    It does not return to a target that recovers, so a browser's connections all reach one node.

    Raises:
        OSError: `port` is in use.
    """
    current = targets[0]

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal current
        with contextlib.closing(writer), contextlib.suppress(asyncio.CancelledError):
            for target in dict.fromkeys((current, *targets)):
                try:
                    node = await asyncio.open_connection(HOST, target)
                except OSError:
                    continue
                current = target
                await asyncio.gather(_copy_stream(reader, node[1]), _copy_stream(node[0], writer))
                return

    return await asyncio.start_server(forward, HOST, port)


async def _copy_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy until either side closes. Closing the writer also ends the opposite direction."""
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while (block := await reader.read(_BLOCK_BYTES)) and not writer.is_closing():
            writer.write(block)
            await writer.drain()
