"""Cluster support for the object API: write at one node, read or delete at any.

A write first purges the key on all nodes through the replicated purge log, and then stores the
object locally. A read at any node therefore returns the newest object or none. Objects are not
copied. Concurrent writes of one key at two nodes may leave both objects until the next write.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from neuro.engine.cache.key import OBJECT_PREFIX
from neuro.engine.cache.purge_rule import Selector, SelectorKind

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.engine.http.headers import Header
    from neuro.origins.client import UpstreamResponse
    from neuro.peers.service import PeerService
    from neuro.purge.purger import Purger

HOLDERS_MAX: Final = 2
_ACTOR: Final = "object api"


class ObjectCluster:
    """Reads and invalidates objects on other nodes, through the peer port and the purge log."""

    def __init__(self, peers: PeerService, purger: Purger) -> None:
        self._peers = peers
        self._purger = purger

    async def find(
        self, key: bytes, method: bytes = b"GET", headers: Sequence[Header] = ()
    ) -> tuple[int, UpstreamResponse] | None:
        """Return a peer that has the object and its response, which the caller must close."""
        peers, target = self._peers, key.removeprefix(OBJECT_PREFIX)
        nodes = peers.find_holders(key)[:HOLDERS_MAX]
        if (owner := peers.find_owner(key)) is not None and owner not in nodes:
            nodes.append(owner)
        for node in nodes:
            if (response := await peers.request(node, "object", target, headers, method)) is None:
                continue
            status = response.status
            if status != HTTPStatus.NOT_FOUND and status < HTTPStatus.INTERNAL_SERVER_ERROR:
                return node, response
            response.close()
        return None

    async def forget(self, key: bytes) -> None:
        """Purge a key on every node. Does nothing on a standalone node.

        Raises:
            PurgeRejected, PurgeUncertain, PurgeInvalid: The purge could not be replicated.
            OSError: The local disk write failed.
        """
        if not self._peers.is_alone():
            selector = Selector(SelectorKind.URL, key)
            await self._purger.purge((selector,), is_soft=False, actor=_ACTOR)
