"""Streams one node's access log to another over the peer port.

Admin ports listen on loopback by default, so `ctl log --cluster` reaches the other nodes through
the local one. The filters are the query string of a control request. The response body is one line,
empty or with an error message, followed by the server-sent events of the admin API.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing, closing, suppress
from typing import TYPE_CHECKING, Final
from urllib.parse import parse_qsl, urlencode

from neuro.edge.peers.connections import TIMEOUTS
from neuro.edge.peers.node_requests import ACCESS_LOG_PATH
from neuro.errors import UpstreamError
from neuro.telemetry.access_log_tail import TapInvalid

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping

    from neuro.edge.peers.service import PeerService

    FollowLog = Callable[[Mapping[str, str]], AsyncGenerator[str]]

KEEPALIVE_S: Final = TIMEOUTS.between_bytes_ms / 3_000
"""Silence after which a padding byte is sent, because the engine closes a silent connection."""
_PADDING: Final = b"\0"


async def serve_log(query: bytes, follow_log: FollowLog) -> AsyncGenerator[bytes]:
    """Yield the reply to a peer's log request. `follow_log` opens this node's event stream."""
    events = follow_log(dict(parse_qsl(query.decode("latin-1"))))
    async with aclosing(events):
        try:
            await anext(events)
        except TapInvalid as error:
            yield error.message.replace("\n", " ").encode() + b"\n"
            return
        text: str | None = "\n"
        while text is not None:
            yield text.encode("ascii")
            read = asyncio.ensure_future(anext(events, None))
            try:
                while not (await asyncio.wait([read], timeout=KEEPALIVE_S))[0]:
                    yield _PADDING
            finally:
                if read.cancel():
                    await asyncio.wait([read])
            text = read.result()


async def follow_peer_log(
    peers: PeerService | None, node: int, filters: Mapping[str, str]
) -> AsyncGenerator[str]:
    """Yield an empty string once connected, then a peer's events until the connection ends.

    Raises:
        TapInvalid: The peer is down or unreachable, or has rejected the request.
    """
    if peers is None or node not in peers.list_members():
        raise TapInvalid(f"node {node} is down or is not a member")
    target = ACCESS_LOG_PATH + b"?" + urlencode(filters).encode()
    response = await peers.request(node, "control", target)
    if response is None:
        raise TapInvalid(f"cannot follow the log of node {node}: it does not respond")
    with closing(response):
        block = b""
        with suppress(UpstreamError):
            block = await response.read()
        if not block.startswith(b"\n"):
            reason = block.decode("utf-8", "replace").strip() or "it closed the connection"
            raise TapInvalid(f"cannot follow the log of node {node}: {reason}")
        yield ""
        block = block[1:]
        with suppress(UpstreamError):
            while block := block or await response.read():
                if text := block.replace(_PADDING, b"").decode("ascii", "replace"):
                    yield text
                block = b""
