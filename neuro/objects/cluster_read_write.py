"""Cluster support for the object API: write at one node, read or delete at any.

A write first purges the key on all nodes through the replicated purge log, and then stores the
object locally. A read at any node therefore returns the newest object or none. Objects are not
copied. Concurrent writes of one key at two nodes may leave both objects until the next write.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from neuro.cache import CacheRequest
from neuro.cache.purge_rule import Selector, SelectorKind
from neuro.http.headers import Headers
from neuro.peers.client import PeerEntry
from neuro.peers.inbound_request import peer_operation

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.native import RequestEvent
    from neuro.peers.client import PeerClient
    from neuro.purge.purger import Purger

_ACTOR = "object api"


class ObjectCluster(Protocol):
    """Interface through which the object API reads and invalidates objects on other nodes."""

    async def find(self, info: RequestEvent) -> PeerEntry | None:
        """Fetch the requested object from a peer, or return None if no peer has it.

        The caller must read or close the body.
        """
        ...

    async def forget(self, key: bytes) -> None:
        """Purge a key on every node of the cluster.

        Raises:
            PurgeRejected, PurgeUncertain, PurgeInvalid: The purge could not be replicated.
            OSError: The local disk write failed.
        """
        ...


class PeerObjects:
    """Cluster access for the object API, built on peer fetches and the purge log."""

    def __init__(
        self, sources: PeerClient, purger: Purger, is_standalone: Callable[[], bool]
    ) -> None:
        self._sources = sources
        self._purger = purger
        self._is_standalone = is_standalone

    async def find(self, info: RequestEvent) -> PeerEntry | None:
        """Fetch the object from a peer. Requests that came from a peer are not forwarded."""
        if peer_operation(info) is not None:
            return None
        request = CacheRequest(b"GET", info.key, Headers())
        response = await self._sources.fetch(info, request, may_fetch=False)
        if isinstance(response, PeerEntry):
            return response
        if response is not None:
            response.close()
        return None

    async def forget(self, key: bytes) -> None:
        """Purge a key on every node. Does nothing on a standalone node."""
        if self._is_standalone():
            return
        await self._purger.purge((Selector(SelectorKind.URL, key),), is_soft=False, actor=_ACTOR)
