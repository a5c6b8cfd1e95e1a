"""Lets a cluster notice that a node has ended before it has passed on its invalidations.

A write request does not wait for the purge on the other nodes, so a crash can lose that purge.
Before a node responds to the first write of a site, it therefore lists the site in its *marker*, an
entry of the system table. It removes the site when the writes have stopped and their purges are
committed. Only that first write waits for the log.

A marker is abandoned if its node has no lease, or runs another process. The cutoffs of its sites
then advance on all nodes. This needs neither the node's disk nor its return, and a node that
crashes without recent writes costs no revalidation. A node that cannot store its marker, as without
a quorum, saves the cutoffs on its disk instead, for its next start.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from typing import TYPE_CHECKING, Final

from neuro.abi import calls
from neuro.cluster.metadata import owners
from neuro.engine.cache.purge_rule import SELECTORS_MAX, Selector, SelectorKind
from neuro.errors import NeuroCacheError
from neuro.features.purge.lost_invalidations import ALL_SITES, select_site
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import Changes

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable

    from neuro.cluster.coordination.control_plane import ClusterControlPlane
    from neuro.edge.service import EdgeService
    from neuro.engine.queries import Query
    from neuro.features.purge.lost_invalidations import LostInvalidations

_log = logging.getLogger("neuro.edge")

PREFIX: Final = "writes/"
"""Precedes a node's ID and a random name of its process. It has no owner of its own, because the
nodes of a rolling upgrade must agree on the quotas.
"""
VALUE_BYTES_MAX: Final = owners.UNDECLARED.bytes_max // owners.UNDECLARED.count_max
"""A marker with a longer list of hosts stands for all sites."""
TRUSTED_S: Final = 15
"""How long the engine responds to a site's writes without another query."""
KEPT_S: Final = 2.0 * TRUSTED_S
"""How long a site stays in the marker after a query, so that steady writes never change it."""
WAIT_S: Final = scale_deadline(1.0)
"""How long one attempt to store the marker may take."""
RETRY_S: Final = 1.0
IDLE_S: Final = 3_600.0
_ALL_HOSTS: Final = b"ALL"
"""No host pattern has capitals."""


class WriteMarkers(Service):
    """Service that keeps this process's marker, and resolves abandoned ones.

    Args:
        is_settled: Whether all invalidations so far are committed.
    """

    def __init__(
        self,
        edge: EdgeService,
        plane: ClusterControlPlane,
        losses: LostInvalidations,
        is_settled: Callable[[], bool],
        *,
        node: int,
    ) -> None:
        self._edge = edge
        self._plane = plane
        self._losses = losses
        self._is_settled = is_settled
        self._node = node
        self._name = f"{PREFIX}{node}/{secrets.token_hex(8)}"
        self._kept_until_s: dict[Selector, float] = {}
        self._trusted_ids: set[int] = set()
        self._held: list[Query[None]] = []
        self._writes = Changes()
        self._cluster_changes = Changes()

    async def _lifespan(self) -> AsyncIterator[None]:
        """At the exit, make the engine send a query for every write again."""
        notify = self._cluster_changes.notify
        with contextlib.ExitStack() as stack:
            stack.callback(self._plane.watch_nodes(notify))
            stack.callback(self._plane.system.watch(owners.UNDECLARED, lambda _: notify()))
            async with run_tasks(self._keep_marker, self._resolve_abandoned):
                yield
        for site_id in self._trusted_ids:
            calls.set_write_marker(self._edge.engine, site_id, 0)

    def hold(self, query: Query[None]) -> None:
        """Reply to the query of a write request once the marker has its site."""
        site = select_site(self._edge.sites, query.request.authority)
        self._kept_until_s[site] = asyncio.get_running_loop().time() + KEPT_S
        self._held.append(query)
        self._writes.notify()

    def pop_held(self) -> list[Query[None]]:
        """Return the queries that the exit has left without a reply."""
        held, self._held = self._held, []
        return held

    async def withdraw(self) -> None:
        """Delete the marker after the exit, unless an invalidation is still pending."""
        if self._is_settled() and (self._kept_until_s or self._plane.system.get(self._name)):
            with contextlib.suppress(NeuroCacheError):
                await self._plane.system.put(self._name, None)

    async def _keep_marker(self) -> None:
        while True:
            count = len(self._held)
            self._drop_quiet_sites()
            if await self._try_publish():
                self._losses.withdraw_saved()
            else:
                await self._losses.save_for_next_start(self._kept_until_s)
            for query in self._held[:count]:
                self._release(query)
            del self._held[:count]
            if not self._held:
                has_marker = self._kept_until_s or self._plane.system.get(self._name)
                await self._writes.sleep(RETRY_S if has_marker else IDLE_S)

    def _drop_quiet_sites(self) -> None:
        if self._is_settled():
            now_s = asyncio.get_running_loop().time()
            kept = self._kept_until_s.items()
            self._kept_until_s = {site: until_s for site, until_s in kept if until_s > now_s}

    async def _try_publish(self) -> bool:
        """Update the marker, and return whether that has worked. It needs a lease to last."""
        value = _encode(self._kept_until_s)
        if self._plane.own is None:
            return False
        if self._plane.system.get(self._name) == value:
            return True
        try:
            async with asyncio.timeout(WAIT_S):
                await self._plane.system.put(self._name, value)
        except (NeuroCacheError, TimeoutError) as error:
            _log.debug("write marker not stored", extra={"reason": str(error)})
            return False
        return True

    def _release(self, query: Query[None]) -> None:
        sites = self._edge.sites
        site_id = sites.find_id(sites.find_title(query.request.authority))
        self._trusted_ids.add(site_id)
        calls.set_write_marker(self._edge.engine, site_id, TRUSTED_S)
        query.reply()

    async def _resolve_abandoned(self) -> None:
        while True:
            if not await self._cluster_changes.wait_until(self._find_abandoned, IDLE_S):
                continue
            try:
                for name, value in self._find_abandoned().items():
                    await self._losses.resolve_crash(_decode(value))
                    await self._plane.system.discard(name, value)
            except NeuroCacheError as error:
                _log.debug("write marker not resolved", extra={"reason": error.message})
            await asyncio.sleep(RETRY_S)

    def _find_abandoned(self) -> dict[str, bytes]:
        """Return the markers of this node's earlier processes. The node with the oldest lease also
        gets those of the nodes without one.
        """
        markers = self._plane.system.items(PREFIX)
        if not markers or self._plane.own is None:  # Without a lease, the replica may be behind.
            return {}
        live = {f"{PREFIX}{node}" for node in self._plane.list_leases()}
        is_oldest = self._plane.oldest_node == self._node

        def is_abandoned(name: str) -> bool:
            node = name.rpartition("/")[0]
            if node == f"{PREFIX}{self._node}":
                return name != self._name
            return is_oldest and node not in live

        return {name: value for name, value in markers.items() if is_abandoned(name)}


def _encode(sites: Iterable[Selector]) -> bytes:
    value = b" ".join(sorted(site.text or _ALL_HOSTS for site in sites))
    return value if len(value) <= VALUE_BYTES_MAX else _ALL_HOSTS


def _decode(value: bytes) -> list[Selector]:
    hosts = value.split()
    if _ALL_HOSTS in hosts or not 0 < len(hosts) <= SELECTORS_MAX:
        return [ALL_SITES]
    return [Selector(SelectorKind.HOST, host) for host in hosts]
