"""Sends a query for a report to the members of a cluster, and collects their JSON replies."""

from __future__ import annotations

import asyncio
import json
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.telemetry.access_log_tail import TapInvalid

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.peers.access_log_relay import FollowLog
    from neuro.server.reports.services import NodeServices

    Reply = tuple[dict[str, Any], str | None]
    """A member's result, and the reason if it is incomplete."""
    Replies = Mapping[int, Reply]

_REPLY_BYTES_MAX: Final = 16 << 20
"""Holds full rankings, or all samples of the caching advice, with the longest values."""


class MemberQuery(NamedTuple):
    """A query that goes to `path` on a peer, and to `read` on this node."""

    path: bytes
    read: FollowLog
    parameters: dict[str, str]
    timeout_s: int


async def query_members(services: NodeServices, request: MemberQuery, node: int = 0) -> Replies:
    """Return the replies by node ID. `node` 0 selects all members."""
    members = services.monitors.members.list_members()
    nodes = [node] if node else [row["node"] for row in members]
    replies = await asyncio.gather(*(_query_member(services, request, each) for each in nodes))
    return dict(zip(nodes, replies, strict=True))


async def _query_member(services: NodeServices, request: MemberQuery, node: int) -> Reply:
    (path, read, parameters, timeout_s), own = request, services.identity.id
    if node == own:
        blocks = read(parameters)
    else:
        from neuro.peers.access_log_relay import follow_peer_log  # noqa: PLC0415 (cluster only)

        blocks = follow_peer_log(services.edge.peers, node, parameters, path)
    reply = ""
    try:
        async with asyncio.timeout(timeout_s), aclosing(blocks):
            async for block in blocks:
                if len(reply := reply + block) > _REPLY_BYTES_MAX:
                    return {}, "its reply is too large"
        result, error = json.loads(reply)
    except TapInvalid as failure:
        return {}, failure.message
    except (TimeoutError, ValueError):
        return {}, f"no complete reply within {timeout_s} s"
    return result, error
