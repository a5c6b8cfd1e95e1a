"""Serves the object API on the edge port, and replicates its objects in a cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.edge.feature import Feature
from neuro.engine.abi_constants import Control
from neuro.engine.cache import Outcome
from neuro.engine.http.caching import CacheStatus
from neuro.engine.synthetic_responses import text_headers
from neuro.objects.object_api import ObjectApi
from neuro.objects.object_cluster import ObjectCluster
from neuro.objects.object_repair import ObjectRepair
from neuro.objects.object_replica import ObjectReplica
from neuro.util.service import run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.cluster.lifecycle.membership_admin import Control as ClusterControl
    from neuro.edge.service import EdgeService
    from neuro.engine.client_exchange import ClientExchange


class ObjectFeature(Feature):
    """The object API of one node. `control` is None without a cluster."""

    def __init__(self, edge: EdgeService, control: ClusterControl | None) -> None:
        self._edge = edge
        store, peers, settings = edge.store, edge.peers, edge.settings.object_api
        cluster = None
        if control is not None and peers is not None:
            log, copies = control.plane.objects, settings.config.copies
            replica = ObjectReplica(store, edge.engine, log, is_alone=peers.is_alone, copies=copies)
            cluster = ObjectCluster(store, replica, log, peers, edge.clock, settings)
            self._repair = ObjectRepair(store, cluster, log, peers)
        self._api = ObjectApi(
            store, settings, edge.clock, cluster, lambda: bool(edge.settings.sites)
        )
        edge.router.register("object-api", self._handle)

    async def _lifespan(self) -> AsyncIterator[None]:
        if (cluster := self._api.cluster) is None:
            self._edge.engine.control(Control.SET_STANDALONE, number=1)
            yield
            return
        replica = cluster.replica
        loops = replica.run_checks, replica.run_moves, replica.run_cancellations, self._repair.run
        async with replica, cluster, run_tasks(*loops):
            yield

    async def _handle(self, exchange: ClientExchange) -> None:
        request = exchange.request
        # Writers have a token or are local, so only readers need a client certificate.
        is_client_read = request.method in (b"GET", b"HEAD") and not request.is_from_node
        requires_https = is_client_read and self._edge.settings.requires_client_certificates
        if requires_https and request.scheme == b"http":
            self._redirect(exchange, b"https://" + request.authority + request.target)
        else:
            await self._api.handle(exchange)

    def _redirect(self, exchange: ClientExchange, location: bytes) -> None:
        exchange.reason = "https-redirect"
        status = CacheStatus(detail=exchange.reason.encode("ascii"))
        headers = text_headers(self._edge.clock.wall_s(), status, ((b"Location", location),))
        exchange.send_bytes(308, headers.without(b"content-type"), b"", outcome=Outcome.BYPASS)
