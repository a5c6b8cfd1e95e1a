"""Streams one node's access log to another over the peer port.

Admin ports listen on loopback by default, so `ctl log --cluster` reaches the other nodes through
the local one. The filters are the query string of a control request. The response body is one line,
empty or with an error message, followed by the server-sent events of the admin API.
The request history uses the same exchange at another path.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing, closing
from typing import TYPE_CHECKING, Final, cast
from urllib.parse import parse_qsl, urlencode

from neuro.peers.connections import PeerRejected
from neuro.peers.listener import identify_node
from neuro.peers.node_requests import ACCESS_LOG_PATH, PEER_HEADER, format_peer_header
from neuro.telemetry.access_log_tail import HEARTBEAT_INTERVAL_S, TapInvalid
from neuro.util.units import parse_address

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping

    from neuro.cluster.lifecycle.membership_admin import Control

    FollowLog = Callable[[Mapping[str, str]], AsyncGenerator[str, None]]

CONNECT_TIMEOUT_S: Final = 4.0
"""Shorter than the default timeout of `ctl`, so that the operator sees this error."""
_READ_BYTES: Final = 65_536


async def serve_log(query: bytes, follow_log: FollowLog) -> AsyncGenerator[bytes, None]:
    """Yield the reply to a peer's log request. `follow_log` opens this node's event stream."""
    events = follow_log(dict(parse_qsl(query.decode("latin-1"))))
    async with aclosing(events):
        try:
            await anext(events)
        except TapInvalid as error:
            yield error.message.replace("\n", " ").encode() + b"\n"
            return
        yield b"\n"
        async for text in events:
            yield text.encode("ascii")


async def follow_peer_log(
    control: Control | None,
    own: int,
    node: int,
    filters: Mapping[str, str],
    path: bytes = ACCESS_LOG_PATH,
) -> AsyncGenerator[str, None]:
    """Yield an empty string once connected, then a peer's events until the connection ends.

    Raises:
        TapInvalid: The peer is down or unreachable, or has rejected the request.
    """
    lease = (
        None if control is None or control.plane is None else control.plane.list_leases().get(node)
    )
    if control is None or lease is None or not lease.address:
        raise TapInvalid(f"node {node} is down or is not a member")
    tls, writer = control.content_tls, None
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            host, port = parse_address(lease.address)
            reader, writer = await asyncio.open_connection(host, port, ssl=tls and tls.client)
            transport = cast("asyncio.Transport", writer.transport)
            if tls is not None and identify_node(tls.trust, transport) != node:
                raise PeerRejected("its certificate belongs to another node")
            # HTTP/1.0 has no chunked coding to decode. A witness has no engine to send this.
            target = path + b"?" + urlencode(filters).encode("ascii")
            header = PEER_HEADER + b": " + format_peer_header("control", own)
            writer.write(b"GET %b HTTP/1.0\r\n%b\r\n\r\n" % (target, header))
            while (await reader.readline()).strip():
                pass
            reply = await reader.readline()
        if reply != b"\n":
            text = reply.decode("utf-8", "replace").strip()
            raise PeerRejected(text or "it closed the connection")
    except BaseException as error:
        if writer is not None:
            writer.close()
        if not isinstance(error, OSError | ValueError):
            raise
        reason = str(error) or "timed out"
        raise TapInvalid(f"cannot follow the log of node {node}: {reason}") from error
    with closing(writer):
        yield ""
        while block := await _read_block(reader):
            yield block.decode("ascii", "replace")


async def _read_block(reader: asyncio.StreamReader) -> bytes:
    """Return the next bytes, or none if the peer has disconnected or missed its heartbeats."""
    try:
        async with asyncio.timeout(2 * HEARTBEAT_INTERVAL_S):
            return await reader.read(_READ_BYTES)
    except OSError:
        return b""
