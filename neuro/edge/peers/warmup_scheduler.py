"""Scheduling of cache warming, and hit tracking for nodes that join later.

Warming runs once, for a limited time, after a start with an empty cache, as soon as the node has
caught up with the cluster and its configuration. `cache_warming` selects the objects.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

from neuro.edge.peers.cache_warming import LIST_POPULAR_KEYS, RecentHits, warm_up
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.cluster.metadata.control_plane_interfaces import Metadata
    from neuro.config import Config
    from neuro.edge.peers.cache_warming import PeerCopier
    from neuro.edge.peers.service import PeerService
    from neuro.engine.access_log_feed import AccessFeed
    from neuro.engine.storage import ObjectStore

POLL_S: Final = 0.05


class WarmupGate(Service):
    """Service that warms a new node's cache from peers and tracks hits for later nodes.

    Args:
        is_behind: Whether the node has yet to catch up with the cluster or its configuration.
        record_hits: Receives the key hash, object handle and count of sampled hits.
    """

    def __init__(
        self,
        config: Config,
        peers: PeerService,
        feed: AccessFeed,
        store: ObjectStore,
        metadata: Metadata,
        copier: PeerCopier,
        *,
        is_behind: Callable[[], bool],
        record_hits: Callable[[bytes, int, int], None],
    ) -> None:
        self._config = config
        self._peers = peers
        self._feed = feed
        self._store = store
        self._metadata = metadata
        self._copier = copier
        self._is_behind = is_behind
        self._recent_hits = RecentHits(store.find_key, metadata, record_hits)
        self.is_due = not peers.is_alone() and config.sharing.warm_up_ms > 0
        """Whether warming is pending or running, so that clients should prefer other nodes."""

    async def _lifespan(self) -> AsyncIterator[None]:
        self._feed.add_budget(self._recent_hits.budget)
        self._feed.subscribe(pick=self._pick_hits)
        with self._peers.calls.offer(LIST_POPULAR_KEYS, self._list_popular_keys):
            async with run_tasks(self._warm):
                yield

    def _pick_hits(self, block: bytes) -> bytes:
        expects_others = self._config.cluster.managed_ca or not self._peers.is_alone()
        return self._recent_hits.pick(block) if expects_others else b""

    async def _list_popular_keys(self, _request: None) -> list[bytes]:
        return self._recent_hits.list_keys()

    async def _warm(self) -> None:
        if not self.is_due:
            return
        try:
            if self._store.restore_status().is_scanning or self._store.slab.stats()["objects_live"]:
                return
            while self._is_behind():
                await asyncio.sleep(POLL_S)
            budget_bytes = self._config.node.cache_size_bytes // 2
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._config.sharing.warm_up_ms / 1_000):
                    await warm_up(self._peers, self._copier, self._metadata, budget_bytes)
        finally:
            self.is_due = False
