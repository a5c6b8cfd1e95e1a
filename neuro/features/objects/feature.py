"""Serves the object API on the edge port, and replicates its objects in a cluster."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Annotated, Final, TypedDict

from neuro.abi import calls
from neuro.abi.constants import Outcome
from neuro.cluster.coordination.upload_moves import move_uploads
from neuro.edge.feature import Feature
from neuro.engine.http.caching import CacheStatus
from neuro.engine.synthetic_responses import text_headers
from neuro.errors import NeuroCacheError
from neuro.features.objects.object_api import ObjectApi
from neuro.features.objects.object_cluster import ObjectCluster
from neuro.features.objects.object_repair import ObjectRepair
from neuro.features.objects.object_replica import ObjectReplica
from neuro.telemetry.alerts import Problem
from neuro.telemetry.stat_declarations import Gauge
from neuro.util.service import run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from neuro.cluster.lifecycle.membership_admin import Control as ClusterControl
    from neuro.edge.service import EdgeService
    from neuro.engine.client_exchange import ClientExchange
    from neuro.telemetry.stat_declarations import Stats

LEAVE_WAIT_S: Final = 15.0
"""How long a node that leaves at its shutdown waits for its uploads. Kubernetes allows it 40 s."""
_log = logging.getLogger("neuro.edge")


class UploadStats(TypedDict):
    """The state of the cluster's uploaded objects, as one node sees it."""

    underreplicated: Annotated[
        int, Gauge("uploads_underreplicated", "Uploads with too few copies on running nodes")
    ]
    unreachable: Annotated[
        int, Gauge("peers_unreachable", "Nodes with a lease whose peer port does not respond")
    ]


class ObjectFeature(Feature):
    """The object API of one node. `control` is None without a cluster."""

    def __init__(
        self, edge: EdgeService, control: ClusterControl | None, *, leaves_on_shutdown: bool = False
    ) -> None:
        self._control, self._leaves_on_shutdown = control, leaves_on_shutdown
        self._edge = edge
        store, peers, settings = edge.store, edge.peers, edge.settings.object_api
        cluster = None
        if control is not None and peers is not None:
            log, copies = control.plane.objects, settings.config.copies
            alert = control.plane.rewind_alert
            replica = ObjectReplica(
                store, edge.engine, log, alert, is_alone=peers.is_alone, copies=copies
            )
            cluster = ObjectCluster(store, replica, log, peers, edge.clock, settings)
            self._repair = ObjectRepair(store, cluster, log, peers)
        self._api = ObjectApi(
            store, settings, edge.clock, cluster, lambda: bool(edge.settings.sites)
        )
        edge.router.register("object-api", self._handle)

    async def _lifespan(self) -> AsyncIterator[None]:
        if (cluster := self._api.cluster) is None:
            calls.set_standalone(self._edge.engine, is_standalone=True)
            yield
            return
        replica = cluster.replica
        loops = replica.run_checks, replica.run_moves, replica.run_cancellations, self._repair.run
        async with replica, cluster, run_tasks(*loops):
            yield

    async def leave(self) -> None:
        control = self._control
        if control is None or not self._leaves_on_shutdown or control.find_faults():
            return
        log, store = control.plane.objects, control.status
        is_voter = store is not None and store.list_roles().get(log.node) != "learner"
        if is_voter or not len(log.table) or len(control.plane.nodes()) <= 1:
            return
        try:
            await move_uploads(control.plane, log.node, LEAVE_WAIT_S)
        except NeuroCacheError as error:
            _log.warning("leaving before all uploads are moved", extra={"reason": error.message})

    def read_metrics(self) -> Iterator[Stats]:
        if (cluster := self._api.cluster) is not None:
            count = self._repair.underreplicated_count
            nodes = cluster.list_unreachable()
            yield UploadStats, {"underreplicated": count, "unreachable": len(nodes)}

    def find_warnings(self) -> list[str]:
        log = None if self._control is None else self._control.plane.objects
        is_leaving = log is not None and log.node in log.table.leaving
        return ["uploads_moved"] if is_leaving else []

    def find_problems(self) -> Iterator[Problem]:
        if self._api.cluster is None:
            return
        if count := self._repair.underreplicated_count:
            text = f"uploads with too few copies: {count}"
            yield Problem("uploads_underreplicated", "warning", text, "neurocache doctor")
        elif not self._repair.is_count_current:
            text = "the copies of the uploads are being counted, which takes a few seconds"
            yield Problem("uploads_uncounted", "notice", text, "neurocache ctl status")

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
