"""Sends a query for a report to the members of a cluster, and collects their JSON replies."""

from __future__ import annotations

import asyncio
import json
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from neuro.edge.peers.access_log_relay import follow_peer_log, serve_log
from neuro.telemetry.access_log_tail import TapInvalid
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping

    from pydantic import TypeAdapter

    from neuro.edge.peers.access_log_relay import FollowLog
    from neuro.edge.peers.service import PeerService
    from neuro.telemetry.schemas.request_history import HistoryGap

    Reply = tuple[dict[str, Any], str | None]
    """A member's result, and the reason if it is incomplete."""
    Replies = Mapping[int, Reply]

_T = TypeVar("_T")

COLLECT_TIMEOUT_S: Final = scale_deadline(2)
_REPLY_BYTES_MAX: Final = 16 << 20
"""Holds full rankings, or all samples of the caching advice, with the longest values."""


class MemberQueries:
    """The reports that this node offers to the members of its cluster, and requests from them."""

    def __init__(
        self, node_id: int, peers: PeerService | None, list_nodes: Callable[[], list[int]]
    ) -> None:
        self._node_id, self._peers, self._list_nodes = node_id, peers, list_nodes
        self._readers: dict[bytes, FollowLog] = {}

    def offer(self, path: bytes, read: FollowLog) -> None:
        """Serve the queries for `path` with `read`, both this node's and those of its peers."""
        self._readers[path] = read
        if self._peers is not None:
            self._peers.log_sources[path] = partial(serve_log, follow_log=read)

    def follow(
        self, node: int, path: bytes, parameters: Mapping[str, str]
    ) -> AsyncGenerator[str, None]:
        """Stream one member's reply, after an empty first item.

        Raises:
            TapInvalid: The member is unreachable or has rejected the query.
        """
        if node == self._node_id:
            return self._readers[path](parameters)
        return follow_peer_log(self._peers, node, parameters, path)

    async def query(
        self, path: bytes, parameters: Mapping[str, str], timeout_s: int, node: int = 0
    ) -> Replies:
        """Return the replies by node ID. `node` 0 selects all members."""
        nodes = [node] if node else self._list_nodes()
        reads = (_read_reply(self.follow(each, path, parameters), timeout_s) for each in nodes)
        return dict(zip(nodes, await asyncio.gather(*reads), strict=True))

    async def collect(
        self, path: bytes, parameters: Mapping[str, str], schema: TypeAdapter[_T], node: int = 0
    ) -> tuple[list[_T], list[HistoryGap]]:
        """Like `query`, but return the valid replies, and the members without one."""
        replies = await self.query(path, parameters, COLLECT_TIMEOUT_S, node)
        valid: list[_T] = []
        gaps: list[HistoryGap] = []
        for member, (reply, error) in replies.items():
            try:
                valid.append(schema.validate_python(reply))
            except ValueError:
                gaps.append({"node": member, "error": error or "its reply has an unknown format"})
        return valid, gaps


async def _read_reply(blocks: AsyncGenerator[str, None], timeout_s: int) -> Reply:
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
