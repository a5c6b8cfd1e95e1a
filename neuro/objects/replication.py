"""Objects of the object API in a group: written at one node, read and removed at any.

Owns the way to the node that holds an object, and the order of a write: first every node forgets
the key, through the group's log of purges, then this one stores. So a read at any node gives the
newest object or none, never an older one. Copies are not kept: an object lives where it was put.

Two writes of one key at two nodes at the same moment may leave both; the next write settles it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from neuro.cache import CacheRequest
from neuro.cache.purge_rule import Kind, Selector
from neuro.http.headers import Fields
from neuro.peers.client import PeerEntry
from neuro.peers.request import peer_question

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.native import RequestEvent
    from neuro.peers.client import PeerSources
    from neuro.purge.purger import Purger

_ACTOR = "object api"


class ObjectGroup(Protocol):
    """The other nodes, as the object API sees them."""

    async def find(self, facts: RequestEvent) -> PeerEntry | None:
        """The object at another node, its body unread: to be read or closed."""
        ...

    async def forget(self, key: bytes) -> None:
        """No node has the key any more when this returns.

        Raises:
            PurgeRefused, PurgeUncertain, PurgeInvalid: the group could not be told.
            OSError: this node's disk refused.
        """
        ...


class PeerObjects:
    """An `ObjectGroup` over the nodes that share content."""

    def __init__(self, sources: PeerSources, purger: Purger, is_alone: Callable[[], bool]) -> None:
        self._sources = sources
        self._purger = purger
        self._is_alone = is_alone

    async def find(self, facts: RequestEvent) -> PeerEntry | None:
        """See ObjectGroup. A question of another node is not passed on."""
        if peer_question(facts) is not None:
            return None
        request = CacheRequest(b"GET", facts.key, Fields())
        answer = await self._sources.ask(facts, request, may_fetch=False)
        if isinstance(answer, PeerEntry):
            return answer
        if answer is not None:
            answer.close()
        return None

    async def forget(self, key: bytes) -> None:
        """See ObjectGroup."""
        if self._is_alone():
            return
        await self._purger.purge((Selector(Kind.URL, key),), is_soft=False, actor=_ACTOR)
