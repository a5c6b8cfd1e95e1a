"""A node's part in a group that shares content: the door for peers, and the way to them.

Owns both ends and their start and stop. Never: who is in the group, which the control plane says,
nor certificates, which whoever composes the node reads.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import TYPE_CHECKING

from neuro.peers.client import PeerClient
from neuro.peers.popularity_sketch import Popularity
from neuro.peers.request_server import PeerServer
from neuro.peers.response_handler import PeerFetcher

if TYPE_CHECKING:
    import asyncio
    import socket
    import ssl
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from neuro.cache import SharedCachePolicy
    from neuro.clock import Clock
    from neuro.cluster.metadata.control_plane_interfaces import ControlPlane
    from neuro.peers.client import PeerSettings
    from neuro.proxy.collapsed_requests import CollapsedRequests
    from neuro.proxy.fill_notifier import FillNotifier
    from neuro.proxy.router import Router
    from neuro.storage import ObjectStore
    from neuro.upstream.client_concurrency import ClientConcurrency
    from neuro.upstream.engine_request_bridge import Exchanges


@dataclass(frozen=True, slots=True)
class PeerServiceParts:
    """What a node brings along to share content.

    `identify` gives the node in the certificate of a connection, 0 without TLS; it raises
    QuestionError for a certificate that is no member's. `listener` is bound and does not block; it
    is closed at the end. `is_alone`: no other node could have an object, not even one that is down.
    `company` is set once there are others: nobody is let in before; None: at once.
    """

    settings: PeerSettings
    control: ControlPlane
    listener: socket.socket
    identify: Callable[[asyncio.Transport], int]
    is_alone: Callable[[], bool] = lambda: False
    company: asyncio.Event | None = None
    server_tls: ssl.SSLContext | None = None
    client_tls: Sequence[Path] | None = None  # the authority, this node's certificate, its key


class PeerService:
    """Both directions; `start` once, then `stop` once."""

    def __init__(
        self,
        parts: PeerServiceParts,
        *,
        store: ObjectStore,
        notices: FillNotifier,
        handler: Router,
        clock: Clock,
        flights: CollapsedRequests,
        exchanges: Exchanges,
    ) -> None:
        self._parts = parts
        self._clock = clock
        self._popularity = Popularity()
        self.is_alone = parts.is_alone
        self.sources = PeerClient(
            parts.settings,
            parts.control,
            exchanges,
            tls=parts.client_tls,
            identify=parts.identify,
            clock=clock,
        )
        self.server = PeerServer(
            store=store,
            notices=notices,
            handler=handler,
            clock=clock,
            identify=parts.identify,
            position=lambda: parts.control.purges.position,
            is_uncacheable=lambda _key: False,
            tls=parts.server_tls,
        )
        self.port = 0
        self._subscriptions = contextlib.ExitStack()

    async def start(self) -> None:
        """Lets peers in, as soon as there are any."""
        membership = self._parts.control.membership
        self._subscriptions.callback(membership.watch_epoch(self.sources.record_epoch))
        self._subscriptions.callback(membership.watch_nodes(self.sources.on_nodes_changed))
        self.port = await self.server.start(self._parts.listener, self._parts.company)

    async def stop(self) -> None:
        """Lets nobody in any more, and asks nobody. Idempotent."""
        self._subscriptions.close()
        await self.server.stop()
        self._parts.listener.close()
        self.sources.close()

    def stats(self) -> dict[str, dict[str, int]]:
        """Counters: what this node asked for, and what it gave."""
        requested, given = self.sources.stats, self.server.stats
        return {
            "asked": {
                "entry": requested.entries,
                "plain": requested.plain,
                "miss": requested.misses,
                "failed": requested.failures,
                "wrong": requested.wrong,
                "skipped": requested.skipped,
                "entry_bytes": requested.entry_bytes,
            },
            "given": {
                "entry": given.entries,
                "plain": given.plain,
                "miss": given.misses,
                "entry_bytes": given.entry_bytes,
                "connections": given.connections_open,
            },
        }

    def make_fetcher(self, policy: SharedCachePolicy, limits: ClientConcurrency) -> PeerFetcher:
        """The way to the peers for one site."""
        return PeerFetcher(self.sources, self._popularity, policy, limits, self._clock)
