"""A TCP proxy that gives a local cluster one address, which works while any node runs."""

from __future__ import annotations

import asyncio
import contextlib
import re
from typing import TYPE_CHECKING, Final

from neuro.testbed.http_client import HOST

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    Routes = Mapping[tuple[str, str], Callable[[], bytes]]
    """Handlers that return a JSON document, by method and path."""

_BLOCK_BYTES: Final = 64 << 10
_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d{1,18})\r\n")
_LOOPBACK_HOST: Final = re.compile(rb"\r\nhost: *(localhost|127\.0\.0\.1)(:\d+)?\r\n")
_JSON_HEAD: Final = (
    b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nCache-Control: no-store\r\n"
    b"Content-Length: %d\r\n\r\n"
)


async def start_failover_proxy(
    port: int, targets: Sequence[int], routes: Routes | None = None
) -> asyncio.Server:
    """Forward a loopback port to one of the `targets`, and to another once that one refuses.

    It does not return to a target that recovers, so a browser's connections all reach one node.

    Args:
        routes: HTTP requests to which the proxy responds itself. They must have the dashboard's
            header `X-NeuroCache-Action`, which a page of another site cannot send, and a loopback
            host, which rules out DNS rebinding.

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
                if routes:
                    requests = _route_requests(reader, writer, node[1], routes)
                else:
                    requests = _copy_stream(reader, node[1])
                await asyncio.gather(requests, _copy_stream(node[0], writer))
                return

    return await asyncio.start_server(forward, HOST, port)


async def _route_requests(
    reader: asyncio.StreamReader,
    client: asyncio.StreamWriter,
    node: asyncio.StreamWriter,
    routes: Routes,
) -> None:
    """Respond to the requests for `routes`, and forward all others.

    Browsers do not pipeline requests, so the proxy's responses cannot mix with those of the node.
    """
    errors = (OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError)
    with contextlib.closing(node), contextlib.suppress(*errors):
        while (head := await reader.readuntil(b"\r\n\r\n")) and not node.is_closing():
            method, _, rest = head.decode("latin-1").partition(" ")
            handler = routes.get((method, rest.partition(" ")[0]))
            headers = head.lower()
            length = _CONTENT_LENGTH.search(headers)
            body_bytes = int(length[1]) if length else 0
            is_dashboard = b"\r\nx-neurocache-action:" in headers and _LOOPBACK_HOST.search(headers)
            if handler and is_dashboard and body_bytes <= _BLOCK_BYTES:
                await reader.readexactly(body_bytes)
                document = handler()
                client.write(_JSON_HEAD % len(document) + document)
                await client.drain()
                continue
            node.write(head)
            if b"\r\ntransfer-encoding:" in headers:
                # The proxy does not parse chunks, so it forwards the rest of the connection.
                await _copy_stream(reader, node)
                return
            while body_bytes and not node.is_closing():
                block = await reader.readexactly(min(body_bytes, _BLOCK_BYTES))
                body_bytes -= len(block)
                node.write(block)
                await node.drain()


async def _copy_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy until either side closes. Closing the writer also ends the opposite direction."""
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while (block := await reader.read(_BLOCK_BYTES)) and not writer.is_closing():
            writer.write(block)
            await writer.drain()
